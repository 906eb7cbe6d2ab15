"""The threads that all volumes of a node share: one pool for blocking calls, and the periodic jobs that run on it."""
