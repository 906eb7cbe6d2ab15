"""The services that NFSv3 needs besides nfsd: the port mapper, MOUNT and the status monitor (NSM)."""
