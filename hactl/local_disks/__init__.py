"""Shares the nodes' own disks over iSCSI, so that a mirror needs no SAN. docs/internals/local-disks.md explains it."""
