"""Activates a volume group with device-mapper directly, because starting LVM takes longer than a whole failover."""
