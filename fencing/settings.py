"""How a volume is to be served. Its label, the reports of the nodes and its status all inherit these fields.

This module imports little, because `hactl status` loads it.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class ServingSettings:
    """It has no slots, so that a subclass may have another base with slots."""

    wanted: str = "stopped"
    """It is "started" or "stopped"."""
    address: str = ""
    """The floating IP with its prefix. While clients change from one to another, it has both, separated by a comma."""
    clients: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    """The nodes that may serve the volume. Empty means all."""
    risk: str = ""
    """The promises that the storage was known to break when an administrator accepted that."""
    lease_s: int = 10
    grace_s: int = 10
    weight: int = 1
    """The volume's share of a node's load, for its placement alone."""
    threads: int = 8
    """The minimum size of its nfsd thread pool."""
    exports: tuple[str, ...] = ()
    nfs_versions: tuple[str, ...] = ()
    """Empty means 4.1 and 4.2."""
    mount_options: tuple[str, ...] = ()
    interfaces: tuple[str, ...] = ()
    """The interfaces that may carry the floating IP, each written as NAME or NODE=NAME. Empty means any."""
    keep_dormancy: bool = False
    """Idle clients become dormant despite the export option `insecure`."""


PLACEMENT = frozenset({"wanted", "nodes", "risk", "weight"})
"""The settings that only decide where a volume is served. A change of any other one needs a new service."""


@dataclass(frozen=True, kw_only=True)
class SettingChanges:
    """New values for the `ServingSettings` that a command can change. None keeps a setting."""

    lease_s: int | None = None
    grace_s: int | None = None
    weight: int | None = None
    threads: int | None = None
    clients: tuple[str, ...] | None = None
    nodes: tuple[str, ...] | None = None
    address: str | None = None
    wanted: str | None = None
    exports: tuple[str, ...] | None = None
    nfs_versions: tuple[str, ...] | None = None
    mount_options: tuple[str, ...] | None = None
    interfaces: tuple[str, ...] | None = None
    keep_dormancy: bool | None = None
