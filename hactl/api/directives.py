"""Requests that drain a node or switch maintenance mode. `hactl/config/directives.py` explains how they are kept."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Report
from hactl.config.directives import MAINTENANCE, Directive, drain_of
from hactl.errors import NoAnswer, RequestRefused
from hactl.node import Node
from hactl.protocol.nodes import DirectiveIssued, DirectiveRequest, SetDrained
from hactl.protocol.status import MaintenanceStatus

STORED_S = 10.0
LOOK_S = 0.05


def issue(node: Node, request: DirectiveRequest) -> DirectiveIssued:
    """Runs on the leader. Raises RequestRefused."""
    facts = node.facts()
    for name, report in _working(facts):
        if report is None or report.directives is None:
            raise RequestRefused(f"{name} has not reported yet, or runs an older release. Nothing was changed")
    if isinstance(request, SetDrained):
        if request.node not in facts.nodes:
            raise RequestRefused(f"{request.node!r} is not a node that can serve; those are {', '.join(facts.nodes)}")
        subject, until_unix_ms = drain_of(node.config.numbers[request.node]), 0
    else:
        subject = MAINTENANCE
        until_unix_ms = facts.now_unix_ms + request.for_s * 1000 if request.on and request.for_s else 0
    before = node.directives[subject]
    changed = before.in_force(facts.now_unix_ms) != request.on or (request.on and before.until_unix_ms != until_unix_ms)
    if changed:
        node.directives.issue(subject, facts.term, on=request.on, by=request.by, until_unix_ms=until_unix_ms)
        node.changed()
    now = node.directives[subject]
    return DirectiveIssued(changed=changed, subject=subject, term=now.term, number=now.number)


async def await_stored(node: Node, issued: DirectiveIssued) -> None:
    """Raises NoAnswer. A node whose state directory is not writable is not waited for, unless all of them are."""
    wanted = Directive(term=issued.term, number=issued.number)

    def has_stored(report: Report | None) -> bool:
        if report is None or report.directives is None or not report.directives_stored:
            return False
        return report.directives.get(issued.subject, Directive()) >= wanted

    for _ in range(round(STORED_S / LOOK_S)):
        reports = dict(_working(node.facts()))
        able = [name for name, report in reports.items() if report is None or not report.unfit] or list(reports)
        if not (late := [name for name in able if not has_stored(reports[name])]):
            return
        await asyncio.sleep(LOOK_S)
    raise NoAnswer(f"{', '.join(late)} has not stored the change, so it may not last; repeat the command")


def _working(facts: ClusterFacts) -> Iterator[tuple[str, Report | None]]:
    return ((name, each.report) for name, each in facts.nodes.items() if each.alive and each.daemon == "ok")


def maintenance_status(node: Node, facts: ClusterFacts) -> MaintenanceStatus | None:
    if not facts.maintenance:
        return None
    directive = node.directives[MAINTENANCE]
    left_s = (directive.until_unix_ms - facts.now_unix_ms) // 1000 if directive.until_unix_ms else None
    return MaintenanceStatus(by=directive.by, left_s=left_s)
