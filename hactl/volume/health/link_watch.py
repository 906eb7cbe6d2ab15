"""Runs the rounds of `reach.py` for one volume on this node. It runs on the event loop and never waits for a packet."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from fs.health.faults import ServiceFault
from hactl.cluster.messages import ClientLinkReport
from hactl.protocol.phases import VolumePhase
from hactl.volume.health import reach
from hactl.volume.health.reach import ClientLink, Others
from hactl.volume.runner import VolumeRuntime

REPORTED_ROUNDS, REMEMBERED_ROUNDS = 2.5, 8
"""For how long the result of a round counts for other nodes, and for this one. The latter bridges a handover."""
_JITTER_MS = 100
"""A round may be this much shorter, so that it does not miss its sweep by a moment."""


@dataclass(slots=True, kw_only=True)
class LinkWatch:
    runtime: VolumeRuntime
    others: Callable[[], Others]
    """Returns the current reports of the other working nodes."""
    link_count: Callable[[], int]
    started: Callable[[], bool]
    link: ClientLink = field(default_factory=ClientLink)
    _report: ClientLinkReport | None = None
    _round_ms: int = reach.ROUND_MS
    _asked_ms: int = 0
    _answered_ms: int = 0

    @property
    def report(self) -> ClientLinkReport | None:
        fresh = self.runtime.now_ms() - self._answered_ms < REPORTED_ROUNDS * self._round_ms
        same_role = self._report is not None and self._report.serves == self.runtime.machine.takes_requests
        return self._report if fresh and same_role else None

    def is_round_due(self) -> bool:
        """Returns whether `look` has work, which it has until the link has been tested."""
        return (self.started() and not self._report) or self._has_round_ended(self.runtime.now_ms())

    def _has_round_ended(self, now_ms: int) -> bool:
        return now_ms - self._asked_ms >= self._round_ms - _JITTER_MS

    def look(self, *, connected: bool) -> dict[ServiceFault, str]:
        """Begins the next round if it is due, and returns the fault, if there is one. `connected` is false while the
        interface is down, which is a fault of its own."""
        machine, now_ms = self.runtime.machine, self.runtime.now_ms()
        testable, serving = connected and self.started(), machine.takes_requests
        if not testable or now_ms - self._answered_ms >= REMEMBERED_ROUNDS * self._round_ms:
            self.link, self._report = ClientLink(reference=self.link.reference), None
        if testable and (serving or machine.phase is VolumePhase.STANDBY) and self._has_round_ended(now_ms):
            self._next_round(serving, now_ms)
        text = self.link.fault(self.others(), serving=serving) if self.link.worse_rounds else None
        return {ServiceFault.UNREACHABLE: text} if text else {}

    def _next_round(self, serving: bool, now_ms: int) -> None:
        if (address := self.runtime.executor.address) is None:
            return
        others, neighbours = self.others(), address.neighbours
        answers = neighbours.answers()
        if answers is not None and now_ms - self._asked_ms < REPORTED_ROUNDS * self._round_ms:
            at_ms = (self._asked_ms + now_ms) // 2  # The link may have failed at any time since the question.
            self.link = self.link.after(
                answers, others, lambda: neighbours.candidates(address.client_hosts), serving=serving, now_ms=at_ms
            )
            self._report, self._answered_ms = self.link.report(others, serving=serving), now_ms
        neighbours.ask(self.link.questions(str(address.spec.interface.ip), others, serving=serving))
        self._asked_ms, self._round_ms = now_ms, reach.round_ms(self.link_count())
