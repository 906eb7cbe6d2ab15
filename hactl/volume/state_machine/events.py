"""The events that the state machine of a volume receives, and the steps that it asks the executor to run."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from hactl.cluster.messages import OrderNumber


class VolumeStep(StrEnum):
    """What is to be done with the kernel, the disk or node watch. Each step may be run again at any time."""

    LISTEN = "listen"
    """Does another node still answer under the address? Settled: no."""
    CLOSE = "close"
    """Close the gate, and wait until node watch confirms it. It runs beside any other step, and uses no thread."""
    ACQUIRE = "acquire"
    """A new handle. Its epoch is on stable storage BEFORE the disk gets it, and recorded for this boot BEFORE the next
    step."""
    VERIFY = "verify"
    MOUNT = "mount"
    TRACK = "track"
    EXPORT = "export"
    """Like TRACK, without an address."""
    OPEN = "open"
    """Give the gate to node watch, then wake the clients. Not settled: the gate has expired, and stays closed."""
    RESTART = "restart"
    """Close the gate and stop nfsd. TRACK and EXPORT follow, and begin a new grace period."""
    WATCH_GRACE = "watch-grace"
    RESET = "reset"
    """Close the gate and wait for that, BEFORE anything is repaired. Settled: nfsd still runs."""
    SHUT = "shut"
    UNEXPORT = "unexport"
    UNTRACK = "untrack"
    SEAL = "seal"
    """Leave the file system clean on the disk, and shut it down. Settled: this node can write nothing more."""
    UNMOUNT = "unmount"
    """Settled: it was not forced."""
    RELEASE = "release"
    """Write `wanted=stopped` into the label."""
    FORGET = "forget"
    """Remove this boot's record of the handle, AFTER the file system is gone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Assigned:
    """The leader's assignment. `wait_until_ms` is on this node's monotonic clock."""

    order: OrderNumber
    mine: bool
    stop: bool = False
    wait_until_ms: int = 0
    shuts_early: bool = True
    """An old primary that runs shuts its address before its lease ends. A quick one uses all of its short lease."""
    epoch_above: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class StepDone:
    step: VolumeStep
    settled: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class StepFailed:
    """`lost`: the disk itself reported that the handle is gone. `damaged`: the file system shut itself down.
    `unreachable`: the disk gave no answer, and nothing else is wrong. `no_space`: the storage refused writes for lack
    of space."""

    step: VolumeStep
    text: str
    lost: bool = False
    damaged: bool = False
    unreachable: bool = False
    no_space: bool = False

    @property
    def silent(self) -> bool:
        """Nothing was learned."""
        return not (self.lost or self.damaged or self.no_space)


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseChanged:
    held: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TimePassed:
    """`now_ms`: on this node's monotonic clock. `work`: a number that changes while the running step makes progress."""

    now_ms: int
    work: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class NoticeReceived:
    """The disk's registrations may have changed: verify the handle now. Brings the time itself: a `TimePassed` before
    it could find the regular check due, and begin that one instead."""

    now_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckMoved:
    """The next regular check of a served volume's handle is due after this time."""

    delay_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairWanted:
    """`served_ms`: when clients were last known to reach the server."""

    served_ms: int
    remount: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class GateExpired:
    """Node watch keeps the gate closed until nfsd has begun a new grace period."""

    disk_silent: bool = False
    """It closed the gate because the disk did not answer, so writes may have failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkChanged:
    """The host's interface to the client network failed or came back. `served_ms`: as in `RepairWanted`."""

    connected: bool
    served_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PatienceChanged:
    """How long the floating IP may stay open while the disk does not answer (`storage/io_timeouts.py`)."""

    patience_ms: int


VolumeEvent = (
    Assigned
    | StepDone
    | StepFailed
    | LeaseChanged
    | TimePassed
    | NoticeReceived
    | CheckMoved
    | RepairWanted
    | GateExpired
    | NetworkChanged
    | PatienceChanged
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunStep:
    """The only effect. `forced`: (SHUT) at once, no answer of this node may leave any more; (UNMOUNT) the disk is lost,
    so nothing can be flushed."""

    step: VolumeStep
    forced: bool = False
    check_writes: bool = False
    """For VERIFY: the disk was away, so writes may have failed."""
    sealed: bool = False
    """For UNMOUNT: the next primary does not wait for it."""
    drained: bool = False
    """For FORGET: the volume was left without force and without an error."""
    delayed: bool = False
    """For ACQUIRE: it begins only after `SPACE_RETRY_MS`."""
