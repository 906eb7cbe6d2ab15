"""A drill as data: what is done to the cluster, what must then be seen, how it must end.

Files are TOML in `hwlab/drills/`; docs/testing/drill-formats.md describes them. An unknown key is
an error that names the file and the key, since a misspelt expectation would otherwise never be checked.
"""

from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Literal, Self, get_args

from fs.shared.decode import DecodeError, converter, structure
from hwlab.checker.history import DrillRole, ExpectedOutcome, KernelDetection
from hwlab.cluster.faults import FAULTS, REPAIRS
from hwlab.errors import PreconditionError
from hwlab.paths import PACKAGE_DIR
from nodewatch.config.text import BadText, decoded, tables

FOLDER = PACKAGE_DIR / "drills"
ConditionName = Literal[
    "new-holder", "no-new-holder", "writes", "ready", "no-answer", "reads", "held-in-target", "held-in-socket",
    "serving", "degraded", "mirrored", "lock-refused", "settled", "drained", "fenced", "maintenance", "stopped",
    "copying", "up", "sick",
]  # fmt: skip


class DrillError(PreconditionError):
    """A drill that cannot be run: its file is wrong, or there is none of that name."""


# Fields are named as the keys of the file.


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultStep:
    """Do something to one or several hosts at the same instant; `start` makes this moment the zero of the timeline.

    `stall_ms_max`: how long the client may be stalled by it, by the arithmetic of what is configured.
    """

    fault: str
    on: tuple[DrillRole, ...]
    start: bool = False
    stall_ms_max: float | None = None
    detection: KernelDetection | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandStep:
    """Run a command of the cluster; `{volume}` and `{primary}`, `{backup}`, ... are filled in."""

    command: tuple[str, ...]
    on: DrillRole
    start: bool = False
    deadline_s: float = 60.0
    stall_ms_max: float | None = None
    repair: bool = False
    """The command withdraws an order, so it also runs after an earlier step has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectStep:
    """A condition that must come true within its deadline (`no-...`: must not come true during it)."""

    expect: ConditionName
    on: DrillRole = "primary"
    count: int = 20
    deadline_s: float = 30.0
    hold_s: float = 0.0
    """Once the condition is true, it must stay true for this long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StampStep:
    """Let a node write stamps to its disk from now on."""

    stamp: DrillRole


