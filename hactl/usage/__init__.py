"""The space of volumes, and the quotas of their exports."""
