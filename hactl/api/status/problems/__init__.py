"""Finds the problems of the cluster and its volumes, and merges them for the status."""
