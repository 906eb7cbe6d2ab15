"""Decides the next step of an order to change a volume's LUNs. Pure.

Every node computes the same step from the reports. The primary begins the change, and then copies and releases what its
label says. The leader does the rest, and the status and the command show the step.

Rules
  O1  The label is the authority. A change begins only while the label names exactly the LUNs that the order expects.
  O2  A change begins at most once. The leader closes the order when the change has begun, is refused or is overdue.
  O3  An order ends only on a report that the newest primary made after it had learned that the order is closed. That
      primary can no longer begin it, so a disk that its committed label lacks can be withdrawn.
  O4  An order erases nothing that the volume has not owned. A new LUN must be empty.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from fencing.errors import some
from fencing.settings import ServingSettings
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import OrderReport
from hactl.cluster.placement.disk_orders import BEGIN_MS
from hactl.config.directives import MAINTENANCE
from hactl.config.local_disks import is_local, local_disks
from hactl.config.storage_orders import SettingsOrder, StorageOrder, storage_of
from hactl.protocol.codec import convert
from hactl.protocol.phases import VolumePhase

SCAN_MS = 15_000
"""A node finds a LUN of an array within this time, if the LUN is mapped to it."""


@dataclass(frozen=True, slots=True)
class Await:
    """`blocked` means that the wait may need an administrator."""

    text: str
    blocked: bool = False


@dataclass(frozen=True, slots=True)
class BeginChange:
    text: str
    primary: str


@dataclass(frozen=True, slots=True)
class CloseOrder:
    text: str
    failure: str = ""


@dataclass(frozen=True, slots=True)
class MoveForChange:
    text: str
    target: str


@dataclass(frozen=True, slots=True)
class EndOrder:
    text: str
    after: tuple[str, ...]
    withdraw: tuple[str, ...]


ChangeStep = Await | BeginChange | CloseOrder | MoveForChange | EndOrder


def next_step(order: StorageOrder, volume: str, facts: ClusterFacts, backups: Sequence[str]) -> ChangeStep:
    """`backups` are the nodes that could take the volume now, the best first."""
    primary = facts.holder(volume)
    if (report := _report_of(primary, volume, facts)) is None:
        return Await("the change of its LUNs waits for the volume's primary")
    if order.begin_by_unix_ms:
        directive = replace(facts.orders[storage_of(facts.uuid(volume))], until_unix_ms=order.begin_by_unix_ms)
        return _begin(order, directive.left_ms(facts.now_unix_ms), report, (primary, *backups), facts)
    layout = report.layout
    if layout.needs_move:
        reports = facts.reports_of(volume)
        taken, needed = reports[primary].luns, reports[primary].luns_next
        return _move(layout.change, order, volume, facts, [n for n in backups if taken != needed == reports[n].luns])
    if layout.change:
        copy = facts.reports_of(volume)[primary].copy
        return Await(f"{layout.change}: {copy.percent} % copied" if copy else layout.change)
    disks = local_disks(facts.orders.directives, facts.orders.numbers)
    staying, released = disks.keys() & layout.wwids, (disks.keys() & order.local) - set(layout.wwids)
    offered = [wwid for wwid in staying & set(order.local) if _is_offered(wwid, disks[wwid].node, facts)]
    able = [name for name in backups if not _unseen(offered, name, facts)]
    if report.outdated_sessions:
        return _move(f"{primary} still uses a former storage address", order, volume, facts, able)
    unchanged = {disks[wwid].node for wwid in offered if disks[wwid].leg}.difference(order.readdressed)
    if primary in order.readdressed and unchanged:
        return _move(f"{primary} has a new address", order, volume, facts, [n for n in able if n in unchanged])
    hosts = {disks[wwid].node for wwid in staying if disks[wwid].leg}
    if primary in {disks[wwid].node for wwid in released if disks[wwid].leg} - hosts and hosts.intersection(backups):
        return _move(f"{primary} has given up its leg", order, volume, facts, [n for n in backups if n in hosts])
    return EndOrder("the change of its LUNs ends", layout.wwids, tuple(sorted(released)))


def settings_step(order: SettingsOrder, volume: str, facts: ClusterFacts, backups: Sequence[str]) -> ChangeStep | None:
    """Returns None once the settings are in effect, or will be when the volume starts."""
    if facts.latest(volume).epoch > order.epoch or facts.wanted(volume) == "stopped":
        return None
    primary, why = facts.holder(volume), "its settings changed"
    if not primary or facts.reports_of(volume)[primary].phase not in (VolumePhase.SERVING, VolumePhase.RECLAIMING):
        return Await(why)
    return _move(why, order, volume, facts, [name for name in backups if name != primary])


def has_prepared_settings(target: str, volume: str, facts: ClusterFacts) -> bool:
    reports = facts.reports_of(volume)
    own, wanted = (convert(ServingSettings, reports[node]) for node in (target, facts.holder(volume) or target))
    return own == wanted and not reports[target].preparing


def _report_of(primary: str, volume: str, facts: ClusterFacts) -> OrderReport | None:
    """O3."""
    if primary not in dict(facts.working()) or facts.nodes[primary].revoked:
        return None
    report, serial = facts.reports_of(volume)[primary].ordered, facts.orders[storage_of(facts.uuid(volume))].serial
    return report if report and (report.serial, report.epoch) == (serial, facts.latest(volume).epoch) else None


def _begin(
    order: StorageOrder, left_ms: int, report: OrderReport, servers: Sequence[str], facts: ClusterFacts
) -> ChangeStep:
    """`servers` begins with the primary. A node that does not see all LUNs of a volume cannot take it over."""
    if order.edit.holds_for(report.layout.staying):
        return CloseOrder(report.layout.change or "the change of its LUNs has begun")
    if report.refusal:
        return _give_up(report.refusal)
    if set(report.layout.wwids) != set(order.before):
        return _give_up("the LUNs of the volume have changed since the command was given. Nothing was changed")
    for name in servers:
        unseen = _unseen(order.edit.new, name, facts)
        if not all(map(is_local, unseen)) and left_ms < BEGIN_MS - SCAN_MS:
            return _give_up(f"{name} does not see {some(unseen)}: map it to all nodes first. Nothing was changed")
        if unseen:
            text = "; ".join([f"{name} does not see {some(unseen)} yet", *_troubles(unseen, facts)])
            return Await(text) if left_ms > 0 else _give_up(f"{text}. The volume keeps its LUNs")
    if left_ms <= 0:
        return _give_up(f"the change did not begin within {BEGIN_MS // 1000} s. The volume keeps its LUNs")
    return BeginChange(f"{servers[0]} checks the LUNs, and writes the change to the label", servers[0])


def _give_up(failure: str) -> CloseOrder:
    return CloseOrder("the change of its LUNs cannot begin", failure)


def _move(
    why: str, order: StorageOrder | SettingsOrder, volume: str, facts: ClusterFacts, targets: Sequence[str]
) -> ChangeStep:
    if facts.pending(volume) is not None:
        return Await(why)
    if facts.maintenance and facts.orders[MAINTENANCE].serial != order.maintenance:
        return Await(f"{why}; the move waits for `hactl maintenance off`", blocked=True)
    return (
        MoveForChange(why, targets[0]) if targets else Await(f"{why}; no node is ready for the move yet", blocked=True)
    )


def _unseen(wwids: Sequence[str], node: str, facts: ClusterFacts) -> list[str]:
    report = facts.nodes[node].report
    return sorted(set(wwids) - set((report and report.ordered_luns) or ()))


def _is_offered(wwid: str, host: str, facts: ClusterFacts) -> bool:
    report = dict(facts.working()).get(host)
    return report is not None and wwid not in (report.lost_disks or ())


def _troubles(wwids: Sequence[str], facts: ClusterFacts) -> list[str]:
    reported = ((name, report.disk_troubles or {}) for name, report in facts.working() if report)
    return [f"on {name}, {troubles[wwid]}" for name, troubles in reported for wwid in wwids if wwid in troubles]
