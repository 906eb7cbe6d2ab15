"""File systems and client records that another server, or an earlier release, made."""
