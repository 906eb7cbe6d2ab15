"""Which NFS clients may reclaim their state after a failover. The process `fs/nfs/_recorder.py` runs this code."""