@dataclass(frozen=True, slots=True, kw_only=True)
class LateWriteStep:
    """Let a node keep writes on their way at every stage from now on; `depth`: of those, so many at its device."""

    late: DrillRole
    depth: int = 0
    """0: as many as scripts/late_writer.py says."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchStep:
    """Go on watching: what must not happen late gets the time to happen."""

    watch_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class FlapStep:
    """Cut a node's link and heal it, again and again: down and up for so long each, for about `for_s`."""

    flap: DrillRole
    down_s: float
    up_s: float
    for_s: float
    start: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReaderStep:
    """`pin`: the reader talks to the node that serves now and to no other; `free`: to whoever has the address."""

    reader: Literal["pin", "free"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RepeatStep:
    """Play some steps again and again."""

    repeat: int
    step: "tuple[DrillStep, ...]"


DrillStep = (
    FaultStep | CommandStep | ExpectStep | StampStep | LateWriteStep | WatchStep | FlapStep | ReaderStep | RepeatStep
)


_STEP_KINDS = {fields(kind)[0].name: kind for kind in get_args(DrillStep)}
"""Each kind of step has a key of its own: its first field."""


def _step(table: Any, _: Any) -> Any:
    kinds = [kind for key, kind in _STEP_KINDS.items() if isinstance(table, dict) and key in table]
    if not kinds:
        raise ValueError(f"needs one of the keys {', '.join(_STEP_KINDS)}")
    return converter().structure(table, kinds[0])


converter().register_structure_hook_func(lambda kind: kind == DrillStep, _step)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSettings:
    record_pause_ms: float = 10.0
    lock_pause_ms: float = 100.0
    stamp_pause_ms: float = 20.0
    names_pause_ms: float = 50.0
    """Of each of the three workers on names, after each operation."""
    warm_up_records: int = 50
    reader: bool = False
    """A third client reads all the time what the first one writes."""
    mixed: bool = False
    """The client also runs the mixed load (scripts/mixed.py)."""
    mixed_pause_ms: float = 50.0

    def slowed(self, factor: int) -> Self:
        """Returns this load with every pause multiplied."""
        pauses: dict[str, Any] = {name: ms * factor for name, ms in asdict(self).items() if name.endswith("_pause_ms")}
        return replace(self, **pauses)


LIGHT = LoadSettings(record_pause_ms=80, names_pause_ms=400, mixed_pause_ms=400, warm_up_records=20)
"""The load for stock hosts, which need the CPU to boot. The lock is contended at the full rate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Drill:
    name: str
    title: str
    about: str
    load: LoadSettings = field(default_factory=LoadSettings)
    prepare: tuple[FaultStep, ...] = ()
    """Done before anybody watches: what is no event of the drill but its setting."""
    step: tuple[DrillStep, ...]
    end: ExpectedOutcome
    topology: str = ""
    """The topology that it needs; "" = any with a target, nodes, a client and a volume."""
    release: Literal["this", "previous"] = "this"
    """The release that all nodes run when the drill begins."""
    duration_s: float | None = None
    """What `duration` stands for in its steps."""


def names(folder: Path = FOLDER) -> list[str]:
    """All drills that there are."""
    return sorted(path.stem for path in folder.glob("*.toml"))


def load_drill(name: str, folder: Path = FOLDER, duration_s: float | None = None) -> Drill:
    """Read and check one drill; DrillError says what is wrong and where.

    `duration_s` takes the place of the drill's own; a drill without one has no length to choose.
    """
    path = folder / f"{name}.toml"
    if not path.is_file():
        raise DrillError(f"there is no drill {name!r}; there are: {', '.join(names(folder))}")
    try:
        table = tables(decoded(path.read_bytes()))
    except BadText as error:
        raise DrillError(f"{path.name}: {error}") from error
    return parse(table, path.name, duration_s)


def parse(table: dict[str, Any], where: str, duration_s: float | None = None) -> Drill:
    """Turn the table of a TOML file into a Drill."""
    if duration_s is not None and "duration_s" not in table:
        raise DrillError(f"{where}: has no duration_s, so its length cannot be chosen")
    own = table.get("duration_s") if duration_s is None else duration_s
    try:
        drill = structure(Drill, _written_out(table, own))
    except DecodeError as error:
        raise DrillError(f"{where}: {error}") from error
    starts = sum(1 for step in flat(drill.step) if isinstance(step, (FaultStep, CommandStep, FlapStep)) and step.start)
    if starts != 1:
        raise DrillError(f"{where}: one step must have `start = true`, {starts} have it")
    for step in (*drill.prepare, *flat(drill.step)):
        if isinstance(step, FaultStep) and step.fault not in FAULTS:
            raise DrillError(f"{where}: there is no fault {step.fault!r}; `hwlab list` shows the faults")
    if f"{drill.name}.toml" != where:
        raise DrillError(f"{where}: name is {drill.name!r}; it must be the file's name")
    return drill


def _written_out(value: Any, duration_s: Any) -> Any:
    """The same without abbreviations: `duration` is a number, and a fault on one host is on a list of one."""
    if isinstance(value, list):
        return [_written_out(each, duration_s) for each in value]
    if value == "duration" and duration_s is None:
        raise DecodeError((), "`duration` is used, and no duration_s is given")
    if not isinstance(value, dict):
        return duration_s if value == "duration" else value
    full = {key: _written_out(each, duration_s) for key, each in value.items()}
    if "fault" in full and isinstance(full.get("on"), str):
        full["on"] = [full["on"]]
    return full


def is_repair(step: DrillStep) -> bool:
    """Whether the step undoes a fault or withdraws an order."""
    return (isinstance(step, FaultStep) and step.fault in REPAIRS) or (isinstance(step, CommandStep) and step.repair)


def flat(steps: tuple[DrillStep, ...]) -> Iterator[DrillStep]:
    """All steps, each once, with those that others repeat."""
    for step in steps:
        yield from flat(step.step) if isinstance(step, RepeatStep) else (step,)
