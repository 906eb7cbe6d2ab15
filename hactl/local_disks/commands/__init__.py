"""`hactl disk`, and the steps that other commands take for local disks."""
