"""Observes everything that the clients of a volume depend on. hactl/volume/health decides what follows."""
