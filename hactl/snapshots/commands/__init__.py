"""`hactl volume snapshot`."""
