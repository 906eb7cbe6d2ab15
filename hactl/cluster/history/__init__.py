"""What happened in the cluster: its entries on this node, their replication, and the events for applications."""
