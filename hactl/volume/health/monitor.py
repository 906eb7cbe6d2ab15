"""Runs the checks of one volume on this node, and carries out what `verdict.py` decides."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from dataclasses import dataclass, field, replace

from fs.health.faults import ServiceCheck, ServiceFault
from hactl.background import Job, JobOwner, in_pool
from hactl.protocol.phases import VolumePhase
from hactl.volume.health.link_watch import LinkWatch
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import NetworkChanged, RepairWanted
from hactl.volume.state_machine.state import SERVED
from hactl.volume.state_machine.verdict import CHECK_EVERY_MS, REPORT_MS, Health, HealthVerdict
from hactl.volume.steps.batch import CallBatch
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class HealthMonitor:
    """All methods run on the event loop."""

    runtime: VolumeRuntime
    links: LinkWatch
    batch: CallBatch
    health: Health = field(default_factory=Health)
    repairs: Counter[ServiceFault] = field(default_factory=Counter)
    """Since hactld started."""
    checked: bool = False
    """Since the volume was last opened, a check has found it healthy or has confirmed a fault."""
    _shown: tuple[object, ...] = ()
    _restarting: bool = False
    _has_seen_activity: bool = True
    _was_quick: bool = True
    """No probe of the last check stayed unanswered, so the next one is unlikely to delay those of other volumes."""
    _owner: JobOwner = field(init=False)
    _job: Job = field(init=False)

    def __post_init__(self) -> None:
        self._owner = JobOwner(self.runtime.background)
        self._job = Job(self._owner, f"checking the health of volume {self.runtime.name}", self._check, self._sooner_s)

    def visit(self) -> None:
        """Must be called in each sweep. A healthy backup node needs only the rounds of its link test."""
        is_due = self.runtime.queued or self.links.link.worse_rounds or self.links.is_round_due()
        if not self._job.is_running and (not self._can_wait() or (is_due and not self.runtime.turns.busy)):
            self._job.wake()

    def take_activity(self) -> bool:
        """Returns whether a check has found I/O or a fault since the last call."""
        seen, self._has_seen_activity = self._has_seen_activity, False
        return seen

    def _sooner_s(self) -> float | None:
        """Returns the time until the next check, unless the next sweep is early enough."""
        return self.health.next_check_ms / 1000 if self.health.next_check_ms < CHECK_EVERY_MS else None

    def _can_wait(self) -> bool:
        """Before a volume starts here, only the network is checked. A change of an interface still wakes the check,
        and the result of the link test expires automatically."""
        unused = self.runtime.queued or self.runtime.machine.phase is VolumePhase.STANDBY
        return unused and not self.health.faults and not self.health.blocker

    def wake(self) -> None:
        """Has the next check run now."""
        self._job.wake()

    def close(self) -> None:
        self._owner.close()

    def follow_phase(self) -> None:
        """Must be called when the phase changes. It starts no check while clients reclaim, which would delay them."""
        phase = self.runtime.machine.phase
        if phase not in SERVED:
            self.checked = False
        elif phase is VolumePhase.SERVING and not self.checked:
            self.wake()

    async def _check(self) -> None:
        before = self.runtime.machine
        served, restarting = before.takes_requests, self._restarting
        later = asyncio.get_running_loop().call_later
        timer: asyncio.TimerHandle

        def report_delay() -> None:
            nonlocal timer
            timer = later(REPORT_MS / 1000, report_delay)
            self._judge(ServiceCheck(faults={ServiceFault.UNCHECKED: "the health check does not finish"}))

        timer = later(REPORT_MS / 1000, report_delay)
        try:
            check = await self.runtime.executor.check_service(served, self.batch if self._was_quick else in_pool)
        except Exception as error:
            check = ServiceCheck(faults={ServiceFault.UNCHECKED: f"the health check failed: {error}"})
        finally:
            timer.cancel()
        after = self.runtime.machine
        if served and (not after.takes_requests or after.progress != before.progress):
            # The state machine took the service apart meanwhile.
            outside = (ServiceFault.NETWORK, ServiceFault.SPACE)
            faults = {fault: text for fault, text in check.faults.items() if fault in outside}
            check, served = ServiceCheck(faults=faults), False
        unreachable = self.links.look(connected=ServiceFault.NETWORK not in check.faults)
        self._judge(replace(check, faults={**check.faults, **unreachable}), served=served, restarting=restarting)

    def _judge(self, check: ServiceCheck, *, served: bool = False, restarting: bool = False) -> None:
        runtime, before = self.runtime, self.health.verdict
        self._was_quick = check.faults.keys().isdisjoint((ServiceFault.NO_REPLY, ServiceFault.FROZEN))
        self._has_seen_activity |= check.uses_disks or bool(check.faults)
        outage = self.health.long_fault
        paused = runtime.machine.paused
        self.health = health = self.health.after(check, runtime.now_ms(), restarting=restarting, paused=paused)
        if paused and health.leases_at_risk:
            _log.warning("volume=%s nfsd has no free thread; clients will reclaim after the pause", runtime.name)
            runtime.feed(RepairWanted(served_ms=health.served_ms))
        if outage and health.verdict.fault is None:
            runtime.resumed_ms = health.now_ms
        if served and (not health.faults or health.verdict.fault is not None):
            self.checked = True
        if health.verdict != before:
            self._log_verdict(before, health.verdict)
        if health.connected != runtime.machine.connected:
            runtime.tick()
            runtime.feed(NetworkChanged(connected=health.connected, served_ms=health.served_ms))
        if health.verdict.repair:
            self._repair(health.verdict)
        runtime.executor.hangs = health.hangs
        own_fault = health.verdict.hand_over and health.connected
        runtime.handover_cause = health.verdict.text if own_fault else None
        silent_ms = self.links.link.reached_ms if ServiceFault.UNREACHABLE in health.faults else None
        runtime.executor.timeline.cut_off_ms = health.since_ms.get(ServiceFault.NETWORK, silent_ms)
        shown = (health.verdict, health.blocker, runtime.overdue, runtime.just_resumed, self.checked, self.links.report)
        if shown != self._shown:
            self._shown = shown
            runtime.changed()

    def _repair(self, verdict: HealthVerdict) -> None:
        assert verdict.fault is not None
        if verdict.fault is ServiceFault.TRACKER:  # Clients continue meanwhile.
            self._restarting = True
            self.runtime.background.start(self._restart_tracking())
        else:
            self.repairs[verdict.fault] += 1
            self.runtime.tick()
            remount = verdict.fault is ServiceFault.MOUNT
            self.runtime.feed(RepairWanted(served_ms=self.health.served_ms, remount=remount))

    async def _restart_tracking(self) -> None:
        try:
            await self.runtime.executor.on_service(lambda service: service.nfs.restart_tracking())
        except Exception as error:
            _log.error("volume=%s client tracking was not restarted: %s", self.runtime.name, error)
        else:
            self.repairs[ServiceFault.TRACKER] += 1
        finally:
            self._restarting = False

    def _log_verdict(self, before: HealthVerdict, verdict: HealthVerdict) -> None:
        if verdict.fault is None:
            if not before.repair:
                _log.log(NOTICE, "volume=%s fault=%s is no longer found", self.runtime.name, before.fault)
            return
        action = ""
        if verdict.repair:
            action = "; repairing it"
        elif verdict.hand_over and self.runtime.machine.holding:
            action = "; the volume moves if another node is ready"
        _log.warning("volume=%s fault=%s: %s%s", self.runtime.name, verdict.fault, verdict.text, action)
