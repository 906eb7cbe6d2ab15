"""Measures the space of a pool, and acts when it runs short."""
