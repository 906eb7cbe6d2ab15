"""The kernel devices of a volume with `--stack mirror`."""
