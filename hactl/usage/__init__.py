"""The load and the space of volumes: who causes them, their history, and the quotas of exports and users."""
