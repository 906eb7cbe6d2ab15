"""Restores a path or a whole volume from a restic backup or an off-site copy. It runs in the command's process."""
