"""Whether the heartbeat links and hactld work on this host."""
