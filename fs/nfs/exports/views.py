"""The names under which clients see snapshots (pure).

The *shelf* of an export is the directory that lists its snapshots: `.snapshots`, or a separate path. Each entry is a
*view*, which shows the export's directory in one snapshot, with the export's present rules. A nested export that is a
mount in the live tree is a view of its own there, so its rules also protect its old files.

A snapshot has the UUID and the inode numbers of the live file system, so file handles need another identity. It is a
hash of names, and therefore the same on every node and in every release.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from posixpath import dirname, join
from typing import NamedTuple

from fs.rules.table import INSIDE, SHELF_NAME, ExportTable, ancestry


class SnapshotView(NamedTuple):
    """Without a snapshot, it stands for the shelf itself."""

    owner: str
    """The export on whose shelf it is."""
    snapshot: str
    node: str
    """The export whose files it shows, which is the owner or nested in it."""

    @classmethod
    def below_shelf(cls, owner: str, rest: str = "") -> SnapshotView:
        """`rest` is the part of a path that follows the shelf."""
        snapshot, _, inner = rest.removeprefix("/").partition("/")
        return cls(owner, snapshot, join(owner, inner) if inner else owner)

    @property
    def identity(self) -> bytes:
        name = "\0".join(self) if self.snapshot else self.owner
        return hashlib.sha256(f"hactl snapshot {name}".encode()).digest()[:16]


def nodes_on_shelves(table: ExportTable) -> dict[str, list[str]]:
    """Returns the nodes that have a view in each snapshot, by owner. An enclosing node precedes those nested in it."""
    found = {export.path: [export.path] for export in table.shelves.values()}
    for node in filter(table.is_nested, table.nodes):
        for owner in found.keys() & ancestry(dirname(node)):
            found[owner].append(node)
    return found


def mount_around(table: ExportTable, node: str) -> str:
    """Returns the mount of the tree that contains the node. A client moves within it without nfsd asking hactld."""
    return node if table.is_mount(node) else mount_around(table, dirname(node))


def by_identity(nodes: Mapping[str, Sequence[str]], snapshot: str) -> dict[str, SnapshotView]:
    """Returns the views of one snapshot, or the shelves if its name is empty."""
    views = (SnapshotView(owner, snapshot, node) for owner in nodes for node in (nodes[owner] if snapshot else [owner]))
    return {view.identity.hex(): view for view in views}


def abandoned_places(table: ExportTable, earlier: Iterable[ExportTable]) -> set[str]:
    """Returns the directories of the volume on which a shelf may have been mounted, and on which none belongs now."""
    moved_out = (export.directory for export in table.exports if export.snapshots != INSIDE)
    found = {join(directory, SHELF_NAME) for directory in moved_out if directory}.union(*map(_places, earlier))
    return found and found - _places(table) - set(map(table.directory_of, table.nodes))


def _places(table: ExportTable) -> set[str]:
    return set(filter(None, map(table.directory_of, table.shelves)))
