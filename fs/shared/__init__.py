"""The plumbing that every package may import. It knows nothing about volumes or nodes."""
