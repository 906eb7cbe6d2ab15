"""The state of the cluster as one node sees it. docs/reference/json.md documents the fields."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum

from fencing.settings import ServingSettings
from hactl.problems import Problem
from hactl.protocol.codec import DaemonRequest, Payload

UNREACHABLE = "unreachable"
LEGS_DIFFER = "the legs of its mirror differ"
CLONES_REMEDY = "give each of them its own host name or nfs4_unique_id: docs/manual/clients.md#cloned-clients"


class NodeStanding(StrEnum):
    """The values of `MemberStatus.state`. That field is a string, because a newer release may add values."""

    ALIVE = "alive"
    OVERDUE = "overdue"
    REVOKED = "revoked"


class VolumeState(StrEnum):
    """The values of `VolumeStatus.state`, which sums up the phases on all nodes."""

    STARTING = "starting"
    RECLAIMING = "reclaiming"
    SERVING = "serving"
    SUSPENDED = "suspended"
    LEAVING = "leaving"
    STUCK = "stuck"
    STOPPED = "stopped"
    DOWN = "down"


class LegAction(StrEnum):
    """What hactl does with a sick leg."""

    KEPT = "kept"
    RETRYING = "retrying"
    EXCLUDED = "excluded"
    PROTECTED = "protected"


class Wanted(StrEnum):
    """The state that the administrator requested for a volume."""

    STARTED = "started"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberStatus(Payload):
    name: str
    number: int
    state: str
    daemon: str
    votes_only: bool = False
    unfit: str = ""
    version: str = ""
    label_format: int = 0
    ready: bool
    reasons: tuple[str, ...]
    """Why the node is not ready."""
    reachable: bool = True
    evidence: str = ""
    links: tuple[str, ...] = ()
    config_version: int = 0
    fenced: Mapping[str, str] | None
    """The state of each fencing level, while the node is revoked."""
    drained: bool = False
    standby: bool = False
    """The node takes no volumes: it is drained, locally or by name, or it has not joined the cluster yet."""
    cannot_vote: bool = False
    state_full: bool = False
    excluded: bool = False
    """`hactl fence` is in force."""
    has_own_problems: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsStatus(Payload):
    """The NFS clients of a served volume. After a takeover `known` could reclaim what they had open and locked, and
    `back` of them are there; at other times all of them are."""

    known: int = 0
    back: int = 0
    awaited: tuple[str, ...] = ()
    """The first of those that are not back."""
    states: int = 0
    """Opens and locks."""
    states_before: int = 0
    """What those who could reclaim had, as far as the previous server recorded it."""
    grace_left_s: int = 0
    """How long nobody may open files yet, unless those that are awaited come back sooner. 0 = everybody may."""
    delaying: tuple[str, ...] = ()
    """Describes the first of the idle clients for which the next grace period would wait."""
    lock_grace_left_s: int = 0
    """How long nobody may take new locks yet, because NFSv3 clients may reclaim theirs."""
    unnotified: tuple[str, ...] = ()
    """The first of the NFSv3 hosts that have not acknowledged that they must reclaim."""
    cloned: tuple[str, ...] = ()
    """The first of the client identities that several hosts use, each with their addresses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyStatus(Payload):
    percent: int
    left_bytes: int
    bytes_per_s: int
    left_s: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class LunChangeStatus(Payload):
    what: str
    next: tuple[str, ...] | None
    """If the change continues with a move, the nodes that could take the volume with its new LUNs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SickLeg(Payload):
    wwid: str
    node: str | None
    device: str | None
    reason: str
    action: str


@dataclass(frozen=True, slots=True, kw_only=True)
class UnreadableBlock(Payload):
    offset: int
    owner: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonStatus(Payload):
    every_days: int = 0
    percent: int | None = None
    left_s: int | None = None
    overdue: bool = False
    equalizing: bool = False
    ended_unix_s: int | None = None
    differing_bytes: int | None = None
    suspect: str | None = None
    reason: str | None = None
    affected: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolStatus(Payload):
    count: int
    used_bytes: int
    free_bytes: int
    evicted_unix_s: int | None
    protected: int = 0
    metadata_percent: int | None = None
    refuses_writes: bool = False
    read_only_clients: tuple[str, ...] = ()
    warning: str = ""
    step: str = ""
    history_days: int | None = None
    full_in_days: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SpaceStatus(Payload):
    size_bytes: int
    files_bytes: int
    snapshots_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorDisk(Payload):
    wwid: str
    node: str | None
    state: str
    reachable: bool | None


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeStatus(ServingSettings, Payload):
    name: str
    state: str
    server: str | None
    fault: str | None = None
    in_transit: bool = False
    move_due: bool = False
    move_awaits: tuple[str, ...] = ()
    epoch: int
    key: str | None
    next: str | None
    ready: tuple[str, ...] = ()
    uuid: str = ""
    grace_s_max: int = 0
    owner: str | None
    snapshot_age_s: int | None = None
    snapshot_schedule: str | None = None
    protect_days: int | None = None
    adaptive_protection: bool = False
    label_format: int = 0
    snapshots: PoolStatus | None = None
    space: SpaceStatus | None = None
    backups: Mapping[str, int] = field(default_factory=dict)
    backup_limits_s: Mapping[str, int] = field(default_factory=dict)
    replay_ms: int | None = None
    storage_pause_s: int | None = None
    nfs: NfsStatus | None = None
    mirror: Mapping[str, str] = field(default_factory=dict)
    hosts: Mapping[str, str] = field(default_factory=dict)
    disks: tuple[MirrorDisk, ...] = ()
    data_on: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    copy: CopyStatus | None = None
    leg_deadline_s: int | None = None
    sick_legs: tuple[SickLeg, ...] = ()
    unreadable: tuple[UnreadableBlock, ...] = ()
    comparison: ComparisonStatus | None = None
    devices: Mapping[str, str]
    change: LunChangeStatus | None = None
    phases: Mapping[str, str]
    awaits_reports: bool = False
    """The volume seems down, but a node whose report is missing may serve it."""
    problems: tuple[str, ...]

    @property
    def is_served(self) -> bool:
        return self.state in (VolumeState.SERVING, VolumeState.RECLAIMING)

    def is_meant_for(self, node: str) -> bool:
        """A node that has only the mirror witness of local disks does not see the volume, and never serves it."""
        return node in self.nodes if self.nodes else not self.hosts or node in self.devices

    def reason_to_keep(self, node: str) -> str | None:
        """Returns why the volume would stop with this node, even if another node were its primary."""
        if node not in self.needs or self.wanted != Wanted.STARTED:
            return None
        if self.data_on == (node,):
            left = f" (the copy needs about {self.copy.left_s} s more)" if self.copy and self.copy.left_s else ""
            return f"{node} has the only complete leg of {self.name}{left}"
        return f"the mirror of {self.name} has no majority without the disk of {node}"


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingVolume(Payload):
    """A started volume whose disks no node reports."""

    name: str
    uuid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ExerciseOutcome(Payload):
    occasion: str
    text: str
    unix_ms: int
    detail: str = ""
    good: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ExerciseStatus(Payload):
    window: str
    zone: str
    open: bool
    waits: str
    reads: Mapping[str, ExerciseOutcome]
    swaps: Mapping[str, ExerciseOutcome]


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessLunStatus(Payload):
    wwid: str
    device: str
    reachable: bool
    epoch: int | None
    claimed_by: str | None
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessStatus(Payload):
    """The quorum witness. `View.witness` explains the fields."""

    state: str
    epoch: int = 0
    checked_ms_ago: int | None = None
    used_by: tuple[str, ...]
    luns: tuple[WitnessLunStatus, ...]
    problem: str = ""
    waits_for: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigProgress(Payload):
    version: int
    digest: str
    change: str | None
    """The change that is in progress, in words."""
    accepted_by: tuple[str, ...]
    chosen: bool
    versions: Mapping[str, int]
    """The version on each node, or 0 for a node that has not been heard."""
    behind: tuple[str, ...]
    keys: tuple[str, ...]
    link_test: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MaintenanceStatus(Payload):
    by: str
    left_s: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStatus(Payload):
    schema: int = 1
    cluster: str
    me: str
    leader: str | None
    term: int
    quorum: bool
    nodes: tuple[MemberStatus, ...]
    non_voters: tuple[str, ...] = ()
    spare_votes: int | None = None
    volumes: tuple[VolumeStatus, ...]
    missing_volumes: tuple[MissingVolume, ...] = ()
    problems: tuple[str, ...]
    problem_details: tuple[Problem, ...] = ()
    """All problems of the cluster, its nodes and its volumes."""
    maintenance: MaintenanceStatus | None = None
    exercise: ExerciseStatus | None = None
    witness: WitnessStatus | None = None
    lease_left_ms: int = 0
    config: ConfigProgress
    watchdog: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLine(Payload):
    number: int
    unix_ms: int
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchedStatus(ClusterStatus):
    events: tuple[LogLine, ...]
    """The last lines of hactld's log."""
    history_digest: str = ""


