"""The requests and notices that one node sends to another, and their replies."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.protocol.changes import LunEdit, VolumeChange
from hactl.protocol.volumes import SnapshotRow
from nodewatch.decode import FromAnyRelease


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderRequest(FromAnyRelease):
    """An administrator's command for the leader."""

    ident: str
    verb: str
    args: dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rescan(FromAnyRelease):
    """A volume was added, formatted or removed (its UUID): read the labels again, now."""

    removed: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeoverFinished(FromAnyRelease):
    """An entry for every node's history. Release e040837 knows takeovers alone, and ignores all others."""

    takeover: dict[str, object]
    asked: bool = False
    """It answers a `HistoryQuery`, and may be old."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryQuery(FromAnyRelease):
    """Asks for entries of the history that are not among these. Only for a node that reports its `HistoryState`."""

    known: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeProposal(FromAnyRelease):
    """The leader of `term` proposes a change of the configuration (`nodewatch.consensus.membership.Change.to_plain`).

    `digest`: of the configuration that results. `secret`: the new key in hex, or ""."""

    term: int
    change: dict[str, object]
    digest: str
    secret: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeDetails(FromAnyRelease):
    """A change that was chosen and is to be made, or the reply to a `ChangeQuery`."""

    change: dict[str, object]
    digest: str
    secret: str
    chosen: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeQuery(FromAnyRelease):
    """Asks for the change with this digest, which the receiver accepted."""

    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PreflightRequest(FromAnyRelease):
    """One action of a preflight on the device `wwid` (`storage_checks/relay.py`)."""

    ident: str
    session: str
    act: str
    wwid: str
    args: dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotRequest(FromAnyRelease):
    """For the node that serves the volume (`volume/admin.py`)."""

    ident: str
    volume: str
    verb: str
    name: str = ""
    keep: int = 0
    tag: str = ""
    spare: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMade:
    name: str
    removed: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotRemoved:
    left: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMounted:
    name: str
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotList:
    snapshots: tuple[SnapshotRow, ...]


SnapshotResult = SnapshotMade | SnapshotRemoved | SnapshotMounted | SnapshotList | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientsRequest(FromAnyRelease):
    """For the node that serves the volume: list its NFS clients, or evict one that is dead, by its `ClientRow.id`.
    Release e040837 does not know it."""

    ident: str
    volume: str
    evict: str = ""
    silent_s: float = 0.0
    """Only if it has sent nothing for so long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressProbe(FromAnyRelease):
    """Asks a node for its addresses, and whether a host on its networks uses this one. Older releases drop it."""

    ident: str
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordStop(FromAnyRelease):
    """Asks a node to write "stopped" to the label of a volume that no node holds. Older releases drop it."""

    ident: str
    volume: str
    force: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskClaim(FromAnyRelease):
    """`ClaimDisk` explains the fields. Older releases drop it."""

    ident: str
    volume: str
    device: str
    network: str
    avoid: tuple[str, ...]
    overwrite: bool
    keep: bool
    dry_run: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ClosedSessionsQuery(FromAnyRelease):
    """The host of a local disk refuses this while commands of a closed session are still at that disk."""

    ident: str
    wwid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LunsQuery(FromAnyRelease):
    """Carries `CheckLuns` to the primary. Older releases drop it."""

    ident: str
    volume: str
    edit: LunEdit


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandQuery(FromAnyRelease):
    """Carries `RelayCommand`. Older releases drop it."""

    ident: str
    by: str
    words: tuple[str, ...]
    job: int
    offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRequest(FromAnyRelease):
    """Carries `ManageBackup`, whose `kind` is `of` here. Older releases drop it."""

    ident: str
    volume: str
    of: str
    action: str
    after: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryRequest(FromAnyRelease):
    """Asks a node to deliver the JSON of a notification. Older releases drop it."""

    ident: str
    channel: str
    notice: str


NodeRequest = (
    LeaderRequest
    | PreflightRequest
    | VolumeChange
    | SnapshotRequest
    | ClientsRequest
    | AddressProbe
    | RecordStop
    | DiskClaim
    | ClosedSessionsQuery
    | LunsQuery
    | CommandQuery
    | BackupRequest
    | DeliveryRequest
)
"""Carried out once, however often it comes with the same `ident`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReply(FromAnyRelease):
    """To the request with this `ident`. `error` is empty when it was carried out or is under way."""

    ident: str
    error: str
    result: dict[str, object]
    code: str | None = None
    """The `RefusalCode` of the error. Releases up to 0.2.0 send none."""
