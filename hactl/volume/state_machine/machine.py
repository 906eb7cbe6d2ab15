"""The state machine of one volume on one node: take it, serve it, release it. Pure.

Theory. The right to *write* is the handle on the disk, the right to *serve* is the lease. The leader's assignment is
neither: it only names the node that is to try. Rules (`check` has some of them as code):

  1. The file system is mounted only after a handle was acquired and read back in this boot (`ACQUIRE`, or `VERIFY` of
     the recorded one after a restart of the daemon).
  2. The address is opened only when this node has its lease, the old primary's lease is over (`wait_until_ms`), and the
     handle was verified *after* both became true.
  3. A lost lease suspends at once; only a new verification of the handle resumes. If the address was shut for so long
     that clients' own NFS leases may have run out, the export is restarted: in a new grace they reclaim what they held,
     where otherwise another client could take their locks.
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
  6. While a disk does not answer, the handle is in doubt: the address is shut (`DOUBT`) until it is verified again. A
     doubt that lasts is reported as a failure, so that another node takes the volume. This also holds after a restart
     of the daemon, whose first check may be the one that is not answered.
  7. A file system that shut itself down after an error is left, and reported as a failure: its next mount replays the
     journal.
  8. One step runs at a time. Each may be run again: after a crash the same sequence starts from its beginning, and
     finds done what is done.
  9. A step may hang for ever: a blocked call cannot be cancelled. Then the leader gives the volume to another node
     (`cluster/placement/`), once this one reports that it cannot open the address any more (`may_serve`). What the step
     still does when it ends is undone by rule 4; what it still writes, the disk refuses. So the gate of a volume that
     was withdrawn is closed beside the running step (`CLOSE`): at once, or, if clients are still being answered, after
     `STALL_MS` without progress.
 10. A broken service (`health/verdict.py`) is repaired behind a closed gate, and opened again under rules 2 and 3. It
     stays closed while the client network is down: clients cannot renew their NFS leases then, so rule 3 must apply.
 11. Rule 6 blocks the address only to spare clients I/O errors. As long as the kernel lets I/O wait for the disk, there
     are none, so the volume is only `paused`: its clients stay connected, renew their NFS leases and keep their state.
     The doubt is reported all the same. Another node can take over only after this node's lease has ended.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import assert_never

from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.protocol.phases import VolumePhase as VolumePhase
from hactl.volume.state_machine.events import (
    Assigned,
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

STUCK_RETRY_MS = 2000
VERIFY_EVERY_MS = 1000
GRACE_POLL_MS = 200
OPEN_TRIES = 3
LISTEN_EVERY_MS = 50
LISTEN_MS = 80
"""How long one round of listening takes when nobody answers (fs/address/_served.py)."""
REGRACE_MS = 2500
"""If the address was shut for so long, clients must reclaim: a quarter of the shortest NFS lease (`fs/nfs/grace.py`),
for they renew theirs after two thirds."""
DOUBT_MS = 3000
GIVE_UP_MS = 4000
STALL_MS = 2500
"""Longer than the wait for running requests, and short enough to report the closed gate within the leader's
`PROGRESS_MS`."""

_LEAVE = (VolumeStep.SHUT, VolumeStep.UNEXPORT, VolumeStep.UNTRACK, VolumeStep.UNMOUNT)
_TAKE = {
    VolumeStep.ACQUIRE: (VolumePhase.MOUNTING, VolumeStep.MOUNT),
    VolumeStep.MOUNT: (VolumePhase.EXPORTING, VolumeStep.TRACK),
    VolumeStep.UNEXPORT: (VolumePhase.EXPORTING, VolumeStep.TRACK),
    VolumeStep.TRACK: (VolumePhase.EXPORTING, VolumeStep.EXPORT),
}
"""What follows each of the first steps of a take."""
HOLDING = frozenset(VolumePhase) - {VolumePhase.STANDBY, VolumePhase.LISTENING}
CHECKED_PHASES = frozenset({VolumePhase.RECLAIMING, VolumePhase.SERVING, VolumePhase.SUSPENDED})
DOUBTED_PHASES = CHECKED_PHASES | {VolumePhase.ADOPTING}
SERVED = frozenset({VolumePhase.RECLAIMING, VolumePhase.SERVING})
OPEN_PHASES = SERVED | {VolumePhase.OPENING}


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """What the machine knows of one volume. Start with `Volume(name=...)` or `adopting`."""

    name: str
    phase: VolumePhase = VolumePhase.STANDBY
    order: OrderNumber = ORDER_NONE
    mine: bool = False
    stop: bool = False
    began: OrderNumber = ORDER_NONE
    """The assignment with which this take began: only that one knows its `wait_until_ms`."""
    wait_until_ms: int = 0
    epoch_above: int = 0
    lease: bool = False
    connected: bool = True
    """The client network is up."""
    broken_ms: int | None = None
    """A repair is due, and clients may have been cut off since then."""
    running: VolumeStep | None = None
    asked_ms: int = 0
    """When the running step began."""
    stale: bool = False
    """The lease was lost since then, so a verification may have looked too early."""
    lost: bool = False
    """The handle was lost, or was given up by sealing the file system."""
    exposed: bool = False
    """The address may be open: OPEN was begun, and no SHUT was done after it."""
    closing: bool = False
    """CLOSE is running."""
    close_by_ms: int | None = None
    """When the gate of a withdrawn volume is closed, unless there is progress."""
    work: int = 0
    stuck: bool = False
    leaving_for: str = ""
    progress: int = 0
    """Changes with each step that is done for the first time, and while an old lease is waited for."""
    open_failures: int = 0
    fence_early_ms: int = 0
    """So long before the end of the old lease a primary that runs has shut its address (`Timing.fence_early_ms`)."""
    shuts_early: bool = True
    """That holds for the old primary of the newest assignment."""
    suspended_ms: int = 0
    doubt_ms: int | None = None
    """Since when the disk was asked about the handle and has not confirmed it."""
    patience_ms: int = 0
    paused: bool = False
    """The volume is suspended with its address open (rule 11)."""
    failed: OrderNumber = ORDER_NONE
    failure: str = ""
    now_ms: int = 0
    next_check_ms: int = 0
    noticed: bool = False
    """A notice came since the last check began."""
    prompted: bool = False
    """The check that runs began after a notice."""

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
        return self.exposed and not self.closing

    @property
    def takes_requests(self) -> bool:
        return self.phase in SERVED or self.paused

    def step(self, event: VolumeEvent) -> tuple[Volume, tuple[RunStep, ...]]:
        """The new state, and what to run. An event that comes too late changes nothing."""
        after, runs = self._take(event)
        if after.paused and not (after.phase is VolumePhase.SUSPENDED and after._may_pause()):
            after, runs = replace(after, paused=False), (RunStep(step=VolumeStep.DOUBT), *runs)
        if after.mine or not after.exposed:
            return replace(after, close_by_ms=None), runs
        if after.closing or self.closing:  # After a failure, the next event tries again.
            return after, runs
        if after.close_by_ms is None or (after.progress, after.work) != (self.progress, self.work):
            after = replace(after, close_by_ms=after.now_ms + STALL_MS)
        orderly = after.phase in OPEN_PHASES or (after.running is VolumeStep.SHUT and not any(r.forced for r in runs))
        if orderly and after.now_ms < (after.close_by_ms or 0):
            return after, runs
        if after.phase in SERVED:
            after = after._suspended(after.now_ms)
        return replace(after, closing=True, stale=True), (*runs, RunStep(step=VolumeStep.CLOSE))

    def _take(self, event: VolumeEvent) -> tuple[Volume, tuple[RunStep, ...]]:
        match event:
            case PatienceChanged():
                return replace(self, patience_ms=event.patience_ms), ()
            case TimePassed():
                return replace(self, now_ms=event.now_ms, work=event.work)._waited()._watch_the_disk()
            case LeaseChanged():
                changed = replace(self, lease=event.held, stale=self.stale or not event.held)
                if self.phase in (VolumePhase.RECLAIMING, VolumePhase.SERVING) and not event.held:
                    return changed._suspended(self.now_ms), ()  # also while a check runs, which may take long
                return changed._proceed()
            case Assigned():
                return self._assigned(event)._proceed()
            case NoticeReceived():
                now = replace(self, now_ms=event.now_ms)
                return (replace(now._again(0), noticed=True) if now.phase in CHECKED_PHASES else now)._proceed()
            case RepairWanted():
                return self._broken(event.served_ms)._proceed()
            case NetworkChanged():
                changed = replace(self, connected=event.connected)
                return (changed if event.connected else changed._broken(event.served_ms))._proceed()
            case StepDone() | StepFailed() if event.step is VolumeStep.CLOSE:
                closed = self.closing and isinstance(event, StepDone)
                return replace(self, closing=False, exposed=self.exposed and not closed), ()
            case StepDone() | StepFailed() if event.step is not self.running:
                return self, ()  # it was asked for by an earlier life
            case StepDone():
                return replace(self, running=None)._done(event)
            case StepFailed():
                return replace(self, running=None)._failed(event)
            case _ as unreachable:
                assert_never(unreachable)

    def _assigned(self, event: Assigned) -> Volume:
        if event.order < self.order:
            return self  # of an older leader
        wait = event.wait_until_ms
        if event.mine and self.mine and self.phase is not VolumePhase.STANDBY:
            # Repeated: each time is safe, so the earliest counts. Another assignment ("you have it already") does not
            # know what this take waits for.
            wait = min(wait, self.wait_until_ms) if event.order == self.began else self.wait_until_ms
        return replace(
            self,
            order=event.order,
            mine=event.mine,
            stop=event.stop and not event.mine,
            wait_until_ms=wait,
            shuts_early=event.shuts_early,
            epoch_above=max(event.epoch_above, self.epoch_above),
        )

    def _broken(self, served_ms: int) -> Volume:
        opened = self.exposed or self.phase is VolumePhase.SUSPENDED
        return replace(self, broken_ms=served_ms) if opened and self.broken_ms is None else self

    def _repair(self) -> tuple[Volume, tuple[RunStep, ...]]:
        assert self.broken_ms is not None
        since_ms = self.broken_ms if self.phase in SERVED else min(self.broken_ms, self.suspended_ms)
        return replace(self, broken_ms=None, suspended_ms=since_ms)._run(VolumePhase.REPAIRING, VolumeStep.RESET)

    def _run(self, phase: VolumePhase, step: VolumeStep, *, forced: bool = False) -> tuple[Volume, tuple[RunStep, ...]]:
        exposed = self.exposed or step is VolumeStep.OPEN
        asked = replace(self, phase=phase, running=step, stale=False, asked_ms=self.now_ms, exposed=exposed)
        closing = self.closing and step is not VolumeStep.OPEN
        asked = replace(asked, noticed=False, prompted=self.noticed, closing=closing)
        return asked, (RunStep(step=step, forced=forced),)

    def _waited(self) -> Volume:
        """Until the old lease has ended there is nothing to do: that counts as progress."""
        paused = self.running is None and self.phase in (VolumePhase.LISTENING, VolumePhase.WAITING)
        return replace(self, progress=self.progress + 1) if paused and self.now_ms < self.wait_until_ms else self

    def _watch_the_disk(self) -> tuple[Volume, tuple[RunStep, ...]]:
        """Has a check of the handle gone unanswered for too long?"""
        if self.phase not in DOUBTED_PHASES or self.running is None:
            return self._proceed()
        if self.doubt_ms is None and self.now_ms - self.asked_ms >= DOUBT_MS:
            return self._doubt("the disk does not answer", unreachable=True)
        return self._give_up_late(), ()

    def _may_pause(self) -> bool:
        in_time = self.doubt_ms is not None and self.now_ms - self.doubt_ms < self.patience_ms
        return in_time and self.lease and self.mine and self.broken_ms is None

    def _doubt(self, why: str, *, unreachable: bool) -> tuple[Volume, tuple[RunStep, ...]]:
        since = self.asked_ms if self.doubt_ms is None else self.doubt_ms
        doubting = replace(self, doubt_ms=since, failure=why)
        if self.phase is VolumePhase.ADOPTING:
            doubting = replace(doubting, suspended_ms=self.now_ms)
        elif self.phase is not VolumePhase.SUSPENDED:
            doubting = doubting._suspended(self.now_ms + VERIFY_EVERY_MS)
        paused = unreachable and (self.paused or self.phase is VolumePhase.SERVING) and doubting._may_pause()
        return replace(doubting, paused=paused)._give_up_late(), () if paused else (RunStep(step=VolumeStep.DOUBT),)

    def _give_up_late(self) -> Volume:
        """After a doubt that lasts: let the leader know that this node cannot serve."""
        late = self.doubt_ms is not None and self.now_ms - self.doubt_ms >= GIVE_UP_MS
        return replace(self, failed=self.order) if late else self

    def _proceed(self) -> tuple[Volume, tuple[RunStep, ...]]:
        """What can start now, with no step running."""
        if self.running is not None:
            return self, ()
        match self.phase:
            case VolumePhase.STANDBY:
                if self.mine and self.failed != self.order:
                    return replace(self, failure="", lost=False, began=self.order)._begin()
                return self, ()
            case VolumePhase.LISTENING if not self.mine:
                return replace(self, phase=VolumePhase.STANDBY), ()
            case VolumePhase.LISTENING:
                return self._begin() if self.now_ms >= min(self.next_check_ms, self.wait_until_ms) else (self, ())
            case VolumePhase.STUCK:
                return self._leave("trying again") if self.now_ms >= self.next_check_ms else (self, ())
            case VolumePhase.LEAVING:
                return self, ()
            case _ if not self.mine:
                return self._leave("assigned to another node" if not self.stop else "stopped")
            case VolumePhase.WAITING | VolumePhase.RECLAIMING | VolumePhase.SERVING if self.broken_ms is not None:
                return self._repair()
            case VolumePhase.WAITING:
                if not (self.lease and self.connected) or self.now_ms < self.wait_until_ms:
                    return self, ()
                if self._shut_too_long():
                    return self._run(VolumePhase.EXPORTING, VolumeStep.UNEXPORT)
                return self._run(VolumePhase.VERIFYING, VolumeStep.VERIFY)
            case VolumePhase.RECLAIMING | VolumePhase.SERVING if not self.lease:
                return self._suspended(self.now_ms), ()
            case VolumePhase.RECLAIMING if self.now_ms >= self.next_check_ms:
                return self._again(GRACE_POLL_MS)._run(VolumePhase.RECLAIMING, VolumeStep.WATCH_GRACE)
            case VolumePhase.SERVING | VolumePhase.SUSPENDED if self.now_ms >= self.next_check_ms:
                return self._again(VERIFY_EVERY_MS)._run(self.phase, VolumeStep.VERIFY)
            case _:
                return self, ()

    def _begin(self) -> tuple[Volume, tuple[RunStep, ...]]:
        if self.now_ms < self.wait_until_ms:
            return self._run(VolumePhase.LISTENING, VolumeStep.LISTEN)
        return self._run(VolumePhase.ACQUIRING, VolumeStep.ACQUIRE)

    def _suspended(self, check_ms: int) -> Volume:
        """The address is shut (node watch did it, or never opened it); check the disk at `check_ms`."""
        since = self.suspended_ms if self.open_failures else self.now_ms
        return replace(self, phase=VolumePhase.SUSPENDED, suspended_ms=since, next_check_ms=check_ms)

    def _shut_too_long(self) -> bool:
        """Since grace began, or clients were last served: their leases or the grace may be over."""
        return self.now_ms - self.suspended_ms >= REGRACE_MS

    def _fence_from_ms(self) -> int:
        """Rule 5."""
        return self.wait_until_ms - (self.fence_early_ms if self.shuts_early else 0)

    def _again(self, after_ms: int) -> Volume:
        return replace(self, next_check_ms=self.now_ms + after_ms)

    def _leave(self, why: str, *, lost: bool = False, failed: bool = False) -> tuple[Volume, tuple[RunStep, ...]]:
        leaving = replace(self, leaving_for=self.leaving_for or why, lost=self.lost or lost)
        orderly = not failed and self.phase in OPEN_PHASES and self.exposed and not self.closing
        return leaving._run(VolumePhase.LEAVING, _LEAVE[0], forced=not orderly)

    def _done(self, event: StepDone) -> tuple[Volume, tuple[RunStep, ...]]:
        if (self.phase not in CHECKED_PHASES or not self.mine) and not self.stuck:
            return replace(self, progress=self.progress + 1)._go_on(event)
        return self._go_on(event)

    def _go_on(self, event: StepDone) -> tuple[Volume, tuple[RunStep, ...]]:
        if self.phase is VolumePhase.LEAVING:
            return self._left(event)
        if self.phase in DOUBTED_PHASES and self.doubt_ms is not None:
            return replace(self, doubt_ms=None, failure="", failed=ORDER_NONE)._go_on(event)  # the handle is good
        if self.paused:
            return replace(self, phase=VolumePhase.SERVING, paused=False)._proceed()
        if not self.mine:
            return self._proceed()
        match self.phase, event.step:
            case (VolumePhase.LISTENING, _) if event.settled and self.now_ms >= self._fence_from_ms():
                return self._run(VolumePhase.ACQUIRING, VolumeStep.ACQUIRE)
            case (VolumePhase.LISTENING, _) if event.settled:
                again_ms = self._fence_from_ms() - LISTEN_MS
                return replace(self, next_check_ms=max(self.now_ms, again_ms)), ()
            case (VolumePhase.LISTENING, _):
                return self._again(LISTEN_EVERY_MS), ()
            case (VolumePhase.ADOPTING, VolumeStep.VERIFY) if self.suspended_ms and self._shut_too_long():
                return self._run(VolumePhase.ADOPTING, VolumeStep.UNEXPORT)
            case (VolumePhase.ADOPTING, _):
                return self._run(VolumePhase.MOUNTING, VolumeStep.MOUNT)
            case (_, step) if step in _TAKE:
                return self._run(*_TAKE[step])
            case (VolumePhase.EXPORTING, _):
                return replace(self, phase=VolumePhase.WAITING, suspended_ms=self.now_ms)._proceed()
            case (VolumePhase.REPAIRING, _) if event.settled:
                return replace(self, phase=VolumePhase.WAITING)._proceed()
            case (VolumePhase.REPAIRING, _):
                return self._run(VolumePhase.EXPORTING, VolumeStep.TRACK)
            case (VolumePhase.VERIFYING, _):
                if not (self.lease and self.connected) or self.stale:
                    return replace(self, phase=VolumePhase.WAITING)._proceed()
                return self._run(VolumePhase.OPENING, VolumeStep.OPEN)
            case (VolumePhase.OPENING, _) if self.stale:
                return self._suspended(0)._proceed()
            case (VolumePhase.OPENING, _):
                # No client is back yet, and to count them would delay those that are on their way.
                return replace(self._again(GRACE_POLL_MS), phase=VolumePhase.RECLAIMING, open_failures=0)._proceed()
            case (VolumePhase.RECLAIMING, VolumeStep.WATCH_GRACE) if event.settled:
                return replace(self, phase=VolumePhase.SERVING)._proceed()
            case (VolumePhase.SUSPENDED, _) if self.broken_ms is not None:
                return self._repair()
            case (VolumePhase.SUSPENDED, _) if self.lease and not self.stale:
                if self._shut_too_long():
                    return self._run(VolumePhase.EXPORTING, VolumeStep.UNEXPORT)
                return self._run(VolumePhase.OPENING, VolumeStep.OPEN)
            case _:
                return self._proceed()

    def _left(self, event: StepDone) -> tuple[Volume, tuple[RunStep, ...]]:
        step = event.step
        if step is VolumeStep.UNTRACK and not (self.mine or self.stop or self.lost):
            return self._run(VolumePhase.LEAVING, VolumeStep.SEAL)
        if step is VolumeStep.SEAL:
            return replace(self, lost=event.settled)._run(VolumePhase.LEAVING, VolumeStep.UNMOUNT, forced=event.settled)
        if step in _LEAVE[:-1]:
            following = _LEAVE[_LEAVE.index(step) + 1]
            shut = replace(self, exposed=False)
            return shut._run(VolumePhase.LEAVING, following, forced=self.lost and following is VolumeStep.UNMOUNT)
        if step is VolumeStep.UNMOUNT and self.stop and not self.lost:
            return self._run(VolumePhase.LEAVING, VolumeStep.RELEASE)
        if step is not VolumeStep.FORGET:
            return self._run(VolumePhase.LEAVING, VolumeStep.FORGET)
        left = replace(self, phase=VolumePhase.STANDBY, stop=False, lost=False, stuck=False, leaving_for="")
        return replace(left, doubt_ms=None, broken_ms=None, open_failures=0)._proceed()

    def _try_opening_again(self) -> bool:
        """An address that stayed shut because the lease was short comes up later; one that never does is a fault."""
        return self.stale or not self.lease or self.open_failures + 1 < OPEN_TRIES

    def _failed(self, event: StepFailed) -> tuple[Volume, tuple[RunStep, ...]]:
        why = "after a notice: " if self.prompted else ""
        failed = replace(self, failure=f"{event.step}: {why}{event.text}")
        match self.phase:
            case VolumePhase.LEAVING if event.step is VolumeStep.RELEASE:
                # Nothing is mounted, and the disk may be gone permanently. `hactl volume stop` records the stop.
                return failed._run(VolumePhase.LEAVING, VolumeStep.FORGET)
            case VolumePhase.LEAVING:
                again_ms = self.now_ms + STUCK_RETRY_MS
                return replace(failed, phase=VolumePhase.STUCK, stuck=True, next_check_ms=again_ms), ()
            case VolumePhase.ACQUIRING:
                # Nothing is mounted, and the acquisition cleaned up: no handle is held.
                return replace(failed, phase=VolumePhase.STANDBY, failed=self.order), ()
            case VolumePhase.OPENING if self._try_opening_again():
                again = replace(failed, open_failures=self.open_failures + 1)
                return again._suspended(self.now_ms + VERIFY_EVERY_MS), ()
            case VolumePhase.RECLAIMING | VolumePhase.SERVING | VolumePhase.SUSPENDED if event.silent:
                return failed._doubt(failed.failure, unreachable=event.unreachable)
            case VolumePhase.LISTENING:
                return failed._again(LISTEN_EVERY_MS), ()
            case _:
                return replace(failed, failed=self.order)._leave(failed.failure, lost=event.lost, failed=True)


def adopting(
    fresh: Volume, order: OrderNumber, *, wait_until_ms: int, now_ms: int, mine: bool = True
) -> tuple[Volume, tuple[RunStep, ...]]:
    """After a restart of the daemon, with a handle recorded in this boot: verify it first. If the volume is not `mine`
    any more, leave it. The last daemon may have been killed during a takeover: what it waited for still counts."""
    held = replace(fresh, order=order, mine=mine, wait_until_ms=wait_until_ms, now_ms=now_ms, exposed=True)
    return held._run(VolumePhase.ADOPTING, VolumeStep.VERIFY) if mine else held._leave("assigned to another node")


def check(volume: Volume) -> list[str]:
    """The invariants that are broken, each as a sentence."""
    broken = []
    if volume.phase in OPEN_PHASES and volume.lost:
        broken.append("the floating IP is open although the reservation is lost")
    if volume.phase in SERVED and not volume.exposed:
        broken.append("the floating IP is open but reported as closed")
    if volume.phase is VolumePhase.STANDBY and volume.running is not None:
        broken.append(f"the phase is standby, but {volume.running} is running")
    if volume.phase is VolumePhase.LEAVING and volume.running is None:
        broken.append("the phase is leaving, but no step is running")
    if volume.paused and not (volume.phase is VolumePhase.SUSPENDED and volume.lease):
        broken.append("the volume is paused without being suspended, or without a node lease")
    return broken
