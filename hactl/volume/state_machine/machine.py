"""The state machine of one volume on one node: take it, serve it, release it. Pure.

Theory. The right to *write* is the handle on the disk, the right to *serve* is the lease. The leader's assignment is
neither: it only names the node that is to try. Rules (`check` has some of them as code):

  1. The file system is mounted only after a handle was acquired and read back in this boot (`ACQUIRE`, or `VERIFY` of
     the recorded one after a restart of the daemon).
  2. The address is opened only when this node has its lease, the old primary's lease is over (`wait_until_ms`), and the
     handle was verified *after* both became true.
  3. A lost lease suspends at once; only a new verification of the handle resumes. If clients were cut off for so long
     that their NFS leases may have run out, nfsd is restarted: in a new grace period they reclaim what they held, where
     otherwise another client could take their locks. Node watch measures that time and keeps such a gate closed
     (`GateExpired`, or an OPEN that is not settled). The machine adds only what node watch cannot see (rule 10).
  4. After a lost handle, or when the volume is assigned to another node, this one leaves it: address first, then
     export, tracking, file system. Nothing is taken again before all of that is done. A node that may still serve first
     answers the requests that it has, and takes no more (`fs/nfs/load/requests.py`). The next node need not wait for
     the unmount of a sealed file system, which only frees memory.
  5. While an old primary's lease may still run, the disk is fenced only once nobody answers under the volume's address
     (`LISTENING`). The kernel of a hung primary goes on serving until its address expires: fenced before that, it would
     answer its clients with I/O errors. Where the network between the nodes is split, the question does not arrive: so
     the disk is never fenced earlier than `fence_early_ms` before that lease ends, when a primary that runs has shut
     its address by itself (R9 of nodewatch/lease/own.py). This is for the clients' sake only; safety does not rest on
     it.
  6. While a disk does not answer, the handle is in doubt: the address is shut (`CLOSE`) until it is verified again. A
     doubt that lasts is reported as a failure, so that another node takes the volume. This also holds after a restart
     of the daemon, whose first check may be the one that is not answered. A time in which hactld itself did not run, or
     left the question or its answer in a queue, does not count against the disk (`at`).
  7. A file system that shut itself down after an error is left, and reported as a failure: its next mount replays the
     journal.
  8. One step runs at a time. Each may be run again: after a crash the same sequence starts from its beginning, and
     finds done what is done.
  9. A step may hang for ever: a blocked call cannot be cancelled. Then the leader gives the volume to another node
     (`cluster/placement/`), once this one reports that it cannot open the address any more (`may_serve`). What the step
     still does when it ends is undone by rule 4; what it still writes, the disk refuses. So the gate of a volume that
     was withdrawn is closed beside the running step (`CLOSE`): at once, or, if clients are still being answered, after
     `STALL_MS` without progress.
 10. A broken service (`verdict.py`) is repaired behind a closed gate, and opened again under rules 2 and 3. It
     stays closed while the client network is down: clients cannot renew their NFS leases then, so rule 3 must apply,
     counted from `Tenure.cut_off_ms`. To repair a lost mount, the node leaves the volume and takes it again.
 11. Rule 6 blocks the address only to spare clients I/O errors. As long as the kernel lets I/O wait for the disk, there
     are none, so the volume is only `paused`: its clients stay connected, renew their NFS leases and keep their state.
     The doubt is reported all the same. Another node can take over only after this node's lease has ended.
 12. Storage that is out of space would fail on any node, so that is not reported as a failure. The node leaves the
     volume, keeps the assignment, and takes the volume again after `SPACE_RETRY_MS`, until that succeeds.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import assert_never

from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.events import (
    Assigned,
    CheckMoved,
    GateExpired,
    LeaseChanged,
    NetworkChanged,
    NoticeReceived,
    PatienceChanged,
    RepairWanted,
    RunStep,
    StepDone,
    StepFailed,
    TimePassed,
    VolumeEvent,
    VolumeStep,
)
from hactl.volume.state_machine.leaving import continue_leaving, leave, retry_leaving
from hactl.volume.state_machine.phases import (
    Acquiring,
    Adopting,
    Checked,
    Exporting,
    InGrace,
    LeaveReason,
    Leaving,
    Listening,
    Mounting,
    Opening,
    PhaseState,
    Repairing,
    Serving,
    Standby,
    Stuck,
    Suspended,
    SuspendReason,
    Verifying,
    Waiting,
)
from hactl.volume.state_machine.state import OPEN_PHASES, SERVED, Exposure, MachineState, Repair, Runs, Task, Tenure
from nodewatch.config.timing import FIRST_OPEN_MS, REGRACE_MS

VERIFY_EVERY_MS = 1000
GRACE_POLL_MS = 200
OPEN_TRIES = 3
LISTEN_EVERY_MS = 50
LISTEN_MS = 80
"""How long one round of listening takes when nobody answers (fs/address/_floating_ip.py)."""
DOUBT_MS = 3000
GIVE_UP_MS = 4000
REPRIEVE_MS = 1500
"""After a delay of hactld itself, the disk gets at most this much time back. Its I/O may be about to fail."""
STALL_MS = 2500
"""Longer than the wait for running requests, and short enough to report the closed gate within the leader's
`PROGRESS_MS`."""
SPACE_RETRY_MS = 2000
"""Each attempt counts as progress, and must do so within the leader's `PROGRESS_MS`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume(MachineState):
    """Start with `Volume(name=...)` or `adopting`."""

    def at(self, now_ms: int, *, own_delay_ms: int) -> Volume:
        """Advances the clock. `own_delay_ms` is the part of that time which says nothing about the disk."""
        asked_ms = self.task.asked_ms if self.doubt_ms is None and self.task else self.doubt_ms
        if asked_ms is None or own_delay_ms <= 0:
            return replace(self, now_ms=now_ms)
        excess_ms = now_ms - asked_ms - self._limit_ms(DOUBT_MS) + REPRIEVE_MS
        return replace(self, now_ms=now_ms, excused_ms=self.excused_ms + max(0, min(own_delay_ms, excess_ms)))

    def _limit_ms(self, usual_ms: int) -> int:
        return usual_ms + self.disk_slack_ms + self.excused_ms

    def step(self, event: VolumeEvent) -> tuple[Volume, Runs]:
        """The new state, and what to run. An event that comes too late changes nothing."""
        if isinstance(event, StepDone | StepFailed) and event.step is VolumeStep.CLOSE:
            gate = Exposure.CLOSED if isinstance(event, StepDone) else Exposure.EXPOSED  # The next event tries again.
            return (self.with_tenure(gate=gate) if self.tenure.gate is Exposure.CLOSING else self), ()
        after, runs = self._take(event)
        if after.paused and not after._may_pause(after.doubt_ms):
            after = after._without_pause()
        if after.tenure.gate is Exposure.EXPOSED and after._must_close():
            return after._closing(), (*runs, RunStep(step=VolumeStep.CLOSE))
        return after, runs

    def _take(self, event: VolumeEvent) -> tuple[Volume, Runs]:
        match event:
            case PatienceChanged():
                return replace(self, patience_ms=event.patience_ms), ()
            case TimePassed():
                return self._at(event)._watch_the_disk()
            case LeaseChanged(held=True):
                leased = replace(self, lease=True)
                return (leased._check_now() if isinstance(self.state, Suspended) else leased)._proceed()
            case LeaseChanged():
                changed = replace(self, lease=False).with_task(stale=True).with_tenure(open_failures=0)
                if self.phase in SERVED:  # A check may be running, and may take long.
                    return changed._suspended(SuspendReason.LEASE_LOST), ()
                return changed._proceed()
            case GateExpired(disk_silent=True) if self.holding:
                return self.with_tenure(writes_unchecked=True)._take(GateExpired())
            case GateExpired() if self.phase in SERVED:
                return self._suspended(SuspendReason.GATE_CLOSED)._proceed()
            case GateExpired():  # In the other phases, the next OPEN finds it.
                return (self._without_pause() if self.paused else self), ()
            case Assigned():
                return self._assigned(event)._proceed()
            case NoticeReceived():
                return replace(self, now_ms=event.now_ms)._check_now(noticed=True)._proceed()
            case CheckMoved():
                if not isinstance(self.state, Serving) or self.state.noticed:
                    return self, ()
                return self.enter(Serving(check_ms=self.now_ms + event.delay_ms))._proceed()
            case RepairWanted():
                return self._broken(Repair.REMOUNT if event.remount else Repair.RESET, event.served_ms)._proceed()
            case NetworkChanged():
                changed = replace(self, connected=event.connected)
                return (changed if event.connected else changed._broken(Repair.RESET, event.served_ms))._proceed()
            case StepDone() | StepFailed():
                if self.task is None or event.step is not self.running:
                    return self, ()  # It was asked for by an earlier life.
                idle = replace(self, task=None)
                return idle._done(self.task, event) if isinstance(event, StepDone) else idle._failed(self.task, event)
            case _ as unreachable:
                assert_never(unreachable)

    # -- facts -----------------------------------------------------------------------------------------------------

    def _at(self, event: TimePassed) -> Volume:
        """Waiting for the end of the old lease counts as progress."""
        now = replace(self, now_ms=event.now_ms)
        if self.task is not None:
            return now.with_task(work=event.work, active_ms=event.now_ms) if event.work != self.task.work else now
        waits = isinstance(self.state, Listening | Waiting) and event.now_ms < self.wait_until_ms
        return replace(now, progress=self.progress + 1) if waits else now

    def _assigned(self, event: Assigned) -> Volume:
        if event.order < self.order:
            return self  # of an older leader
        wait = event.wait_until_ms
        if event.mine and self.mine and not isinstance(self.state, Standby):
            # Repeated: each time is safe, so the earliest counts. Another assignment ("you have it already") does not
            # know what this take waits for.
            wait = min(wait, self.wait_until_ms) if event.order == self.tenure.began else self.wait_until_ms
        return replace(
            self.with_task(active_ms=self.now_ms) if self.mine and not event.mine else self,
            order=event.order,
            mine=event.mine,
            stop=event.stop and not event.mine,
            wait_until_ms=wait,
            shuts_early=event.shuts_early,
            epoch_above=max(event.epoch_above, self.epoch_above),
        )

    def _broken(self, repair: Repair, served_ms: int) -> Volume:
        if not (self.exposed or isinstance(self.state, Suspended)):
            return self
        earlier_ms = self.tenure.cut_off_ms
        cut_off_ms = served_ms if earlier_ms is None else min(served_ms, earlier_ms)
        return self.with_tenure(repair=max(repair, self.tenure.repair), cut_off_ms=cut_off_ms)

    def _check_now(self, *, noticed: bool = False) -> Volume:
        if not isinstance(state := self.state, Checked):
            return self
        return self.enter(replace(state, check_ms=self.now_ms, noticed=noticed or state.noticed))

    def _suspended(self, reason: SuspendReason, *, check_in_ms: int = 0) -> Volume:
        return self.enter(Suspended(reason=reason, check_ms=self.now_ms + check_in_ms))

    # -- the gate and the silent disk (rules 6, 9 and 11) ----------------------------------------------------------

    def _must_close(self) -> bool:
        if self.doubt_ms is not None and not self.paused:
            return True
        if self.mine:
            return False
        if self.task is None:
            return True
        answers_clients = self.phase in OPEN_PHASES or self.task.run == RunStep(step=VolumeStep.SHUT)
        return not answers_clients or self.now_ms - self.task.active_ms >= STALL_MS

    def _closing(self) -> Volume:
        closing = self.with_tenure(gate=Exposure.CLOSING)
        if self.phase in SERVED:
            return closing._suspended(SuspendReason.GATE_CLOSED)
        return closing.with_task(stale=True) if isinstance(self.state, Opening) else closing

    def _watch_the_disk(self) -> tuple[Volume, Runs]:
        """Has a check of the handle gone unanswered for too long?"""
        if self.task is None or not isinstance(self.state, Checked | Adopting):
            return self._proceed()
        if self.doubt_ms is None and self.now_ms - self.task.asked_ms >= self._limit_ms(DOUBT_MS):
            return replace(self, failure="the disk does not answer")._doubt(self.task, unreachable=True), ()
        return self._give_up_late(), ()

    def _may_pause(self, doubt_ms: int | None) -> bool:
        in_time = doubt_ms is not None and self.now_ms - doubt_ms < self.patience_ms
        return in_time and self.lease and self.mine and not self.tenure.repair

    def _doubt(self, task: Task, *, unreachable: bool) -> Volume:
        since_ms = task.asked_ms if self.doubt_ms is None else self.doubt_ms
        paused = unreachable and (self.paused or isinstance(self.state, Serving)) and self._may_pause(since_ms)
        reason = SuspendReason.PAUSED if paused else SuspendReason.DISK_SILENT
        state: PhaseState
        match self.state:
            case Adopting():
                state = Adopting(doubt_ms=since_ms)
            case Suspended():
                state = replace(self.state, reason=reason, doubt_ms=since_ms)
            case _:
                state = Suspended(reason=reason, doubt_ms=since_ms, check_ms=self.now_ms + VERIFY_EVERY_MS)
        return self.enter(state).with_tenure(writes_unchecked=not paused)._give_up_late()

    def _without_pause(self) -> Volume:
        """Requests have been waiting behind the open gate, which node watch cannot see, so the pause counts too."""
        assert isinstance(self.state, Suspended) and self.state.doubt_ms is not None
        ended = self.enter(replace(self.state, reason=SuspendReason.DISK_SILENT))
        return ended.with_tenure(writes_unchecked=True)._broken(Repair.NONE, self.state.doubt_ms)

    def _give_up_late(self) -> Volume:
        """After a doubt that lasts: let the leader know that this node cannot serve."""
        late = self.doubt_ms is not None and self.now_ms - self.doubt_ms >= self._limit_ms(GIVE_UP_MS)
        return replace(self, failed=self.order) if late else self

    def _without_doubt(self) -> Volume:
        """The disk has confirmed the handle."""
        if self.doubt_ms is None:
            return self
        state: PhaseState = Adopting()
        if isinstance(self.state, Suspended):
            check_ms = self.state.check_ms
            closed = Suspended(reason=SuspendReason.GATE_CLOSED, check_ms=check_ms)
            state = Serving(check_ms=check_ms) if self.paused else closed
        return replace(self, state=state, failure="", failed=ORDER_NONE)

    # -- starting steps --------------------------------------------------------------------------------------------

    def _proceed(self) -> tuple[Volume, Runs]:
        """What can start now, with no step running."""
        if self.task is not None:
            return self, ()
        match state := self.state:
            case Standby() if self.mine and self.failed != self.order:
                return replace(self, failure="", tenure=Tenure(began=self.order))._begin()
            case Standby() | Leaving():
                return self, ()
            case Listening() if not self.mine:
                return self.enter(Standby()), ()
            case Listening():
                return self._begin() if self.now_ms >= min(state.again_ms, self.wait_until_ms) else (self, ())
            case Stuck():
                due = self.now_ms >= state.retry_ms
                return leave(self, state.reason, lost=state.lost) if due else (self, ())
            case _ if not self.mine:
                return leave(self, LeaveReason.STOPPED if self.stop else LeaveReason.WITHDRAWN)
            case Waiting() | InGrace() | Serving() if self.tenure.repair:
                return self._repair()
            case Waiting() if self.lease and self.connected and self.now_ms >= self.wait_until_ms:
                return self._verify(Verifying())
            case InGrace() | Serving() if not self.lease:
                return self._suspended(SuspendReason.LEASE_LOST), ()
            case InGrace() if self.now_ms >= state.check_ms:
                return self.start(InGrace(check_ms=self.now_ms + GRACE_POLL_MS), VolumeStep.WATCH_GRACE)
            case Serving() | Suspended() if self.now_ms >= state.check_ms:
                return self._verify(replace(state, check_ms=self.now_ms + VERIFY_EVERY_MS, noticed=False))
            case _:
                return self, ()

    def _begin(self) -> tuple[Volume, Runs]:
        if self.now_ms < self.wait_until_ms:
            return self.start(Listening(), VolumeStep.LISTEN)
        return replace(self, no_space=None).start(Acquiring(), VolumeStep.ACQUIRE, delayed=self.no_space == self.order)

    def _verify(self, state: PhaseState) -> tuple[Volume, Runs]:
        unchecked = self.tenure.writes_unchecked
        return self.with_tenure(writes_unchecked=False).start(state, VolumeStep.VERIFY, check_writes=unchecked)

    def _repair(self) -> tuple[Volume, Runs]:
        if self.tenure.repair is Repair.REMOUNT:  # The assignment stays, so the volume is taken again afterwards.
            return leave(self, LeaveReason.REMOUNT)
        return self.with_tenure(repair=Repair.NONE).start(Repairing(), VolumeStep.RESET)

    def _open(self) -> tuple[Volume, Runs]:
        cut_off_ms = self.tenure.cut_off_ms
        if cut_off_ms is not None and self.now_ms - cut_off_ms >= REGRACE_MS:
            return self.start(Exporting(), VolumeStep.RESTART)
        return self.with_tenure(gate=Exposure.EXPOSED).start(Opening(), VolumeStep.OPEN)

    # -- finished steps --------------------------------------------------------------------------------------------

    def _done(self, task: Task, event: StepDone) -> tuple[Volume, Runs]:
        routine = self.stuck or (self.mine and isinstance(self.state, Checked))
        after = self if routine else replace(self, progress=self.progress + 1)
        if isinstance(self.state, Leaving):
            after, runs = continue_leaving(after, self.state, event)
            return (after, runs) if runs else after._proceed()
        after = after._without_doubt()
        return after._next_step(task, event) if self.mine else after._proceed()

    def _next_step(self, task: Task, event: StepDone) -> tuple[Volume, Runs]:
        verified = self.lease and self.connected and not task.stale
        match state := self.state:
            case Listening():
                return self._listened(silent=event.settled)
            case Adopting() | Acquiring():
                return self.start(Mounting(), VolumeStep.MOUNT)
            case Exporting() if event.step is VolumeStep.TRACK:
                return self.start(state, VolumeStep.EXPORT)
            case Exporting() | Repairing() if event.step is VolumeStep.RESTART or not event.settled:
                return self.with_tenure(cut_off_ms=None).start(Exporting(), VolumeStep.TRACK)  # nfsd is stopped.
            case Mounting():
                return self.start(Exporting(), VolumeStep.TRACK)
            case Verifying() if verified:
                return self._open()
            case Exporting() | Repairing() | Verifying():
                return self.enter(Waiting())._proceed()
            case Opening():
                return self._opened(task, expired=not event.settled)
            case InGrace() if event.settled:
                return self.enter(Serving(check_ms=state.check_ms, noticed=state.noticed))._proceed()
            case Suspended() if self.tenure.writes_unchecked:
                return self._check_now()._proceed()
            case Suspended() if self.tenure.repair:
                return self._repair()
            case Suspended() if verified:
                return self._open()
            case _:
                return self._proceed()

    def _listened(self, *, silent: bool) -> tuple[Volume, Runs]:
        """Rule 5."""
        fence_from_ms = self.wait_until_ms - (self.fence_early_ms if self.shuts_early else 0)
        if silent and self.now_ms >= fence_from_ms:
            return self.start(Acquiring(), VolumeStep.ACQUIRE)
        again_ms = max(self.now_ms, fence_from_ms - LISTEN_MS) if silent else self.now_ms + LISTEN_EVERY_MS
        return self.enter(Listening(again_ms=again_ms)), ()

    def _opened(self, task: Task, *, expired: bool) -> tuple[Volume, Runs]:
        if task.stale:
            return self._suspended(SuspendReason.GATE_CLOSED)._proceed()
        failures = self.tenure.open_failures + 1
        if expired and failures < OPEN_TRIES:
            return self.with_tenure(open_failures=failures).start(Exporting(), VolumeStep.RESTART)
        if expired:
            text = f"the gate did not open within {FIRST_OPEN_MS} ms after nfsd had started"
            return self._failed(task, StepFailed(step=VolumeStep.OPEN, text=text))
        opened = self.with_tenure(open_failures=0, cut_off_ms=self.tenure.cut_off_ms if self.tenure.repair else None)
        # No client is back yet, and to count them would delay those that are on their way.
        return opened.enter(InGrace(check_ms=self.now_ms + GRACE_POLL_MS))._proceed()

    def _failed(self, task: Task, event: StepFailed) -> tuple[Volume, Runs]:
        cause = "after a notice: " if task.prompted else ""
        failed = replace(self, failure=f"{event.step}: {cause}{event.text}")
        match state := self.state:
            case Leaving():
                return retry_leaving(failed, state, event.step)
            case Listening():
                return failed.enter(Listening(again_ms=self.now_ms + LISTEN_EVERY_MS)), ()
            case _ if event.no_space:
                again = replace(failed, no_space=self.order, progress=self.progress + 1)
                if isinstance(state, Acquiring):
                    return again.enter(Standby())._proceed()
                return leave(again, LeaveReason.FAILED)
            case Acquiring():
                # Nothing is mounted, and the acquisition cleaned up: no handle is held.
                return replace(failed, state=Standby(), failed=self.order), ()
            case Opening() if task.stale or self.tenure.open_failures + 1 < OPEN_TRIES:
                # A gate that stayed closed because the lease was short opens later; one that never does is a fault.
                again = failed.with_tenure(open_failures=self.tenure.open_failures + (not task.stale))
                return again._suspended(SuspendReason.GATE_CLOSED, check_in_ms=VERIFY_EVERY_MS), ()
            case Checked() if event.silent:
                return failed._doubt(task, unreachable=event.unreachable), ()
            case _:
                return leave(replace(failed, failed=self.order), LeaveReason.FAILED, lost=event.lost)


