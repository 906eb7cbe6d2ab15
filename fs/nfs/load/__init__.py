"""The requests in nfsd: how many run at once, what they cost, and how they are finished before a planned move."""
