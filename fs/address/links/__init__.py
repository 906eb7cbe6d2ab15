"""How a volume is attached to the host's networks: the kind of its links, its routes, and the path from the host."""
