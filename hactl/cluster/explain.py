"""Who would take a volume next, why not the others, and what would happen if nodes failed. `placement/` itself
answers, on a copy of what the leader knows. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from itertools import pairwise

from hactl.cluster import placement
from hactl.cluster.levels import Level, Power, Proof
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.placement import PREFERRED, PlacementPlan
from hactl.errors import RequestRefused
from hactl.protocol.placement import Explain, Explanation, PredictedMove, Succession, Successor
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.quorum import majority
from nodewatch.ipc.view import View


@dataclass(frozen=True, slots=True, kw_only=True)
class VoteCount:
    left: int
    needed: int
    cannot_vote: tuple[str, ...]
    """The reachable voters that cannot store a vote."""


def count_votes(view: View, cluster: ClusterConfig, lost: Collection[str] = ()) -> VoteCount:
    """Counts the votes that a failover could get if the nodes in `lost` failed.

    A node that cannot store its votes still acknowledges heartbeats, so node leases continue. It counts toward no
    election and no revocation. The quorum witness does not replace it, because the witness votes only while the
    reachable voters are one short of a majority, and those include the node that cannot vote.
    """
    uncounted = {*lost, *cluster.non_voters}
    voters = {name: node for name, node in view.nodes.items() if node.state == "alive" and name not in uncounted}
    unable = tuple(sorted(name for name, node in voters.items() if node.cannot_vote))
    witness = bool(cluster.witness) and not unable
    return VoteCount(left=len(voters) - len(unable) + witness, needed=majority(cluster.votes), cannot_vote=unable)


def explain(
    request: Explain, plan: PlacementPlan, facts: ClusterFacts, view: View, cluster: ClusterConfig
) -> Explanation:
    """Raises RequestRefused for an unknown node."""
    lost = set(request.lost) - {""}
    if unknown := lost - view.nodes.keys():
        raise RequestRefused(f"no node {min(unknown)!r}; the nodes are {', '.join(sorted(view.nodes))}")
    votes = count_votes(view, cluster, lost)
    return Explanation(
        volumes=tuple(
            Succession(volume=name, server=facts.holder(name), others=successors(plan, name, facts))
            for name in facts.volumes()
        ),
        after_loss=after_loss(plan, facts, lost),
        votes_left=votes.left,
        votes_needed=votes.needed,
        cannot_vote=votes.cannot_vote,
    )


def successors(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> tuple[Successor, ...]:
    """Every node that does not have the volume, the next one first."""
    reports, ranks = facts.reports_of(volume), placement.ranked(plan, volume, facts)
    others = [name for name in ranks if name != facts.holder(volume)]
    cannot = {name: placement.unfit(name, reports.get(name), facts) for name in others}
    fit = [name for name in others if not cannot[name]]
    before = {}
    for name, after in pairwise(fit):
        differs = (mine != theirs for mine, theirs in zip(ranks[name], ranks[after], strict=True))
        before[name] = next(why for why, here in zip(PREFERRED, differs, strict=True) if here)
    rest = {name: why for name, why in cannot.items() if why}
    rest |= {name: "it is not in the volume's list of nodes" for name in sorted(facts.nodes) if name not in ranks}
    return (
        *(Successor(node=name, before=before.get(name, "")) for name in fit),
        *(Successor(node=name, cannot=why) for name, why in rest.items()),
    )


def after_loss(plan: PlacementPlan, facts: ClusterFacts, lost: Collection[str]) -> tuple[PredictedMove, ...]:
    """Returns where the volumes of these nodes would go if all of the nodes lost their power at once."""

    def gone(proof: Proof) -> ClusterFacts:
        def of(name: str, node: MemberFacts) -> MemberFacts:
            dead = replace(node, alive=False, revoked=True, confirmed=True, safe_in_ms=0, proof=proof)
            return dead if name in lost else node

        return replace(facts, me=me, term=term, nodes={name: of(name, node) for name, node in facts.nodes.items()})

    me, term = facts.me, facts.term
    if me in lost:  # another one leads then, and begins anew
        me, term = next((name for name in sorted(facts.nodes) if name not in lost), ""), term + 1
    first = placement.decide(plan, gone(Proof(reset_in_ms=1 if Level.WATCHDOG in facts.levels else None)))
    provable = {Level.POWER, Level.WATCHDOG} & {*facts.levels}
    last = placement.decide(first, gone(Proof(power=Power.OFF))) if provable else first
    moved = [(name, facts.holder(name)) for name in facts.volumes() if facts.holder(name) in lost]
    given = {name: last.table[name].node for name, _ in moved if name in last.table}
    return tuple(
        PredictedMove(
            volume=name,
            from_=source,
            to=given.get(name, "") if given.get(name) not in lost else "",
            waits=first.blocked.get(name, ""),
        )
        for name, source in moved
    )
