"""Issues directives, and waits until they are stored. `hactl/config/directive_store.py` explains how."""

from __future__ import annotations

import asyncio

from hactl.api.drivers.reboots import reboot_directive
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Report
from hactl.cluster.placement.commands import standing_order
from hactl.cluster.placement.disk_orders import storage_directives
from hactl.config.directives import MAINTENANCE, NO_DIRECTIVE, DirectiveValue
from hactl.config.reboot_order import REBOOT
from hactl.config.storage_orders import SettingsOrder, is_move_due, settings_of
from hactl.errors import NoAnswer
from hactl.node import Node
from hactl.protocol.luns import ChangeStorage
from hactl.protocol.nodes import DirectiveIssued, DirectiveRequest
from hactl.protocol.placement import PlacementReply
from hactl.protocol.rolling import RebootHosts
from hactl.protocol.status import MaintenanceStatus

STORED_S = 10.0
LOOK_S = 0.05


def issue(node: Node, request: DirectiveRequest) -> DirectiveIssued:
    """Raises RequestRefused."""
    facts = node.facts()
    order = standing_order(request, facts)
    issued = node.directives.issue(order.subject, order.directive, facts.term, facts.base)
    return DirectiveIssued(changed=order.changed, subject=order.subject, term=issued.term, number=issued.number)


def issue_order(node: Node, request: ChangeStorage | RebootHosts) -> DirectiveIssued:
    """Raises RequestRefused. The directives travel together, so no disk is shared without its order."""
    facts = node.facts()
    new = (
        {REBOOT: reboot_directive(request, facts)}
        if isinstance(request, RebootHosts)
        else storage_directives(request, facts)
    )
    for subject, directive in new.items():
        issued = node.directives.issue(subject, directive, facts.term, facts.base)
    return DirectiveIssued(changed=True, subject=subject, term=issued.term, number=issued.number)


def order_settings(node: Node, uuid: str, epoch: int, *, moves: bool) -> None:
    """The primary issues this itself. If its host fails before the others know it, the failover does the work."""
    wanted = "started" if moves else ""
    order = SettingsOrder(epoch=epoch, maintenance=node.directives[MAINTENANCE].serial, wanted=wanted)
    if moves or not is_move_due(node.directives.known, uuid, epoch):
        node.directives.issue(settings_of(uuid), order.stored(), node.view.term)
        node.report_now()


async def end_orders(node: Node, *subjects: str) -> None:
    """Raises NoAnswer. A withdrawal needs no leader."""
    standing = [subject for subject in subjects if node.directives[subject].on]
    issued = {subject: node.directives.issue(subject, NO_DIRECTIVE, node.view.term) for subject in standing}
    for subject, ended in issued.items():
        await await_stored(node, DirectiveIssued(changed=True, subject=subject, term=ended.term, number=ended.number))


async def await_stored(node: Node, issued: DirectiveIssued | PlacementReply) -> None:
    """Raises NoAnswer. Every working hactld must know the directive, and must have stored it if it can. Half of the
    nodes must have stored it in any case, or all that are reachable."""

    def knows(report: Report) -> bool:
        return report.directives.get(issued.subject, NO_DIRECTIVE).serial >= (issued.term, issued.number)

    for _ in range(round(STORED_S / LOOK_S)):
        facts = node.facts()
        reachable, reports = {name for name, member in facts.nodes.items() if member.alive}, dict(facts.working())
        informed = {name: report for name, report in reports.items() if report is not None and knows(report)}
        stored = {name for name, report in informed.items() if report.directives_stored}
        unable = {name for name, report in informed.items() if report.state_full or report.unfit}
        if reports.keys() <= stored | unable and len(stored) >= min((len(facts.nodes) + 1) // 2, len(reachable)):
            return
        await asyncio.sleep(LOOK_S)
    late = ", ".join(sorted(reachable - stored))
    raise NoAnswer(f"{late} has not stored the change, so it may not last; repeat the command")


async def store_settings(node: Node, subject: str, settings: DirectiveValue | None) -> DirectiveIssued:
    """Stores settings on all nodes and reads them back. None removes them. Raises NoAnswer."""
    directive, wanted = node.directives[subject], settings.stored() if settings else NO_DIRECTIVE
    if changed := wanted.value != directive.value:
        directive = node.directives.issue(subject, wanted, node.view.term)
    issued = DirectiveIssued(changed=changed, subject=subject, term=directive.term, number=directive.number)
    await await_stored(node, issued)
    if node.directives[subject].value != wanted.value:
        raise NoAnswer("another node had newer settings, or has changed them meanwhile; repeat the command")
    return issued


def maintenance_status(node: Node, facts: ClusterFacts) -> MaintenanceStatus | None:
    if not facts.maintenance:
        return None
    directive = node.directives.counted(MAINTENANCE, facts.now_ms)
    left_s = directive.left_ms(facts.now_unix_ms) // 1000 if directive.until_unix_ms else None
    return MaintenanceStatus(by=directive.by, left_s=left_s)
