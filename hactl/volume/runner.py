"""One volume as hactld runs it: feeds events to the state machine, and starts the steps that it asks for.

The machine relies on it that each step is started and ends with an answer, whatever fails around it. So steps are
started before anybody learns of the new state, and an observer (log, history, reports) that raises loses its own
message and nothing else.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from hactl.background import Background
from hactl.cluster.history.store import Takeover
from hactl.cluster.messages import Assignment, OrderNumber
from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.backoff import Backoff
from hactl.volume.state_machine.events import (
    Assigned,
    RunStep,
    StepDone,
    StepFailed,
    TimePassed,
    VolumeEvent,
    VolumeStep,
)
from hactl.volume.state_machine.machine import DOUBT_MS, SPACE_RETRY_MS, Volume, check
from hactl.volume.state_machine.phases import Leaving
from hactl.volume.state_machine.verdict import REPORT_MS
from hactl.volume.steps.executor import Executor
from hactl.volume.steps.turns import Turns
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

PRIORITIES = {VolumePhase.SERVING: NOTICE, VolumePhase.SUSPENDED: logging.ERROR, VolumePhase.STUCK: logging.ERROR}
"""Of the line that says that a volume entered that phase."""
VOLUME_STEPS = frozenset({VolumeStep.MOUNT, VolumeStep.TRACK, VolumeStep.EXPORT, VolumeStep.RESET, VolumeStep.OPEN})
"""A failure of these steps is likely to recur, so it counts for the back-off."""
PUNCTUAL_MS = 750
"""While a volume is not at rest, a longer time between two of its events means that hactld did not run."""
FIRST_STEPS = frozenset({VolumeStep.ACQUIRE, VolumeStep.RESTART})
"""These wait for a turn, which lasts while further steps follow and the volume takes no requests."""


@dataclass(slots=True)
class VolumeRuntime:
    """All methods run on the event loop."""

    machine: Volume
    executor: Executor
    background: Background
    changed: Callable[[], None]
    """Called after every transition, before the steps that it started begin."""
    finished: Callable[[Takeover], None]
    handle: Callable[[], tuple[int, int]]
    """This node's key and epoch."""
    forbid: Callable[[str, VolumeStep], Awaitable[str]]
    """Called just before each step: why it must not be done now, "" = it may."""
    turns: Turns = field(default_factory=lambda: Turns(1))
    backoff: Backoff = field(default_factory=Backoff)
    handover_cause: str | None = None
    """Set while the service on this node is so faulty that it asks for a handover, which counts as a failure."""
    _delayed_ms: int | None = None
    """When the volume left the phase `serving`, here or on its old primary. It is only reported."""
    resumed_ms: int | None = None
    """When the last overdue interruption or long fault ended."""
    _timer: asyncio.TimerHandle | None = None
    _followed: tuple[Assignment | None, bool] = (None, False)
    queued: bool = False
    """A step waits for its turn."""
    _unrecorded: bool = False
    """The order to leave the volume could not be recorded."""

    @property
    def name(self) -> str:
        return self.machine.name

    @property
    def may_serve(self) -> bool:
        """As the machine's, also after a restart of hactld."""
        return self.machine.may_serve or (self.machine.holding and self._unrecorded)

    @property
    def overdue(self) -> bool:
        """This node is responsible for the volume, and has kept clients waiting for longer than a usual failover."""
        return self._delayed_ms is not None and self.now_ms() - self._delayed_ms >= REPORT_MS

    @property
    def just_resumed(self) -> bool:
        """A long interruption has ended too recently for a new fault to be noticed. Clients might see both as one."""
        return self.resumed_ms is not None and self.now_ms() - self.resumed_ms < DOUBT_MS

    def progress(self) -> int:
        """For the leader (`messages.VolumeReport`)."""
        if self.queued:
            return self.machine.progress + self.turns.given
        return self.machine.progress + (0 if self.machine.stuck else self.executor.progress(self.machine.running))

    def now_ms(self) -> int:
        return self.executor.timeline.clock.now_ms()

    def feed(self, event: VolumeEvent) -> None:
        before, now_ms = self.machine, self.now_ms()
        self.machine, runs = before.at(now_ms, own_delay_ms=self._own_delay_ms(now_ms)).step(event)
        for run in runs:
            self.launch(run)
        if self.machine.running is None or self.machine.takes_requests:
            self.turns.end(self.executor)
        self._set_timer()
        self._note_failures(before, event)
        self._tell_observers(before, event)

    def _own_delay_ms(self, now_ms: int) -> int:
        """Returns for how long since the last event the beat was missing, or a check was not at the disk."""
        passed_ms = now_ms - self.machine.now_ms
        queued_ms = min(passed_ms, self.executor.disk_free_ms()) if self.machine.doubt_ms is None else 0
        return max(passed_ms - PUNCTUAL_MS, queued_ms)

    def _note_failures(self, before: Volume, event: VolumeEvent) -> None:
        after = self.machine
        if after.doubt_ms is not None:  # Clients have been waiting since the disk was asked.
            self._delayed_ms = min(self._delayed_ms or after.doubt_ms, after.doubt_ms)
        if after.phase is before.phase:
            return
        if after.phase in (VolumePhase.SERVING, VolumePhase.STANDBY):
            if self.overdue and after.phase is VolumePhase.SERVING:
                self.resumed_ms = self.now_ms()
            self._delayed_ms = None
        elif self._delayed_ms is None:
            self._delayed_ms = self.now_ms()
        if after.phase is VolumePhase.LEAVING and before.phase is not VolumePhase.STUCK and not after.stop:
            recurs = isinstance(event, StepFailed) and (event.damaged or (event.silent and event.step in VOLUME_STEPS))
            if cause := after.failure if recurs else self.handover_cause:
                self.backoff = self.backoff.failed(cause, self.now_ms())

    def beat(self) -> None:
        """Must be called at least twice a second."""
        if self.machine.takes_requests or self.executor.departure.idle_wait.awaited:
            self._observe(self.executor.note_admitting)
        if not self.machine.is_at_rest:
            self.tick()

    def tick(self) -> None:
        if self.executor.departure.idle_wait.awaited:  # No client has been kept waiting yet.
            self._delayed_ms = self.now_ms()
        leaving = self.machine.running is VolumeStep.SHUT
        self.feed(TimePassed(now_ms=self.now_ms(), work=self.executor.progress(VolumeStep.SHUT) if leaving else 0))

    def assigned(self, assignment: Assignment, mine: bool, *, quick_source: bool = False) -> None:
        """The leader's assignment, new or repeated. `quick_source`: the old primary was last heard in quick mode."""
        now_ms, holding = self.now_ms(), self.machine.holding
        if assignment.order > self.machine.order and mine and not holding:
            self.executor.timeline.begin(assignment)
            # An outage of unknown length may have been long.
            outage_ms = assignment.whole_outage_ms
            self._delayed_ms = now_ms - (REPORT_MS if outage_ms is None else outage_ms)
        if assignment.stop:  # The administrator has the chance to remove the cause, so the next start does not wait.
            self.backoff = Backoff()
        if assignment.order > self.machine.order and not mine and holding:
            self._record_withdrawal(assignment.order)
        if assignment.order > self.machine.order:
            # Without the record, a restarted hactld would keep serving clients whose renewals were withheld.
            urgent = self._unrecorded or self.handover_cause
            self.executor.departure.idle_wait.wanted = assignment.unhurried and not urgent
        elif self.machine.is_at_rest and (assignment, mine, mine) == (*self._followed, self.machine.mine):
            return
        self._followed = assignment, mine
        self.tick()
        self.feed(
            Assigned(
                order=assignment.order,
                mine=mine,
                stop=assignment.stop,
                wait_until_ms=now_ms + assignment.wait_ms,
                shuts_early=not quick_source,
                epoch_above=assignment.epoch_above,
            )
        )

    def release(self) -> None:
        """Leaves the volume without an order of the leader, because a host that it needs is shutting down."""
        self.executor.departure.idle_wait.wanted = False
        if self.machine.mine:
            _log.log(NOTICE, "volume=%s is released, because a host that it needs is shutting down", self.name)
            if self.machine.holding:
                self._record_withdrawal(self.machine.order)
            self.feed(Assigned(order=self.machine.order, mine=False))

    def _record_withdrawal(self, order: OrderNumber) -> None:
        """BEFORE the order is reported as followed: a restarted hactld must not go on where this one had to stop. If it
        cannot be recorded the volume is left all the same, and no other node gets it before that is done."""
        try:
            self.executor.disk.records.withdraw(self.name, order)
            self._unrecorded = False
        except OSError as failed:
            self._unrecorded = True
            _log.info("volume=%s the order to release it cannot be recorded: %s", self.name, failed)

    def wake(self) -> None:
        """Node watch opened the address again by itself: neighbours and clients must learn of it."""
        self.background.start(self._wake())

    async def _wake(self) -> None:
        try:
            await self.executor.on_service(lambda service: service.wake_clients())
        except Exception as failed:
            _log.info("volume=%s the floating IP is up, but clients were not notified: %s", self.name, failed)

    def launch(self, run: RunStep) -> None:
        self.background.start(self._run(run))

    async def _run(self, run: RunStep) -> None:
        if run.delayed:
            await asyncio.sleep(SPACE_RETRY_MS / 1000)
        if run.step in FIRST_STEPS:
            self.queued = True
            await self.turns.take(self.executor)
            self.queued = False
        try:
            why = await self.forbid(self.name, run.step)
        except Exception as failed:
            why = f"cannot check whether this step is allowed: {type(failed).__name__}: {failed}"
        answer: VolumeEvent
        if why:
            answer = StepFailed(step=run.step, text=why)
        elif run.step is VolumeStep.SEAL and self._unrecorded:  # A restarted hactld could mount the volume again.
            answer = StepDone(step=run.step, settled=False)
        else:
            answer = await self.executor.run(run)
        self.feed(answer)
        if run.step is VolumeStep.OPEN:
            self.beat()
        if run.step is VolumeStep.WATCH_GRACE:
            self._observe(self.changed)  # how many clients are back is reported

    def _set_timer(self) -> None:
        """For the next check, or the end of a wait."""
        machine = self.machine
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if machine.running is None and (due_ms := machine.due_ms) is not None:
            self._timer = asyncio.get_running_loop().call_later(max((due_ms - self.now_ms()) / 1000, 0.01), self.tick)

    def _tell_observers(self, before: Volume, event: VolumeEvent) -> None:
        after = self.machine
        broken = check(after)
        if broken:
            self._observe(lambda: _log.critical("volume=%s INVARIANT BROKEN: %s", self.name, "; ".join(broken)))
        if before.holding and not after.holding and after.phase is VolumePhase.LEAVING:
            self._observe(self.executor.timeline.note_leaving)
            self._observe(self.changed)
        if before.may_serve and not after.may_serve:
            self._observe(self.changed)
        if (after.phase, after.failure, after.order) == (before.phase, before.failure, before.order):
            return
        if after.phase is not before.phase:
            self._observe(lambda: self.executor.timeline.enter(before.phase, after.phase, self.executor.clients))
        self._observe(lambda: self._log_transition(before, after, event))
        self._observe(lambda: self._finish_takeover(after))
        self._observe(self.changed)

    def _observe(self, observer: Callable[[], None]) -> None:
        try:
            observer()
        except Exception as failed:
            _log.info("volume=%s not recorded (the volume itself is not affected): %s", self.name, failed)

    def _log_transition(self, before: Volume, after: Volume, event: VolumeEvent) -> None:
        if before.phase is VolumePhase.LEAVING and after.phase is VolumePhase.STANDBY:
            _log.info("volume=%s left: %s", self.name, self.executor.timeline.left)
        key, epoch = self.handle()
        step = getattr(event, "step", None)
        cause = type(event).__name__ + (f"({step})" if step else "")
        if after.failure != before.failure:
            cause = after.failure
        level = PRIORITIES.get(after.phase, logging.INFO)
        line = "volume=%s epoch=%s key=0x%016x %s->%s cause=%r"
        _log.log(level, line, self.name, epoch, key, before.phase, after.phase, cause, extra={"event": after.phase})

    def _finish_takeover(self, after: Volume) -> None:
        timeline = self.executor.timeline
        if timeline.assignment is None:
            return
        if after.phase is VolumePhase.SERVING:
            verdict, cause = str(VolumePhase.SERVING), timeline.assignment.cause
        elif isinstance(after.state, Leaving):
            verdict, cause = "failed", after.failure or str(after.state.reason)
        elif after.failed == timeline.assignment.order:
            verdict, cause = "failed", after.failure
        else:
            return
        key, epoch = self.handle()
        self.finished(timeline.finish(self.name, key=key, epoch=epoch, verdict=verdict, cause=cause))
