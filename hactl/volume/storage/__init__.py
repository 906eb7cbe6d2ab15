"""The disks of a volume: which LUNs it has, how they are used and changed, and the paths to them."""
