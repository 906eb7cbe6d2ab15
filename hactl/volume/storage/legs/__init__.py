"""What the owner of a mirror does about legs that are slow, keep failing, or cannot be read in places."""
