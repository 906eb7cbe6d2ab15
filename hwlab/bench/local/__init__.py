"""The benchmark of mirrors on local disks."""
