"""The request about the snapshots of a served volume."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.protocol.codec import Payload, Place, RootRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotRow(Payload):
    name: str
    size_bytes: int
    used_percent: float | None
    mounted: bool
    scheduled: bool = False
    discarded: bool = False
    holds: tuple[str, ...] = ()
    protected: tuple[str, ...] = ()
    frees_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotReply(Payload):
    """The JSON has only the fields that belong to the verb."""

    name: str = ""
    removed: tuple[str, ...] = ()
    path: str = ""
    snapshots: tuple[SnapshotRow, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ManageSnapshots(RootRequest[SnapshotReply]):
    """`node` is the primary. `verb` is create, remove, mount, unmount, hold, release, list or measure. The last is a
    list with current sizes. `tag` names a hold. With `spare`, a create removes no protected snapshot."""

    VERB = "snapshot"
    RUNS_ON = Place.NODE
    WITHIN_S = 600.0
    """Most of it is for what clients have written and is not on the disks yet."""
    IN_HISTORY = False
    node: str = ""
    volume: str
    verb: str
    name: str = ""
    keep: int = 0
    tag: str = ""
    spare: bool = False
