"""What each node reports about itself and its volumes, and the assignments with which the leader answers."""

from __future__ import annotations

from dataclasses import dataclass, field

from fencing.settings import ServingSettings
from fs.mount.mirror.model import CopyProgress
from fs.mount.snapshots import PoolUsage
from fs.shared.decode import FromAnyRelease
from hactl.config.directives import Directive
from hactl.problems import Problem
from hactl.protocol.changes import LunLayout
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import LEGS_DIFFER, ComparisonStatus, NfsStatus, SpaceStatus


def member_state(described: str) -> str:
    """Decodes a value of `VolumeReport.mirror`. A suffix follows the `MemberState` if the disk does not answer."""
    return described.partition(",")[0]


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class OrderNumber(FromAnyRelease):
    """Numbers the leader's assignments: by its term, then by its own count. Only grows."""

    term: int
    number: int


ORDER_NONE = OrderNumber(term=0, number=0)
DELAYED = "delayed"
"""A `VolumeReport.fault`: a failover, a move or a grace period takes longer than usual."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientCounts(NfsStatus, FromAnyRelease):
    """Adds what the status shows only as problems."""

    none_returned: tuple[str, ...] = ()
    """The first of the awaited clients, if none has returned in time (`Absence` in `volume/steps/reclaim.py`)."""
    record_unreadable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLinkReport(FromAnyRelease):
    """What answered the link of a `floating` IP in the last round (`volume/health/reach.py`)."""

    floating: str
    host: str
    """The node's own address in that network."""
    serves: bool = False
    hears_primary: bool = False
    reference: str = ""
    """A router or client that answered, from the MAC address `reference_mac`."""
    reference_mac: str = ""
    clients: tuple[str, ...] = ()
    """Routers or clients that do not answer the primary, for the other nodes to ask."""
    doubt: str = ""
    """Why this node or another one may be cut off, while nothing shows which."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LegTrouble(FromAnyRelease):
    reason: str
    action: str
    """A `LegAction`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonReport(ComparisonStatus, FromAnyRelease):
    """The comparisons of a mirror's legs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorReport(FromAnyRelease):
    """What only the owner of a mirror knows about its legs."""

    troubles: dict[str, LegTrouble] = field(default_factory=dict)
    unreadable: dict[str, str] = field(default_factory=dict)
    """What each block that no leg can read belongs to, by its offset."""
    votes: dict[str, int] = field(default_factory=dict)
    leg_deadline_s: int = 0
    comparison: ComparisonReport = ComparisonReport()

    @property
    def difference(self) -> str:
        differing = self.comparison.differing_bytes
        return f"{LEGS_DIFFER} in up to {differing >> 10} KiB" if differing else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderReport(FromAnyRelease):
    """What the primary found after it had learned the `StorageOrder` with this serial, and between two of its steps."""

    serial: tuple[int, int]
    epoch: int
    layout: LunLayout
    refusal: str = ""
    """Why it did not begin the change."""
    outdated_sessions: bool = False
    """It reaches a local disk at a former address, and can log in again only when the volume has left."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelReport(ServingSettings, FromAnyRelease):
    """What a volume's label said when the reporting node last read it."""

    epoch: int
    owner: str
    wanted: str = field()
    """It has no default here, because a missing field must not stop a volume."""
    uuid: str = ""
    seq: int = 0
    """Of the label: with the epoch it tells which of two is newer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementReport(LabelReport):
    """Adds the node's own state. The leader decides on these fields alone."""

    phase: str
    """A `VolumePhase`, or a phase that only a newer release knows."""
    holding: bool
    """This node may have the file system mounted, the handle or the export, or is about to."""
    ready: bool
    """It could take the volume now."""
    why: str
    """Why it is not ready, why the last attempt failed, or why clients cannot use the volume."""
    order: OrderNumber
    """The newest assignment that it follows."""
    failed: OrderNumber = ORDER_NONE
    """The assignment that it could not carry out."""
    may_serve: bool = True
    """The address may be open, or opens without a newer order. If not, and `holding`, only the disk is still in use."""
    progress: int = 0
    """Changes as long as the work on the volume makes progress."""
    epoch_meant: int = 0
    """The highest epoch that it began to use."""
    claims: dict[str, str] = field(default_factory=dict)
    """Every volume that the node sees under this name, UUID -> its LUNs: more than one is a fault."""
    fault: str = ""
    """Why clients cannot use the volume that this node holds: a `ServiceFault`, or `DELAYED`. `why` explains it."""
    hand_over: bool = False
    """Another node would serve it better."""
    waiting: bool = False
    """Its present check of the disks is overdue, so `ready` may rest on an answer from before a pause."""
    sealed: bool = False
    """It sealed the file system when it last left the volume."""
    shut_ms: int = 0
    """How long this node took, when it last left the volume, from shutting the address to the end: for the history.
    If it had lost the client network before, the time counts from then."""
    left: str = ""
    """How long each of its steps took then: that is half of a planned move."""
    members: dict[str, str] = field(default_factory=dict)
    """The state of each LUN by the label, if the volume has a local disk."""

    def lost_the_disk(self, order: OrderNumber) -> bool:
        """Returns whether it cannot serve under this assignment, because the disk does not answer."""
        return self.phase in (VolumePhase.SUSPENDED, VolumePhase.ADOPTING) and self.failed == order


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolReport(PoolUsage, FromAnyRelease):
    """The space of the snapshot layer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpaceReport(SpaceStatus, FromAnyRelease):
    """What fills a volume."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProblemReport(Problem, FromAnyRelease):
    """A problem as nodes share and store it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeReport(PlacementReport):
    """Adds what only the status and the commands use. On the wire, the three parts are one flat object."""

    key: int = 0
    device: str = ""
    luns: int = 0
    """How many LUNs it took, or would take; 0 for a mirror with a witness, which needs no certain number."""
    luns_next: int = 0
    """How many the next owner has to take, by the label."""
    change: str = ""
    """What is under way with the set of LUNs; only the owner knows."""
    ordered: OrderReport | None = None
    snapshot_unix_s: int = 0
    """When the newest snapshot was made that is of use; 0 = none, or another node serves the volume."""
    snapshot_schedule: str | None = None
    """It is None unless the volume has the snapshot layer."""
    protect_days: int | None = None
    """It is None unless a number of days has been set."""
    adaptive_protection: bool = False
    label_format: int = 0
    """The format that a node must know to serve the volume."""
    pool: PoolReport | None = None
    space: SpaceReport | None = None
    backups: dict[str, int] | None = None
    """When each backup job last succeeded."""
    backup_limits_s: dict[str, int] = field(default_factory=dict)
    """The age at which that success is too old."""
    replay_ms: int | None = None
    """How long a failover is expected to spend on replaying the journal; only the owner knows."""
    nfs: ClientCounts | None = None
    """None: it does not serve the volume."""
    problems: tuple[ProblemReport, ...] = ()
    """What the local checks have found (`volume/problems/`). No other field says the same."""
    lost_paths_to: tuple[str, ...] = ()
    """The WWIDs of the disks to which it has lost a path."""
    mirror: dict[str, str] = field(default_factory=dict)
    """The state of each LUN of a mirror with a witness; only the owner knows."""
    copy: CopyProgress | None = None
    legs: MirrorReport | None = None
    recurring: str = ""
    """The cause of failures or repairs that keep recurring on this node."""
    unchecked: bool = False
    """No check has reached a verdict since it began to serve the volume, or since it became a backup node."""
    patience_s: int | None = None
    """For how long a pause of the storage it would keep its clients connected. None: not known yet."""
    move_awaits: tuple[str, ...] = ()
    """The first of the idle lock holders for which a planned move is waiting."""
    move_due: bool = False
    """Its label has settings that take effect only when a node next takes the volume."""
    preparing: bool = False
    """A move is due, and this backup node has not yet prepared the settings that it reports."""
    link: ClientLinkReport | None = None
    """None without a recent result."""
    idle: bool = False
    """It serves this mirror without I/O and without trouble, so the backup nodes need not ask the disks often."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryState(FromAnyRelease):
    """What a node has of the cluster's history: the highest number, and a digest of all ids ("" = it does not exchange
    them)."""

    newest: int = 0
    digest: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewLinksReport(FromAnyRelease):
    """What a node with this version of the configuration has found during a change of the heartbeat links."""

    version: int
    trouble: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report(FromAnyRelease):
    """All that a node reports of itself. `unfit`: why it could take no volume at all, "" = nothing.

    `term` is the election term that it follows: from then on it ignores assignments of an older leader, so a leader
    relies only on reports of its own term. `base` is that of the newest `Assign` of this term, in the same way.
    """

    boot: str
    term: int
    standby: bool
    base: int = 0
    unfit: str = ""
    state_full: bool = False
    """Its state directory is full. It can still vote and take volumes."""
    volumes: dict[str, VolumeReport] = field(default_factory=dict)
    version: str = ""
    """Of its hactl."""
    label_format: int = 0
    """The newest format of labels that it can read."""
    history: HistoryState = HistoryState()
    unseen: tuple[str, ...] | None = None
    """The UUIDs of started volumes whose disks it does not see (`volume/health/expected.py`). None: not known."""
    scanning: bool = False
    """It has not read all its disks yet, so `volumes` may be incomplete."""
    directives: dict[str, Directive] = field(default_factory=dict)
    directives_stored: bool = False
    without_state: bool = False
    """It is on standby because its node watch has lost its state, which is not an order."""
    disk_troubles: dict[str, str] = field(default_factory=dict)
    """Why it cannot export or reach a local disk, by WWID."""
    disk_devices: dict[str, str] | None = None
    """The device behind each of its own local disks. None if the cluster has no local disks."""
    lost_disks: tuple[str, ...] | None = None
    """Its local disks for which it finds no device or file."""
    disk_addresses: dict[str, str] | None = None
    """The new address for each of its local disks whose stored address it no longer has."""
    addresses: tuple[str, ...] | None = None
    """From where it may connect to local disks."""
    ordered_luns: tuple[str, ...] = ()
    """The LUNs of pending orders that it can use."""
    link_test: NewLinksReport | None = None
    host_boot: str = ""
    """It changes when the host reboots."""
    stopping: bool = False
    """Its host is about to shut down, and takes its local disks with it."""
    kept_secrets: dict[str, tuple[str, str]] = field(default_factory=dict, repr=False)
    """The CHAP secrets of its sessions that began under an earlier cluster key and must last, by WWID."""
    slow: bool = False
    """Its hactld has recently been delayed."""
    state_unchecked: bool = False
    """It is `unfit` because the first check of its state directory has not ended."""
    has_own_problems: bool = False
    """Its status has a lasting problem that no other node can see."""
    problems: dict[str, ProblemReport] | None = None
    """The problems that other nodes might not see, while notifications are on. None if it cannot send any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment(FromAnyRelease):
    """Which node is to try to serve a volume. It is no right to write, nor to serve.

    Times are milliseconds since the epoch by the leader's clock, for the history only: no decision rests on them.
    """

    order: OrderNumber
    node: str
    """"" = none."""
    wait_ms: int = 0
    """The taker must not serve before: until then the lease of an old primary may run."""
    stop: bool = False
    """The holder is to leave the disk clean and mark the volume as stopped."""
    cause: str = ""
    source: str = ""
    """The node that had the volume before."""
    heard_unix_ms: int = 0
    overdue_unix_ms: int = 0
    decided_unix_ms: int = 0
    uuid: str = ""
    """Of the volume: another one may have had the name before."""
    left_unix_ms: int = 0
    """Of a planned move: when `source` was to release the volume."""
    leader: str = ""
    fenced: str = ""
    """The level of fencing (`levels.py`) that stopped the old node; "" = it released the volume."""
    epoch_above: int = 0
    """The taker uses a higher epoch. An earlier taker that hangs began to use this one: what it still sends to the disk
    then finds a newer epoch there."""
    left: str = ""
    """What `source` reports of its leaving."""
    sealed: bool = False
    """`source` sealed the file system, so the next node can expect a clean journal."""
    outage_ms: int | None = None
    """For how long nobody had served the volume when this was decided, as far as the leader knows: for the history."""
    ordered: bool = False
    """An administrator's order caused it, and not a fault."""
    after_fault: bool = False
    """A fault caused it, and not an order or the start of the cluster."""
    after_stop: bool = False
    """The volume was stopped until now. `ordered` does not show that: a start can be ordered during any outage."""
    unhurried: bool = False
    """`source` may wait for its idle lock holders before it leaves."""

    @property
    def whole_outage_ms(self) -> int | None:
        """Returns None if the leader did not see the outage begin, as after a restart of all nodes."""
        is_seen = self.after_stop or self.left_unix_ms or self.heard_unix_ms or not self.source
        return self.outage_ms if is_seen else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Assign(FromAnyRelease):
    """The leader's whole table. `fenced` has the state of each level of fencing (`levels.status`) for each revoked
    node, and is only displayed.

    The numbers of this leader's orders begin above `base`. It is 0 unless its hactld was restarted within the term: it
    does not know what it assigned before, and nobody follows that any more who received the new base.
    """

    term: int
    base: int = 0
    volumes: dict[str, Assignment] = field(default_factory=dict)
    fenced: dict[str, dict[str, str]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Update(FromAnyRelease):
    """From one version of the sender's "Report" or "Assign" to another: that message with only the volumes that
    changed, and the names of those that are gone. `before` = "": it is whole. With equal versions it has nothing."""

    of: str
    before: str
    after: str
    report: Report | None = None
    assign: Assign | None = None
    gone: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateWanted(FromAnyRelease):
    """Asks for the whole."""

    of: str
