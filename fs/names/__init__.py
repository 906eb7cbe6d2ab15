"""Lookups of hosts, netgroups, users and groups, in name services that may be slow or down."""