def clones_problem(client: str) -> str:
    """`client` is a name with its addresses."""
    return f"several hosts use the NFS client identity of {client}, and destroy each other's open files and locks"


def maintenance_problem(mode: MaintenanceStatus) -> str:
    until = "until `hactl maintenance off`" if mode.left_s is None else f"for {timedelta(seconds=mode.left_s)} more"
    return f"maintenance mode is on {until}, so no volume fails over (set by {mode.by})"


def votes_problem(state: ClusterStatus) -> str | None:
    """Says which nodes cannot vote, and what that means for the cluster."""
    names, spare = [node.name for node in state.nodes if node.cannot_vote], state.spare_votes
    if not names or spare is None:
        return None
    if spare > 0:
        meaning = f"the cluster survives only {spare} more {'failure' if spare == 1 else 'failures'}"
    elif spare == 0:
        meaning = "one more failure stops all volumes"
    else:
        meaning = "too few votes are left, so no volume can fail over"
    return f"{', '.join(names)} cannot vote, because node watch cannot write to /var/lib/hactl there: {meaning}"


class GetStatus(DaemonRequest[ClusterStatus]):
    VERB = "status"


class WatchStatus(DaemonRequest[WatchedStatus]):
    """Streams the status with every new line of the log, and at least once a second."""

    VERB = "watch"
