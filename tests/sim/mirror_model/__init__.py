"""The disks, kernels and hosts on which `mirror.py`, `local_disks.py` and `recovery.py` run the shipped code."""
