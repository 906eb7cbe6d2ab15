"""The syntax and the meaning of exports and of client rules (pure)."""
