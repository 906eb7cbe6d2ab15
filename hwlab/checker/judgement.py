"""What the rules found in the history of one run: the numbers of the report, and what is wrong."""

from dataclasses import dataclass

from hwlab.checker.history import LockState, Reason, RecoveryPhase, RunVerdict


@dataclass(frozen=True, slots=True, kw_only=True)
class Served:
    """Answers of one kernel in a row. `node`: its name where it is known, else ""."""

    mac: str
    node: str
    first_ms: float
    last_ms: float
    answers: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Stall:
    """The longest gap that one step of the drill caused."""

    cause: str
    start_ms: float
    stall_ms: float
    allowed_ms: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """A stall of more than 5 s. `reported`: what the status said of the volume. `excused`: why it did not have to."""

    start_ms: float
    end_ms: float
    reported: str
    excused: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared:
    """One row of the table and what was seen of it, in ms after the fault, between `seen_low_ms` and `seen_high_ms`."""

    phase: str
    best_ms: float
    worst_ms: float
    seen_low_ms: float
    """Minus infinity: it may have come at any time before."""
    seen_high_ms: float
    error_ms: float
    outside: str
    """`early`, `late`, or "" for within the table, give or take the error."""


@dataclass(slots=True, kw_only=True)
class Judgement:
    """The verdict of one run and the numbers behind it, under the names that they have in report.json.

    Each rule fills in its own. None: not known.
    """

    verdict: RunVerdict = RunVerdict.UNKNOWN
    reasons: tuple[Reason, ...] = ()
    stall_ms: float | None = None
    stall_start_ms: float | None = None
    first_ack_ms: float | None = None
    stalls: tuple[Stall, ...] = ()
    outages: tuple[Outage, ...] = ()
    acknowledged: int = 0
    unknown_outcome: int = 0
    lost: int = 0
    duplicates: int = 0
    garbled: int = 0
    holders_max: int = 0
    registrants_max: int = 0
    overlap_ms: float = 0.0
    late_writes: int = 0
    refused_writes: int = 0
    blind_ms: float | None = None
    lock: LockState = LockState.UNKNOWN
    lock_attempts: int = 0
    moves: int | None = None
    reads: int | None = None
    stale_reads: int | None = None
    unanswered_reads: int | None = None
    name_operations: int = 0
    name_errors: int = 0
    name_errors_excused: int = 0
    """Of neither: reported as done already by the server that replaced a lost one."""
    mixed_operations: dict[str, int] | None = None
    mixed_errors: int | None = None
    told_ms: tuple[float, float] | None = None
    """Earliest and latest, from the moment that counts until hactld knew of its loss; None: it never did."""
    served: tuple[Served, ...] = ()
    epochs: tuple[int, int] | None = None
    witness_gap_ms: float | None = None
    phases: tuple[RecoveryPhase, ...] = ()
    timing: tuple[Compared, ...] = ()
    clients_back_ms: tuple[float, float] | None = None
    """As forecast, and as seen. A forecast is no promise: it changes no verdict."""
