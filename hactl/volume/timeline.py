"""Times what is done with a volume: for the history of takeovers, and for the log. No volume waits for it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from fencing.acquisition.timing import StepTime
from hactl.cluster.history.forecast import reclaimed
from hactl.cluster.history.store import Takeover
from hactl.cluster.messages import Assignment, ClientCounts
from hactl.protocol.history import TimedStep
from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.events import VolumeStep


@dataclass(frozen=True, slots=True, kw_only=True)
class HostClock:
    """Monotonic seconds decide; wall-clock milliseconds are only shown."""

    monotonic_s: Callable[[], float]
    unix_ms: Callable[[], float]
    pause_s: Callable[[float], None]
    """Blocks a worker thread for so many seconds."""

    def now_ms(self) -> int:
        return int(self.monotonic_s() * 1000)


@dataclass(slots=True)
class Timeline:
    node: str
    clock: HostClock
    assignment: Assignment | None = None
    """Of the takeover under way."""
    steps: list[TimedStep] = field(default_factory=list)
    """Since the last takeover began, in the order of their ends."""
    shut_ms: int = 0
    sealed: bool = False
    left: str = ""
    """As in `messages.VolumeReport`."""
    cut_off_ms: int | None = None
    """Since when the client network has not reached this node, by the monotonic clock."""
    _unserved_ms: int = 0
    """When clients lost the server before this node, by the same clock."""
    _nobody_back: bool = False
    _boot_unix_ms: float = 0.0
    """The wall clock's time at which the monotonic one was 0, as seen when the takeover began: should somebody set the
    wall clock meanwhile, every step keeps its duration and its place."""
    _waiting_s: float | None = None
    _opened_s: float | None = None
    _leaving_from: int = 0

    def begin(self, assignment: Assignment) -> None:
        """A takeover begins."""
        self.assignment, self._waiting_s, self._opened_s = assignment, None, None
        self._unserved_ms, self._nobody_back = self.clock.now_ms() - (assignment.outage_ms or 0), False
        self.steps.clear()
        self._boot_unix_ms = self.clock.unix_ms() - self.clock.monotonic_s() * 1000
        self.add("assigned", self.clock.monotonic_s())

    @contextmanager
    def time(self, name: str) -> Iterator[None]:
        start_s = self.clock.monotonic_s()
        yield
        self.add(name, start_s)

    def add(self, name: str, start_s: float, detail: str = "", end_s: float | None = None) -> None:
        """By the monotonic clock; `end_s`: None = now."""
        end_s = self.clock.monotonic_s() if end_s is None else end_s
        start_ms, end_ms = (round(self._boot_unix_ms + each_s * 1000, 1) for each_s in (start_s, end_s))
        self.steps.append(
            TimedStep(name=str(name), node=self.node, start_unix_ms=start_ms, end_unix_ms=end_ms, detail=detail)
        )

    def add_acquisition(self, timings: Sequence[StepTime]) -> None:
        """The fence, then the labels. The commands to all disks are counted."""
        for name, part in (
            ("fence", [each for each in timings if not each.step.startswith("label")]),
            ("label", [each for each in timings if each.step == "label write"]),
        ):
            if part:
                luns = sorted({each.lun for each in part})
                counts = Counter(each.step for each in part)
                commands = ", ".join(step if count == 1 else f"{count} x {step}" for step, count in counts.items())
                detail = f"{luns[0] if len(luns) == 1 else f'{len(luns)} disks'}: {commands}"
                self.add(name, min(each.start for each in part), detail, max(each.end for each in part))

    def enter(self, before: VolumePhase, after: VolumePhase, clients: ClientCounts | None) -> None:
        """Times what is no step: how long a taker that is ready waits for the old lease, and then for `clients`."""
        if after is VolumePhase.LEAVING and before not in (VolumePhase.LEAVING, VolumePhase.STUCK):
            self._leaving_from = len(self.steps)
        if before is VolumePhase.LEAVING and after is VolumePhase.STANDBY:
            self.note_leaving()
        if self.assignment is None:
            if after is VolumePhase.ACQUIRING:  # A node can take a volume again and again under one assignment.
                self.steps.clear()
            return
        now_s = self.clock.monotonic_s()
        if after is VolumePhase.WAITING and self._waiting_s is None:
            self._waiting_s = now_s
        if after is VolumePhase.VERIFYING and self._waiting_s is not None:
            self.add("old-lease", self._waiting_s)
        if after is VolumePhase.RECLAIMING and before is VolumePhase.OPENING:
            self._opened_s = now_s
        if after is VolumePhase.SERVING and self._opened_s is not None:
            self.add("reclaim", self._opened_s, reclaimed(clients) if clients else "")
            self._nobody_back = clients is not None and bool(clients.awaited) and not clients.back

    def note_leaving(self) -> None:
        """Sums up the steps of leaving so far, for the report on which the next node is chosen."""
        steps = self.steps[self._leaving_from :]
        shut = [step for step in steps if step.name in ("requests", "shut")]
        self.shut_ms = round(steps[-1].end_unix_ms - shut[0].start_unix_ms) if shut else 0
        if self.cut_off_ms is not None:
            # If the network failed before the address was opened, clients have waited since the previous server.
            reached = self._opened_s is None or self.cut_off_ms > self._opened_s * 1000
            since_ms = max(self.cut_off_ms, self._unserved_ms) if reached else self._unserved_ms
            self.shut_ms = max(self.shut_ms, self.clock.now_ms() - since_ms)
        self.sealed = any(step.name == VolumeStep.SEAL for step in steps)
        self.left = ", ".join(
            f"{step.name} {step.end_unix_ms - step.start_unix_ms:.0f} ms" + (f" ({step.detail})" if step.detail else "")
            for step in steps
        )

    def finish(self, volume: str, *, key: int, epoch: int, verdict: str, cause: str) -> Takeover:
        """The takeover has ended, well or not."""
        assignment, self.assignment = self.assignment, None
        assert assignment is not None
        own_steps = sorted(self.steps, key=lambda step: step.start_unix_ms)
        (begun_ms,) = (step.start_unix_ms for step in own_steps if step.name == "assigned")
        stall_ms = None
        # If none of the awaited clients came back, nothing shows that the open address ended their wait.
        if verdict == VolumePhase.SERVING and assignment.outage_ms is not None and not self._nobody_back:
            # What the leader knows of the time before it decided, and what this node took: each by one clock.
            opened_ms = next(step.end_unix_ms for step in own_steps if step.name == "address")
            stall_ms = assignment.outage_ms + round(opened_ms - begun_ms)
        return Takeover(
            volume=volume,
            source=assignment.source,
            target=self.node,
            epoch=epoch,
            key=key,
            cause=cause,
            verdict=verdict,
            leader=assignment.leader,
            fenced=assignment.fenced,
            unix_ms=round(begun_ms) - (assignment.outage_ms or 0),
            stall_ms=stall_ms,
            no_client_returned=self._nobody_back,
            after_fault=assignment.after_fault,
            steps=(*_leader_steps(assignment), *own_steps),
        )


def _leader_steps(assignment: Assignment) -> Iterator[TimedStep]:
    """How it came to the assignment, by the leader's clock."""
    decided_ms = assignment.decided_unix_ms
    overdue_ms = assignment.overdue_unix_ms or decided_ms
    steps = [
        ("detect", assignment.heard_unix_ms, overdue_ms, ""),
        ("leave", assignment.left_unix_ms, decided_ms, assignment.left),
        ("decide", overdue_ms, decided_ms, ""),
    ]
    for name, start_ms, end_ms, detail in steps if decided_ms else ():
        if start_ms:
            yield TimedStep(
                name=name, node=assignment.leader, start_unix_ms=start_ms, end_unix_ms=end_ms, detail=detail
            )
