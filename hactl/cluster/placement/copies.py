"""Which nodes hold the data of a volume on local disks, and which of them it cannot do without. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from fencing.label import MemberState
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import VolumeReport
from hactl.config.local_disks import local_disks


@dataclass(frozen=True, slots=True, kw_only=True)
class Copies:
    """All fields are empty for a volume without local disks."""

    hosts: dict[str, str] = field(default_factory=dict)
    """The node of each local disk, by WWID."""
    complete: tuple[str, ...] = ()
    """The nodes whose leg is complete, whether or not they are running."""
    only: str | None = None
    """The node that has the only complete leg."""
    needed: tuple[str, ...] = ()
    """The volume stops if one of these nodes does."""


def copies_of(volume: str, facts: ClusterFacts) -> Copies:
    if not any(report.members for report in facts.reports_of(volume).values()):
        return Copies()
    report, disks = newest_report(volume, facts), local_disks(facts.orders.directives, facts.orders.numbers)
    states = report.members
    hosts = {wwid: disks[wwid].node for wwid in states if wwid in disks and disks[wwid].node}
    complete = {wwid for wwid, state in states.items() if state == MemberState.COMPLETE}
    silent = {wwid for wwid, state in report.mirror.items() if state != states.get(wwid)}
    working = {wwid for wwid in states.keys() - silent if wwid not in hosts or _is_alive(hosts[wwid], facts)}

    # Counting every disk errs on the safe side: three of four are always a majority.
    votes = report.legs.votes if report.legs else dict.fromkeys(states, 1)

    def survives(node: str) -> bool:
        left = {wwid for wwid in working if hosts.get(wwid) != node}
        return 2 * sum(votes.get(wwid, 0) for wwid in left) > sum(votes.values()) and bool(left & complete)

    return Copies(
        hosts=hosts,
        complete=tuple(sorted({hosts[wwid] for wwid in complete & hosts.keys()})),
        only=hosts.get(min(complete)) if len(complete) == 1 else None,
        needed=tuple(sorted(node for node in {hosts[wwid] for wwid in working & hosts.keys()} if not survives(node))),
    )


def newest_report(volume: str, facts: ClusterFacts) -> VolumeReport:
    """The primary reports the label that it has committed, which the others read only later."""
    holder = next((name for name in facts.holders(volume) if facts.nodes[name].alive), None)
    return facts.reports_of(volume)[holder] if holder else facts.latest(volume)


def _is_alive(name: str, facts: ClusterFacts) -> bool:
    return name in facts.nodes and facts.nodes[name].alive


def volume_on(wwid: str, facts: ClusterFacts) -> str | None:
    """Returns the volume whose newest label names this local disk."""
    return next((volume for volume in facts.volumes() if wwid in newest_report(volume, facts).members), None)


def removal_blocker(node: str, facts: ClusterFacts, *, force: bool) -> str | None:
    """Returns why this node must stay in the cluster. A running node takes its disks with it, as a dead one did."""
    for volume in facts.volumes():
        copies = copies_of(volume, facts)
        replace = f"run `hactl volume replace-lun {volume} {node} ...` first"
        if node == copies.only:
            return f"{node} has the only complete leg of volume {volume}; wait until the other leg is complete"
        if node in copies.needed:
            return f"volume {volume} would stop without the disk of {node}; see `hactl status`"
        if node in copies.hosts.values() and not force:
            return f"{node} has a disk of volume {volume}: {replace}, or use --force"
    return None
