"""What the state machine knows about a volume, grouped by how long each fact lives. `machine.py` has the rules.

`Task` lives for one step, `PhaseState` for one phase, `Tenure` from taking a volume until leaving it, and the other
fields for as long as hactld knows the volume.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import Enum, IntEnum, auto
from typing import Any, Self

from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.events import RunStep, VolumeStep
from hactl.volume.state_machine.phases import (
    Adopting,
    Checked,
    Leaving,
    Listening,
    PhaseState,
    Standby,
    Stuck,
    Suspended,
    SuspendReason,
    Waiting,
)

HOLDING = frozenset(VolumePhase) - {VolumePhase.STANDBY, VolumePhase.LISTENING}
SERVED = frozenset({VolumePhase.RECLAIMING, VolumePhase.SERVING})
OPEN_PHASES = SERVED | {VolumePhase.OPENING}

Runs = tuple[RunStep, ...]


class Exposure(Enum):
    CLOSED = auto()
    """It was never opened, or node watch has confirmed CLOSE or SHUT."""
    EXPOSED = auto()
    """It may be open."""
    CLOSING = auto()
    """It may be open, and CLOSE is running."""


class Repair(IntEnum):
    """A repair includes the smaller ones."""

    NONE = 0
    RESET = 1
    REMOUNT = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """The step that is running."""

    run: RunStep
    asked_ms: int = 0
    active_ms: int = 0
    """When it began, last made progress, or learned that the volume was withdrawn."""
    work: int = 0
    stale: bool = False
    """The node lease was lost or the gate was closed meanwhile, so its result does not allow serving."""
    prompted: bool = False
    """It is a check that began after a notice."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tenure:
    began: OrderNumber = ORDER_NONE
    """The assignment with which it began. Only that one knows its `wait_until_ms`."""
    gate: Exposure = Exposure.CLOSED
    open_failures: int = 0
    """In a row, while the node lease was held."""
    writes_unchecked: bool = False
    """The disk was away, and no check for failed writes has begun since."""
    repair: Repair = Repair.NONE
    cut_off_ms: int | None = None
    """When clients last reached the running nfsd before a fault that node watch cannot see."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineState:
    name: str
    state: PhaseState = field(default_factory=Standby)
    task: Task | None = None
    tenure: Tenure = Tenure()

    # The leader's newest assignment, as in `Assigned`.
    order: OrderNumber = ORDER_NONE
    mine: bool = False
    stop: bool = False
    wait_until_ms: int = 0
    shuts_early: bool = True
    epoch_above: int = 0

    # This node.
    now_ms: int = 0
    lease: bool = False
    connected: bool = True
    """The client network is up."""
    patience_ms: int = 0
    disk_slack_ms: int = 0
    """It is added to the time that a check of the disk may take."""
    excused_ms: int = 0
    """So is this time, which hactld itself has lost since the disk was first asked without an answer."""
    fence_early_ms: int = 0
    """So long before the end of the old lease a primary that runs has shut its address (`Timing.fence_early_ms`)."""
    no_space: OrderNumber | None = None
    """The assignment under which the last attempt failed because the storage is out of space."""

    # Results for the leader.
    progress: int = 0
    """Changes with each step that is done for the first time, and while an old lease is waited for."""
    failed: OrderNumber = ORDER_NONE
    failure: str = ""

    @property
    def phase(self) -> VolumePhase:
        return self.state.name

    @property
    def running(self) -> VolumeStep | None:
        return self.task.run.step if self.task else None

    @property
    def lost(self) -> bool:
        return isinstance(self.state, Leaving | Stuck) and self.state.lost

    @property
    def stuck(self) -> bool:
        return isinstance(self.state, Stuck) or (isinstance(self.state, Leaving) and self.state.repeated)

    @property
    def paused(self) -> bool:
        return isinstance(self.state, Suspended) and self.state.reason is SuspendReason.PAUSED

    @property
    def doubt_ms(self) -> int | None:
        return self.state.doubt_ms if isinstance(self.state, Adopting | Suspended) else None

    @property
    def due_ms(self) -> int | None:
        """When time alone starts the next step."""
        match self.state:
            case Listening():
                return self.state.again_ms
            case Checked():
                return self.state.check_ms
            case Stuck():
                return self.state.retry_ms
            case Waiting() if self.now_ms < self.wait_until_ms:
                return self.wait_until_ms
            case _:
                return None

    @property
    def is_at_rest(self) -> bool:
        """Time alone changes nothing before `due_ms`."""
        steady = self.phase is (VolumePhase.SERVING if self.mine else VolumePhase.STANDBY)
        return steady and self.task is None and self.exposed == self.mine

    @property
    def exposed(self) -> bool:
        return self.tenure.gate is not Exposure.CLOSED

    @property
    def holding(self) -> bool:
        """This node may write or serve, so a planned move waits for it.

        A node whose handle is lost and whose address is shut holds nothing, even when its dead file system cannot be
        unmounted yet: it must not keep the volume from the next taker.
        """
        return self.phase in HOLDING and (self.exposed or not self.lost)

    @property
    def may_serve(self) -> bool:
        """The address may be open, or opens without a newer order."""
        return self.exposed or (self.mine and self.phase is not VolumePhase.STANDBY)

    @property
    def may_open(self) -> bool:
        """False once CLOSE has overtaken an OPEN that hung."""
        return self.tenure.gate is Exposure.EXPOSED

    @property
    def takes_requests(self) -> bool:
        return self.phase in SERVED or self.paused

    def enter(self, state: PhaseState) -> Self:
        return replace(self, state=state)

    def with_tenure(self, **changes: Any) -> Self:
        return replace(self, tenure=replace(self.tenure, **changes))

    def with_task(self, **changes: Any) -> Self:
        return replace(self, task=replace(self.task, **changes)) if self.task else self

    def start(self, state: PhaseState, step: VolumeStep, **options: bool) -> tuple[Self, Runs]:
        """Enters the phase and starts the step. `options` are fields of `RunStep`."""
        run, prompted = RunStep(step=step, **options), isinstance(self.state, Checked) and self.state.noticed
        task = Task(run=run, asked_ms=self.now_ms, active_ms=self.now_ms, prompted=prompted)
        return replace(self, state=state, task=task, excused_ms=0 if self.doubt_ms is None else self.excused_ms), (run,)
