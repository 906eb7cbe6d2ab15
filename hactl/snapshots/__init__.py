"""The snapshots of volumes: their schedule, and the requests about them. `fs/mount/thin/` has the snapshot layer."""
