"""Clusters of three nodes with one volume, as the leader may see them; and nodes as node watch shows them."""

from __future__ import annotations

from dataclasses import replace

from hactl.api.leading import LeaderCommands
from hactl.cluster import placement
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import OrderNumber, Report, VolumeReport
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.placement.commands import placement_order, standing_order
from hactl.config.directives import Directive
from hactl.config.orders import orders_in_force
from hactl.protocol.handling import handlers_of
from hactl.protocol.nodes import DirectiveRequest
from nodewatch.ipc.view import LinkView, NodeView

FOR_LEADER = {kind.VERB: kind for kind in handlers_of(LeaderCommands(None))}
FOLLOWS_ALL = OrderNumber(term=99, number=0)


def volume(phase: str = "standby", **more: object) -> VolumeReport:
    """Of a node that follows the newest order, whichever it is."""
    plain = VolumeReport(
        phase=phase,
        holding=phase != "standby",
        ready=True,
        why="",
        order=FOLLOWS_ALL,
        epoch=4,
        owner="n1",
        wanted="started",
    )
    return replace(plain, **more)  # type: ignore[arg-type]


def node(report: VolumeReport | None = None, **more: object) -> MemberFacts:
    whole = Report(boot="b", term=3, standby=False, volumes={"v1": report or volume()}, directives={}, ordered_luns=())
    return replace(MemberFacts(alive=True, report=whole), **more)  # type: ignore[arg-type]


def gone(safe_in_ms: int = 900, *, confirmed: bool = True) -> MemberFacts:
    return MemberFacts(alive=False, revoked=True, confirmed=confirmed, safe_in_ms=safe_in_ms, heard_unix_ms=10)


def facts(now_ms: int = 100_000, term: int = 3, **nodes: MemberFacts) -> ClusterFacts:
    return ordered(ClusterFacts(me="n2", term=term, now_ms=now_ms, now_unix_ms=now_ms, nodes=nodes), {})


def ordered(seen: ClusterFacts, directives) -> ClusterFacts:
    numbers = {name: int(name[1:]) for name in seen.nodes}
    return replace(seen, orders=orders_in_force(directives, numbers, seen.now_unix_ms))


SERVED = {"n1": node(volume("serving")), "n2": node(), "n3": node()}


class Leading:
    """Keeps what a leader keeps between decisions: the plan and the directives."""

    def __init__(self, seen: ClusterFacts) -> None:
        self.directives: dict[str, Directive] = {}
        self.plan = placement.begin(seen.term, seen)
        self.decide(seen)

    def decide(self, seen: ClusterFacts) -> PlacementPlan:
        self.seen = seen
        self.plan = placement.decide(self.plan, ordered(seen, self.directives))
        self.directives = self.directives | dict(self.plan.ended)
        return self.plan

    def command(self, verb: str, **args: str) -> PlacementPlan:
        request, seen = FOR_LEADER[verb].from_args(args), ordered(self.seen, self.directives)
        standing = isinstance(request, DirectiveRequest)
        order = standing_order(request, seen) if standing else placement_order(request, self.plan, seen)
        number = seen.orders[order.subject].number + 1
        self.directives = self.directives | {order.subject: replace(order.directive, term=seen.term, number=number)}
        return self.decide(self.seen)


def view(*hears_us: bool | None, **more: object) -> NodeView:
    """A node that is alive; one link for each of `hears_us`."""
    plain = NodeView(
        state="alive",
        generation=7,
        heard_ms_ago=100,
        daemon="ok",
        revoked=False,
        confirmed=False,
        safe_in_ms=None,
        gave_up=False,
        why="",
        rtt_ms=None,
        links=tuple(LinkView(address="", state="up", hears_us=each) for each in hears_us),
    )
    return replace(plain, **more)  # type: ignore[arg-type]
