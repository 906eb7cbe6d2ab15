"""What was observed during one run of a drill: plain data for the checker and the report.

All times are milliseconds of the drill's clock (CLOCK_MONOTONIC of the machine that runs the drill); times of
other machines were mapped to it, `uncertainty_ms` says how well. `None` always means "not observed", never
"nothing happened": the checker treats it as a hole in the evidence.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Literal

REGISTRANTS_MAY_WRITE = (5, 6, 7, 8)


class RunVerdict(StrEnum):
    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


class LockState(StrEnum):
    KEPT = "kept"
    LOST = "lost"
    STOLEN = "stolen"
    UNKNOWN = "unknown"


def key_node(key: int) -> int:
    """Node number within a registration key: bits 32 to 43."""
    return key >> 32 & 0xFFF


def key_epoch(key: int) -> int:
    """Epoch within a registration key: the low 32 bits."""
    return key & 0xFFFFFFFF


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordWrite:
    """One record of the load. `error` "" means acknowledged; anything else: the outcome is unknown."""

    seq: int
    submit_ms: float
    done_ms: float
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockAttempt:
    """One attempt of the second client on the lock: `refused`, `took` or `error:...`."""

    submit_ms: float
    done_ms: float
    outcome: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NameOperation:
    """One operation of the load on names. `error` "" means that it succeeded.

    `shown`: what the directory had then: `done` (its effect), `undone` (the state before it), or anything else."""

    call: str
    submit_ms: float
    done_ms: float
    error: str = ""
    shown: str = "done"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordRead:
    """One read of the reader: the highest record number that it showed. `done_ms` None: it never ended."""

    submit_ms: float
    done_ms: float | None = None
    value: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MixedTurn:
    """One turn of the mixed load: a file was compared with its model, and then changed by these operations.

    `wrong` is a difference or an error. `last` marks the comparison at the end of the run."""

    file: str
    submit_ms: float
    operations: tuple[str, ...] = ()
    wrong: str = ""
    last: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusCheck:
    """One `hactl status --check` on a node. `status` is its exit code, or None if the node did not answer."""

    node: str
    submit_ms: float
    done_ms: float
    status: int | None = None
    output: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusLog:
    """What the nodes answered while the client was stalled. The client was still writing at `ended_ms`."""

    volume: str
    client: str
    checks: tuple[StatusCheck, ...]
    ended_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ArpReply:
    """A kernel said that the served address is its own: which MAC, and the number of the newest question then."""

    ask: int
    at_ms: float
    mac: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ArpLog:
    """Who had the served address, as asked from the client's side. `asked_ms`: when each question left."""

    asked_ms: tuple[float, ...]
    answers: tuple[ArpReply, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LockOwner:
    """The lock owner's own end: `trouble` is the first error of a write through the locked descriptor."""

    releasing_ms: float
    touches: int
    trouble: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation:
    """The target's view of one device after a change that happened between `since_ms` and `at_ms`.

    `registrants` holds one key per registered nexus, so a node with two paths shows its key twice.
    """

    device: str
    since_ms: float
    at_ms: float
    generation: int
    type: int
    holder: int | None
    registrants: tuple[int, ...]

    def nodes(self) -> frozenset[int]:
        """Numbers of the nodes that have a key registered."""
        return frozenset(key_node(key) for key in self.registrants)


@dataclass(frozen=True, slots=True, kw_only=True)
class StampSeen:
    """The highest stamp of this run that the target's disk showed for a node at one moment (0: none).

    `epoch_after`: the highest epoch that the label showed right after that reading; None where it was not read."""

    device: str
    at_ms: float
    node: int
    n: int
    epoch_after: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskWrite:
    """A write to a device as the target's kernel noted it: issued at that moment, or done. In the kernel's order."""

    device: str
    at_ms: float
    done: bool
    offset: int
    length: int

    def touches(self, offset: int, length: int) -> bool:
        return self.offset < offset + length and offset < self.offset + self.length


@dataclass(frozen=True, slots=True, kw_only=True)
class StampWrite:
    """One stamp as its writer saw it. `error` "" means that the disk said it is written."""

    node: int
    n: int
    submit_ms: float
    done_ms: float
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """What hactld of the primary wrote: a notice of the kernel (`text` says which), or the loss of its handle.

    `at_ms`: when the journal had it. `prompted`: a notice led to the check that found the loss."""

    at_ms: float
    text: str
    lost: bool = False
    prompted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelEpoch:
    """The newest epoch that the label on the disk showed at one moment."""

    device: str
    at_ms: float
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetWatch:
    """How well the target was watched. `ended_ms` None: it ended before it was stopped."""

    started_ms: float
    ended_ms: float | None
    gap_ms_max: float


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelDetection:
    """The kernel of the affected host must log `message` within `within_ms` of a fault."""

    message: str
    within_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Mark:
    """Something that the drill did or saw, for the timeline: a fault, a command, a condition reached."""

    at_ms: float
    what: str
    kind: str = "step"
    node: str = ""
    until_ms: float | None = None
    """When it was done, if doing it took time; `at_ms` is its beginning."""
    stall_ms_max: float | None = None
    """How long the client may be stalled by it. With `detection`, the time counts from `detected_ms`."""
    detection: KernelDetection | None = None
    detected_ms: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ConditionResult:
    """One expectation of the drill: met after `took_ms`, or not within its deadline."""

    what: str
    met: bool
    took_ms: float
    deadline_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """One takeover or move as the nodes recorded it (`hactl history`), mapped to the drill's clock."""

    from_node: str
    to_node: str
    epoch: int
    cause: str
    verdict: str
    steps: tuple["RecoveryPhase", ...]
    fenced: str = ""
    """The level of fencing that let it go on; "" = none was needed, or it is not known."""

    @property
    def failed(self) -> bool:
        """An attempt that did not end with somebody serving."""
        return self.verdict.startswith("failed")


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryPhase:
    name: str
    start_ms: float
    end_ms: float
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PromisedPhase:
    """One phase as `hactl timing` promises it, in ms after the fault."""

    phase: str
    best_ms: float
    worst_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStatus:
    """What `hactl status` shows of the volume. Empty strings where there is none.

    `ready`: who could take over; `following` would be the next.
    """

    server: str
    ready: tuple[str, ...]
    following: str = ""
    leader: str = ""
    degraded: bool = False
    absent: tuple[str, ...] = ()
    """The nodes that are unreachable, or whose hactld does not run."""
    drained: tuple[str, ...] = ()
    revoked: tuple[str, ...] = ()
    maintenance: bool = False
    stopped: bool = False
    copying: bool = False
    """A leg of the mirror is being resynchronized."""
    sick: tuple[str, ...] = ()
    """The nodes whose leg the status names as sick, with its device."""
    present: tuple[str, ...] = ()
    """The nodes that are not `absent`."""
    reasons: tuple[str, ...] = ()
    """Why nodes are not ready, each as "NODE: REASON". It is kept as evidence, and not judged."""


DrillRole = Literal[
    "primary", "backup", "third", "server", "leader", "follower", "client", "target", "nodes", "array-a", "array-b"
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedOutcome:
    """How a drill must end. Fields are named as the keys of its file.

    `server`: who may serve at the end; `ready`: who must be able to take over then.
    `old_owner_must_try`: the old owner still runs; without a late write of its own that was refused nothing is proven.
    `moves_max`: how often the volume may have gone to another node. `stall_ms_max`: for the median over all runs.
    `lease_lapse_s`: a lock may be lost when nothing was acknowledged to its owner for so long (its NFS lease).
    `told_by`, `told_ms_max`: by which notice of its kernel a fenced primary must learn it, and how soon.
    """

    server: Literal["primary", "backup", "third", "another", "any"]
    ready: tuple[DrillRole, ...] = ()
    old_owner_must_try: bool = False
    recoveries_min: int = 1
    moves_max: int | None = None
    stall_ms_max: float | None = None
    lease_lapse_s: float | None = None
    told_by: Literal["", "reservation notice", "connected"] = ""
    told_ms_max: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunHistory:
    """Everything that is known of one run."""

    nodes: dict[int, str]
    primary: str
    fault_ms: float
    ended_ms: float
    uncertainty_ms: float
    wanted: ExpectedOutcome
    may_serve: tuple[str, ...]
    """Names of the nodes of which one must serve at the end."""
    must_be_ready: tuple[str, ...] = ()
    writes: tuple[RecordWrite, ...] | None
    found: tuple[int, ...] | None
    """Numbers of the records in the file as a second client read them in the end; 0 for what is no record."""
    attempts: tuple[LockAttempt, ...] | None
    distinct_clients: bool | None
    owner: LockOwner | None
    kernel_complaints: tuple[str, ...] | None
    reservations: tuple[Reservation, ...]
    stamps_seen: tuple[StampSeen, ...]
    stamp_writes: tuple[StampWrite, ...]
    epochs: tuple[LabelEpoch, ...]
    target_watch: TargetWatch | None
    conditions: tuple[ConditionResult, ...]
    recoveries: tuple[Recovery, ...] | None
    end: ClusterStatus | None
    marks: tuple[Mark, ...] = ()
    names: tuple[NameOperation, ...] | None = None
    answers: ArpLog | None = None
    reader: bool = False
    """A reader was there: without its reads nothing is proven."""
    reads: tuple[RecordRead, ...] | None = None
    mixed: bool = False
    """The mixed load ran, so its turns are required."""
    mixed_turns: tuple[MixedTurn, ...] | None = None
    status_log: StatusLog | None = None
    timing: tuple[PromisedPhase, ...] | None = None
    notices: tuple[Notice, ...] | None = None
    disk_writes: tuple[DiskWrite, ...] = ()
    """After each fence until the new label, where the target's kernel notes them."""
    rate_error: float = 0.0
    """By how much the fastest or slowest of the nodes' clocks is off true time (0.05 = 5 %)."""
    witness_node: str = ""
    """The node on which the mirror witness was observed, if the volume is on local disks."""
    node_failures: tuple[str, ...] = ()
    """The kernel failures and hung tasks of nodes that export their own disks."""
    lost: tuple[str, ...] = ()
    """What broke in the lab itself (not in the cluster): makes the verdict unknown."""

    @property
    def acks_ms(self) -> list[float]:
        """When the client had its records acknowledged, in order."""
        return sorted(write.done_ms for write in self.writes or () if not write.error)

    @property
    def completed(self) -> list[Recovery]:
        """The recorded recoveries that ended with somebody serving."""
        return [recovery for recovery in self.recoveries or () if not recovery.failed]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reason:
    verdict: RunVerdict
    what: str


def invalid(what: str) -> Reason:
    return Reason(verdict=RunVerdict.INVALID, what=what)


def unknown(what: str) -> Reason:
    return Reason(verdict=RunVerdict.UNKNOWN, what=what)


def worst(verdicts: Iterable[RunVerdict]) -> RunVerdict:
    """Invalid before unknown before valid."""
    seen = set(verdicts)
    if RunVerdict.INVALID in seen:
        return RunVerdict.INVALID
    return RunVerdict.UNKNOWN if RunVerdict.UNKNOWN in seen else RunVerdict.VALID
