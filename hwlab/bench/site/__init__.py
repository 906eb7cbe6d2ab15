"""The benchmark of the ordinary site: a large, busy volume with many idle clients."""
