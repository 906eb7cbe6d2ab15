"""Finds out what a disk contains, and whether it may be erased."""