def adopting(
    fresh: Volume, order: OrderNumber, *, wait_until_ms: int, now_ms: int, mine: bool = True
) -> tuple[Volume, Runs]:
    """After a restart of the daemon, with a handle recorded in this boot: verify it first. If the volume is not `mine`
    any more, leave it. The last daemon may have been killed during a takeover: what it waited for still counts."""
    held = replace(fresh, order=order, mine=mine, wait_until_ms=wait_until_ms, now_ms=now_ms)
    held = held.with_tenure(gate=Exposure.EXPOSED)
    return held.start(Adopting(), VolumeStep.VERIFY) if mine else leave(held, LeaveReason.WITHDRAWN)


def check(volume: Volume) -> list[str]:
    """The invariants that are broken, each as a sentence."""
    broken = []
    if volume.takes_requests and volume.tenure.gate is not Exposure.EXPOSED:
        broken.append("the floating IP is open but reported as closed")
    if volume.phase is VolumePhase.STANDBY and volume.running is not None:
        broken.append(f"the phase is standby, but {volume.running} is running")
    if volume.phase is VolumePhase.LEAVING and volume.running is None:
        broken.append("the phase is leaving, but no step is running")
    if volume.paused and not volume.lease:
        broken.append("the volume is paused without a node lease")
    return broken
