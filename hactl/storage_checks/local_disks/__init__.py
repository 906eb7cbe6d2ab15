"""Checks of what local disks depend on: the network between their hosts, and the devices below them."""
