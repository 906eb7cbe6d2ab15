"""Builds this node's report, and decides when the other nodes get it.

Clients wait for the CPU time that a report takes. So no report is built after a step of a start that merely
follows the one before, none is sent early for such a step, and the volumes at rest are not described again.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from fencing import label
from hactl import __version__
from hactl.cluster.config_changes.progress import own_link_test
from hactl.cluster.messages import HistoryState, Report, VolumeReport
from hactl.cluster.placement.succession import FREE_RELIEFS
from hactl.config.storage_orders import ordered_luns
from hactl.node import Node
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume

HOLD_S = 0.3
"""How long a report waits that only shows the next step of a volume."""
STARTING = frozenset(
    {
        VolumePhase.ACQUIRING,
        VolumePhase.MOUNTING,
        VolumePhase.EXPORTING,
        VolumePhase.VERIFYING,
        VolumePhase.OPENING,
        VolumePhase.RECLAIMING,
    }
)
PASSING = STARTING | {VolumePhase.LEAVING}


def can_wait(before: Report, after: Report) -> bool:
    """Does it show no more than that steps follow each other? No other node acts on that."""
    if replace(after, volumes=before.volumes) != before or after.volumes.keys() != before.volumes.keys():
        return False
    changed = ((before.volumes[name], each) for name, each in after.volumes.items() if each != before.volumes[name])
    return all(
        new.phase in PASSING and new.holding and (new.failed, new.fault) == (old.failed, old.fault)
        for old, new in changed
    )


class Reporter:
    """All methods run on the event loop."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.last: Report | None = None
        """It is None until all volumes are adopted."""
        self._at_rest: dict[str, VolumeReport] = {}
        """These volumes are described again only after a change, and once a second."""
        self._hold_timer: asyncio.TimerHandle | None = None
        self._has_waited = False
        self._history = HistoryState()
        """As it was a second ago: an entry more must not cause a report."""

    def changed(self) -> None:
        self._at_rest.clear()
        self._node.dirty.set()

    def stepped(self, volume: LocalVolume) -> None:
        """Only this volume has changed."""
        name, machine = volume.label.volume, volume.runtime.machine
        self._at_rest.pop(name, None)
        old = self.last.volumes.get(name) if self.last else None
        if old and old.order == machine.order and {old.phase, machine.phase} <= STARTING:
            self._hold()
        else:
            self._node.dirty.set()

    def renew(self, repeat: bool = False) -> None:
        """`repeat` is true once a second, for what only time changes."""
        if repeat:
            self._history = self._node.history.state()
            self._at_rest.clear()
        before, report = self.last, self.build()
        if is_new := report != before:
            self.last = report
            self._node.members.add(self._node.config.me, 0, report)
        if before is None or self._has_waited or (is_new and not can_wait(before, report)):
            if self._hold_timer is not None:
                self._hold_timer.cancel()
            self._hold_timer, self._has_waited = None, False
            self._node.updates.publish(report)
        elif is_new:
            self._hold()

    def report_now(self) -> None:
        """A node that gets a reply after this call also has the present report, unless it has missed an update."""
        if self.last is not None:
            self._at_rest.clear()
            self._has_waited = True
            self.renew()

    def _hold(self) -> None:
        def end() -> None:
            self._has_waited = True
            self._node.dirty.set()

        self._hold_timer = self._hold_timer or asyncio.get_running_loop().call_later(HOLD_S, end)

    def build(self) -> Report:
        node, view, volumes = self._node, self._node.view, self._node.volumes
        unfit = node.state_check.trouble or node.helper_check.trouble
        unseen = node.expected.unseen(volumes.seen)
        report = Report(
            boot=node.boot,
            host_boot=node.host_boot,
            term=view.term,
            base=node.assign.base if node.assign is not None and node.assign.term == view.term else 0,
            # Without state, its node watch gives it no lease.
            standby=node.standby or node.config.me in node.orders().drained or view.waits_for is not None,
            without_state=view.waits_for is not None,
            unfit=unfit,
            state_unchecked=not node.state_check.has_result,
            state_full=node.state_check.full,
            volumes=self._volumes(unfit),
            version=__version__,
            label_format=label.FORMAT,
            history=self._history,
            unseen=unseen,
            scanning=volumes.is_scanning(misses_volumes=bool(unseen)),
            directives=node.directives.known,
            directives_stored=node.directives.are_stored,
            stopping=node.config.me in node.stopping,
            ordered_luns=tuple(filter(self._can_use, ordered_luns(node.directives.known))),
            link_test=own_link_test(view, node.config.cluster),
            slow=view.reliefs > FREE_RELIEFS or node.responsiveness.is_slow(node.clock.now_ms(), node.hang_ms),
            has_own_problems=node.has_own_problems,
        )
        for feature in node.features:
            report = feature.add_to_report(report)
        return report

    def _volumes(self, unfit: str) -> dict[str, VolumeReport]:
        """`unfit` is the reason why this node can take no volume at all, or ""."""
        seen = self._node.volumes.seen
        at_rest = {name for name, volume in seen.items() if volume.runtime.machine.is_at_rest}
        kept = {name: report for name, report in self._at_rest.items() if name in at_rest}
        found = {name: kept.get(name) or seen[name].report(unfit) for name in sorted(seen)}
        self._at_rest = {name: found[name] for name in at_rest}
        return found

    def _can_use(self, wwid: str) -> bool:
        context = self._node.volumes.node
        return wwid in context.devices and not context.has_outdated_session(wwid)
