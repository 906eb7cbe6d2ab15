"""Collects the problems that all nodes see, and the recent failovers, into one `Overview`."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from hactl.cluster.history.store import TAKEOVER
from hactl.cluster.messages import ProblemReport
from hactl.node import Node
from hactl.notify.evidence import Coverage
from hactl.notify.ledger import SeenProblem
from hactl.notify.policy import DAY_S, LOOK_S, Overview
from hactl.problems import Problem
from hactl.protocol.codec import convert
from hactl.protocol.history import HistoryEntry
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import ClusterStatus, VolumeState, Wanted
from hactl.volume.problems.service import VOLUME_UNKNOWN

STEADY_S = 2.5 * LOOK_S
"""A node that has just returned still reports what it saw while it was cut off."""


def keyed(problems: Iterable[Problem]) -> dict[str, ProblemReport]:
    """Joins the problems that have one identity."""
    found: dict[str, ProblemReport] = {}
    for problem in problems:
        report = convert(ProblemReport, problem)
        if (first := found.get(report.key)) is not None:
            report = replace(first, text=f"{first.text}; {report.text}", planned=first.planned and report.planned)
        found[report.key] = report
    return found


def is_failover(entry: HistoryEntry) -> bool:
    return entry.kind == TAKEOVER and entry.verdict == VolumePhase.SERVING and entry.after_fault


@dataclass(slots=True)
class ProblemSurvey:
    node: Node
    shared: dict[str, ProblemReport] | None = field(default_factory=dict)
    """The next report of this node includes them. None says that it cannot report."""
    _heard_since_s: dict[str, float] = field(default_factory=dict)
    _entries: dict[str, HistoryEntry | None] = field(default_factory=dict)
    """Every entry of the history is decoded only once. It is None unless it is a failover."""

    def peers(self) -> dict[str, dict[str, ProblemReport]]:
        """Returns the other nodes that can report now, with the problems that they share."""
        others = ((name, report) for name, report in self.node.facts().working() if name != self.node.config.me)
        return {name: report.problems for name, report in others if report and report.problems is not None}

    async def read_history(self) -> None:
        entries = {}
        for ident in self.node.history.known():
            if ident in self._entries:
                entries[ident] = self._entries[ident]
            elif entry := self.node.history.entry(ident):
                entries[ident] = entry if is_failover(entry) else None
                await asyncio.sleep(0)  # A long history must not delay a failover.
        self._entries = entries

    def look(self, state: ClusterStatus, observed: Collection[str]) -> Overview:
        """Also shares the problems that other nodes might not see, and those of which this node is the observer."""
        node, me, quorum, peers = self.node, state.me, state.quorum, self.peers()
        now_s, unix_s = node.clock.monotonic_s(), int(node.clock.unix_ms()) // 1000
        own = keyed(state.problem_details)
        self.shared = {key: each for key, each in own.items() if not each.volume or key in observed}
        self._heard_since_s = {name: self._heard_since_s.get(name, now_s) for name in peers}
        steady = [name for name, since_s in self._heard_since_s.items() if now_s - since_s >= STEADY_S]
        sightings = {
            key: SeenProblem(problem=problem, observer="" if quorum and not problem.local else me, quorum=quorum)
            for key, problem in own.items()
        }
        for name in steady:
            for key, problem in peers[name].items():
                sightings.setdefault(key, SeenProblem(problem=problem, observer=name, quorum=quorum))
        started = [volume for volume in state.volumes if volume.wanted == Wanted.STARTED]
        failovers = (entry for entry in self._entries.values() if entry and entry.unix_ms // 1000 > unix_s - 2 * DAY_S)
        return Overview(
            now_s=now_s,
            unix_s=unix_s,
            quorum=quorum,
            sightings=sightings,
            failovers=tuple(failovers),
            unserved={volume.name for volume in started if not volume.is_served}
            | {volume.name for volume in state.missing_volumes},
            in_transit=any(volume.in_transit or volume.state == VolumePhase.RECLAIMING for volume in started),
            coverage=self._coverage(state, sharing={me, *steady}),
        )

    def _coverage(self, state: ClusterStatus, sharing: set[str]) -> Coverage:
        nodes = {member.name for member in state.nodes}
        reporting = {name for name, report in self.node.facts().working() if report and not report.scanning}
        reporting |= {member.name for member in state.nodes if member.votes_only and member.reachable}
        volumes = {volume.name for volume in state.volumes} | {volume.name for volume in state.missing_volumes}
        doubted = {problem.volume for problem in state.problem_details if problem.code == VOLUME_UNKNOWN.code}
        # A primary begins its chores after the grace period, and knows the space after its first inspection.
        serving = (volume for volume in state.volumes if volume.state == VolumeState.SERVING and volume.space)
        checked = {volume.name for volume in serving if not volume.in_transit and volume.name not in doubted}
        return Coverage(
            nodes=nodes,
            unreported=nodes - reporting,
            silent=nodes - sharing,
            volumes=volumes,
            unchecked=volumes - checked,
        )
