"""What all parts of a volume use: system calls, netlink, external tools, block devices and the host's settings."""
