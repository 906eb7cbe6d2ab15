"""Relays the connections of the previous server's clients to nfsd until they have reclaimed their state.

nfsd refuses to reopen a file that its owner may no longer open, and it executes a repeated request a second time. The
relay prevents both (docs/adr/0011-a-relay-guides-returning-clients.md). It runs in the recorder.
"""
