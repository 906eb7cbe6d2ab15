"""Decides what follows from the checks of a volume's service: nothing, a repair, a handover, or a report. Pure.

Rules
  H1  A fault counts only when consecutive checks have found it for its `confirm_ms`.
  H2  What this node can restore is repaired in place. After `FREE_REPAIRS` within `REPAIR_WINDOW_MS`, further repairs
      back off, and the node asks for a handover if the fault is likely to be its own. A lost mount is repaired
      only if no handover comes within the first pause of that back-off.
  H3  A handover is only a request. The leader grants it if another node is ready, so a fault that all nodes share
      moves nothing. A node whose client network was down is not ready until that has been up for a while.
  H4  A frozen file system is an administrator's decision, and it explains a server that does not reply. It is only
      reported.
  H5  A server that does not reply while its disks complete I/O is overloaded. Another node would be no faster, so this
      is only reported. After `STALLED_MS` without a reply and without I/O, the node asks for a handover.
  H6  While the storage pauses, requests that wait are no fault of the service. But if nfsd has no free thread for
      `REGRACE_MS`, NFS leases may expire, so the clients must reclaim their state afterwards.
  H7  Storage that is out of space refuses the writes of every node. That is only reported, and it explains a server
      that does not reply and a recorder that exits.
  H8  A single thread that has not run for `STALLED_MS` hangs, whatever the others do. The node asks for a handover once
      nothing has explained that wait for `UNEXPLAINED_MS` in all. A saturated disk always explains it.
  H9  A suspended device, a full pool and an upcall hold requests back. That is only reported, and the times of H5 and
      H8 begin again afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum

from fs.health.faults import ServiceCheck, ServiceFault
from nodewatch.config.timing import REGRACE_MS

CHECK_EVERY_MS = 500
CONFIRM_MS = 50
NETWORK_CONFIRM_MS = CHECK_EVERY_MS + 200
"""When a common switch fails, the backup nodes have checked and reported their own interfaces within this time."""
REPORT_MS = 2500
"""A delay that is shorter is not worth a report. A report must be in `hactl status` within 5 s."""
STALLED_MS = 20_000
"""Longer than the 15 s for which nfsd waits for gssproxy."""
UNEXPLAINED_MS = 3000
"""Several checks, because one of them may fall between two requests of a busy disk."""
EARLIER_WAIT_MS = 5000
"""A wait counts as at most this old when it is found. Any earlier part may have had an excuse."""
FREE_REPAIRS = 3
REPAIR_WINDOW_MS = 60_000
REPAIR_PAUSE_MS, REPAIR_PAUSE_MAX_MS = 2000, 16_000
SETTLE_MS, SETTLE_MAX_MS = 2000, 32_000
"""How long the client network must be up before the node is ready. It doubles with each loss in `FLAP_WINDOW_MS`."""
FLAP_WINDOW_MS = 30_000


class Remedy(Enum):
    REPAIR = "repair"
    REPAIR_OR_HAND_OVER = "repair, or hand over if it recurs"
    HAND_OVER_OR_REPAIR = "hand over, or repair if no handover comes"
    HAND_OVER = "hand over"
    REPORT = "report"


@dataclass(frozen=True, slots=True)
class FaultPolicy:
    confirm_ms: int
    remedy: Remedy


POLICIES = {
    ServiceFault.NETWORK: FaultPolicy(NETWORK_CONFIRM_MS, Remedy.HAND_OVER),
    ServiceFault.LINK: FaultPolicy(CONFIRM_MS, Remedy.REPAIR_OR_HAND_OVER),
    ServiceFault.TRACKER: FaultPolicy(CONFIRM_MS, Remedy.REPAIR_OR_HAND_OVER),
    ServiceFault.NFSD: FaultPolicy(CONFIRM_MS, Remedy.REPAIR_OR_HAND_OVER),
    # Without BPF, a starved node loses these for a moment whenever it renews its lease late. That must not move it.
    ServiceFault.ADDRESS: FaultPolicy(CHECK_EVERY_MS, Remedy.REPAIR),
    ServiceFault.ROUTE: FaultPolicy(CHECK_EVERY_MS, Remedy.REPAIR),
    ServiceFault.MOUNT: FaultPolicy(CHECK_EVERY_MS, Remedy.HAND_OVER_OR_REPAIR),
    ServiceFault.SPACE: FaultPolicy(0, Remedy.REPORT),
    ServiceFault.UNREACHABLE: FaultPolicy(0, Remedy.HAND_OVER),  # `reach.py` has confirmed it.
    ServiceFault.FROZEN: FaultPolicy(REPORT_MS, Remedy.REPORT),
    ServiceFault.NO_REPLY: FaultPolicy(REPORT_MS, Remedy.REPORT),
    ServiceFault.DISK_WAIT: FaultPolicy(REPORT_MS, Remedy.REPORT),
    ServiceFault.GATE: FaultPolicy(REPORT_MS, Remedy.REPORT),
    ServiceFault.UNCHECKED: FaultPolicy(0, Remedy.REPORT),
}
_WAITING = (ServiceFault.NO_REPLY, ServiceFault.FROZEN, ServiceFault.DISK_WAIT)
_EXCUSES = {ServiceFault.FROZEN, ServiceFault.DISK_WAIT, ServiceFault.SPACE}
"""These faults explain a thread that does not run."""
REPAIRABLE = tuple(
    fault for fault, policy in POLICIES.items() if policy.remedy not in (Remedy.HAND_OVER, Remedy.REPORT)
)
_CUTTING_OFF = {ServiceFault.NETWORK, ServiceFault.UNCHECKED, *REPAIRABLE} - {ServiceFault.TRACKER, ServiceFault.MOUNT}
"""With these faults, clients may be unable to renew their NFS leases."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthVerdict:
    """Without a fault the service is healthy. A fault with neither `repair` nor `hand_over` is only reported."""

    fault: ServiceFault | None = None
    text: str = ""
    repair: bool = False
    hand_over: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """What the checks of one volume on one node have shown so far. All times are on the node's monotonic clock."""

    now_ms: int = 0
    verdict: HealthVerdict = field(default_factory=HealthVerdict)
    faults: Mapping[ServiceFault, str] = field(default_factory=dict)
    since_ms: Mapping[ServiceFault, int] = field(default_factory=dict)
    served_ms: int = 0
    """When a check last found that clients can reach a free thread of nfsd, as far as that is not up to the gate."""
    io_done: int = 0
    io_ms: int = 0
    """When `io_done` last changed, or no request was waiting."""
    held: bool = False
    hung_ms: int | None = None
    """Since when a thread of nfsd hangs without an excuse (H8)."""
    unexplained_ms: int = 0
    """For how much of that time it had nothing to wait for."""
    repairs: tuple[tuple[int, str], ...] = ()
    """The time and the cause of each repair within `REPAIR_WINDOW_MS`."""
    network_losses: int = 0
    network_down_ms: int | None = None
    """When the client network was last seen down."""

    def after(self, check: ServiceCheck, now_ms: int, *, restarting: bool = False, paused: bool = False) -> Health:
        """Returns the state after this check. The caller must carry out a repair that the verdict asks for.

        `restarting`: an earlier repair was still starting the client-tracking daemon during the check."""
        faults = {fault: text for fault, text in check.faults.items() if not (paused and fault in _WAITING)}
        if ServiceFault.UNCHECKED in faults and ServiceFault.NETWORK in self.faults:
            faults = {**self.faults, **faults}  # An unknown outcome does not bring the network back.
        stalled = ServiceFault.NO_REPLY in faults and ServiceFault.FROZEN not in faults and not check.held
        cut_off = check.no_free_thread or faults.keys() & _CUTTING_OFF
        health = replace(
            self._with_network(ServiceFault.NETWORK in faults, now_ms)._with_hang(check, now_ms, paused=paused),
            now_ms=now_ms,
            faults=faults,
            since_ms={fault: self.since_ms.get(fault, now_ms) for fault in faults},
            served_ms=self.served_ms if cut_off else now_ms,
            held=check.held,
            io_done=check.io_done,
            io_ms=self.io_ms if stalled and check.io_done == self.io_done else now_ms,
            repairs=tuple(repair for repair in self.repairs if now_ms - repair[0] < REPAIR_WINDOW_MS),
        )
        verdict = health._judge()
        if restarting and verdict.fault is ServiceFault.TRACKER:  # On a busy node, one restart outlasts many checks.
            stalled = now_ms - health.since_ms[verdict.fault] >= STALLED_MS
            verdict = HealthVerdict(fault=verdict.fault, text=faults[verdict.fault], hand_over=stalled)
        if verdict.fault is ServiceFault.TRACKER and ServiceFault.SPACE in faults and not verdict.repair:
            verdict = health._verdict_on(ServiceFault.SPACE)
        if verdict.repair:  # The fault must be confirmed again before the next repair.
            health = replace(health, repairs=(*health.repairs, (now_ms, verdict.text)), since_ms={})
        return replace(health, verdict=verdict)

    @property
    def next_check_ms(self) -> int:
        """How long to wait for the next check: less than usual if that can confirm a fault."""
        left_ms = (since_ms + POLICIES[fault].confirm_ms - self.now_ms for fault, since_ms in self.since_ms.items())
        return min([CHECK_EVERY_MS, *(each for each in left_ms if each > 0)])

    @property
    def leases_at_risk(self) -> bool:
        return self.now_ms - self.served_ms >= REGRACE_MS

    @property
    def long_fault(self) -> bool:
        """The reported fault has lasted for `REPORT_MS`."""
        fault = self.verdict.fault
        return fault is not None and self.now_ms - self.since_ms.get(fault, self.now_ms) >= REPORT_MS

    @property
    def hangs(self) -> bool:
        """A step that needs the file system is unlikely to end."""
        return self.unexplained_ms >= UNEXPLAINED_MS

    @property
    def connected(self) -> bool:
        return self.verdict.fault is not ServiceFault.NETWORK

    @property
    def blocker(self) -> str | None:
        """Why this node must not be given the volume (H3)."""
        for fault in (ServiceFault.NETWORK, ServiceFault.UNREACHABLE, ServiceFault.UNCHECKED):
            if fault in self.faults:
                return self.faults[fault]
        if self.network_down_ms is not None and self.now_ms - self.network_down_ms < self._settle_ms:
            return "its client network has just come back"
        return None

    @property
    def recurring(self) -> str | None:
        """The cause of repairs that recur, for as long as they do."""
        if len(self.repairs) <= FREE_REPAIRS:
            return None
        return f"the service was repaired more than {FREE_REPAIRS} times in a minute; last cause: {self.repairs[-1][1]}"

    @property
    def _settle_ms(self) -> int:
        return min(SETTLE_MS << min(self.network_losses - 1, 8), SETTLE_MAX_MS)

    def _with_network(self, down: bool, now_ms: int) -> Health:
        if not down:
            return self
        losses = self.network_losses
        if ServiceFault.NETWORK not in self.faults:
            recent = self.network_down_ms is not None and now_ms - self.network_down_ms < FLAP_WINDOW_MS
            losses = losses + 1 if recent else 1
        return replace(self, network_losses=losses, network_down_ms=now_ms)

    def _with_hang(self, check: ServiceCheck, now_ms: int, *, paused: bool) -> Health:
        if not check.hung_ms or paused or check.held or check.faults.keys() & _EXCUSES:
            return self if self.hung_ms is None else replace(self, hung_ms=None, unexplained_ms=0)
        if self.hung_ms is None or now_ms - check.hung_ms > self.hung_ms + REPORT_MS:  # It is another wait.
            return replace(self, hung_ms=now_ms - min(check.hung_ms, EARLIER_WAIT_MS), unexplained_ms=0)
        passed_ms = min(now_ms - self.now_ms, CHECK_EVERY_MS)
        return replace(self, unexplained_ms=self.unexplained_ms + passed_ms * check.unexplained)

    def _judge(self) -> HealthVerdict:
        for fault in ServiceFault:
            if fault in self.faults and self.now_ms - self.since_ms[fault] >= POLICIES[fault].confirm_ms:
                return self._verdict_on(fault)
            if fault in self.faults and fault is ServiceFault.NETWORK:
                break  # The link and its routes fail with the interface, and no repair would bring them back.
        return HealthVerdict()

    def _verdict_on(self, fault: ServiceFault) -> HealthVerdict:
        verdict, remedy = HealthVerdict(fault=fault, text=self.faults[fault]), POLICIES[fault].remedy
        if fault is ServiceFault.NO_REPLY:
            if self.held:
                return verdict
            hung = self.hangs and self.hung_ms is not None and self.now_ms - self.hung_ms >= STALLED_MS
            if self.now_ms - self.io_ms < REPORT_MS and not self.unexplained_ms:
                return replace(verdict, text="nfsd is overloaded: requests wait for a thread while the disks are busy")
            return replace(verdict, hand_over=hung or self.now_ms - self.io_ms >= STALLED_MS)
        if fault not in REPAIRABLE:
            return replace(verdict, hand_over=remedy is Remedy.HAND_OVER)
        hand_over_first = remedy is Remedy.HAND_OVER_OR_REPAIR
        excess = len(self.repairs) - (0 if hand_over_first else FREE_REPAIRS)
        if excess < 0 or self.now_ms - self.since_ms[fault] >= min(REPAIR_PAUSE_MS << excess, REPAIR_PAUSE_MAX_MS):
            return replace(verdict, repair=True)
        if hand_over_first:
            return replace(verdict, hand_over=True)
        text = f"{verdict.text} again after {len(self.repairs)} repairs"
        return replace(verdict, text=text, hand_over=remedy is Remedy.REPAIR_OR_HAND_OVER)
