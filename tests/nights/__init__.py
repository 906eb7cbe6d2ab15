"""Many nights of backups with real restic and rsync, under faults. docs/testing/backups.md describes the test."""
