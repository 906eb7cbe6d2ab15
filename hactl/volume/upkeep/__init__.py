"""The periodic work on the volumes of this node."""
