"""Sessions with peers: which datagrams are accepted, and ordered delivery of messages between the daemons."""
