"""Scripts that run on a host and answer the requests of the runner."""
