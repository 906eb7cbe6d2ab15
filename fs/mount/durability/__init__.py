"""Keeps the changes that nfsd acknowledges before they are on the disk, and keeps the journal short."""
