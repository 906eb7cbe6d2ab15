"""Whether clients can use a volume, whether this node could serve it, and what follows if not."""
