"""Commands that examine disks."""
