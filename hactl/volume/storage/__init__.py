"""The disks of a volume: which LUNs it has, how that changes, and the paths to them."""
