"""The requests and replies about local disks, and about changes of LUNs."""
