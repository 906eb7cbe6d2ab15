"""The rounds of the soak in which an administrator gives an order. Pure.

Such a round gives the order, disturbs the cluster, checks that the order still holds, and withdraws it.
"""

import random
from dataclasses import dataclass
from typing import Any

from hwlab.machines.topology import HostRole, Topology

Step = dict[str, Any]
HOLD_S = 5.0
SETTLED_S = 120.0
RESTARTS = (("kill-controller", "nodes"), ("kill-nodewatch", "leader"), ("kill", "leader"))
"""Each fault makes the leader forget whatever it kept only in memory."""
OUTAGES = tuple(
    (kind, "primary") for kind in ("stop-daemon", "hang-controller", "pause", "kill-nodewatch", "cut-from-nodes")
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    give: str
    """The arguments of `hactl`."""
    holds: Step
    """The step that succeeds only while the order is in force."""
    withdraw: str
    moves_max: int | None = None
    faults: tuple[tuple[str, str], ...] = RESTARTS


def _shown(condition: str, role: str = "primary") -> Step:
    return {"expect": condition, "on": role, "deadline_s": 30.0, "hold_s": HOLD_S}


ORDERS = {
    "maintenance": Order(
        give="maintenance on --for 20m",
        holds=_shown("maintenance"),
        withdraw="maintenance off",
        moves_max=0,
        faults=(*RESTARTS, *OUTAGES),
    ),
    "drain": Order(give="node drain {primary}", holds=_shown("drained"), withdraw="node resume {primary}"),
    # The leader cannot fence itself.
    "fence": Order(give="fence {follower} --yes", holds=_shown("fenced", "follower"), withdraw="unfence {follower}"),
    "stop": Order(give="volume stop {volume}", holds=_shown("stopped"), withdraw="volume start {volume}"),
    "timing": Order(
        give="config set overdue_ms=1600 lease_ms=2500",
        holds={"command": ["sh", "-c", "hactl config show | grep -x 'lease_ms = 2500'"], "on": "nodes"},
        withdraw="config set overdue_ms=800 lease_ms=1700",
    ),
}


def has_live_timing(topology: Topology) -> bool:
    """Whether the cluster has the default timing, and `hactl config set` can change it."""
    return not (topology.timing or topology.engine or topology.sections or topology.with_role(HostRole.VOTER))


def order_of(seed: int, turn: int, *, live_timing: bool) -> str:
    """Returns the order of a seed's `turn`-th such round. Every order is given once before any is repeated."""
    names = [name for name in ORDERS if live_timing or name != "timing"]
    cycle, place = divmod(turn, len(names))
    return random.Random(f"{seed}/orders/{cycle}").sample(names, len(names))[place]


def around(order: Order, disturbance: list[Step]) -> list[Step]:
    """Returns the steps that give the order before a disturbance, and check and withdraw it afterwards."""
    return [
        {"command": ["hactl", *order.give.split()], "on": "third", "start": True},
        {**order.holds, "hold_s": 0.0} if "expect" in order.holds else order.holds,
        # The lock contender is the first to reach a server that returns.
        {"fault": "lag", "on": "client"},
        *disturbance,
        {"expect": "settled", "deadline_s": SETTLED_S},
        # Ending maintenance mode before the primary has recovered would rightly move the volume.
        *([{"expect": "serving", "deadline_s": SETTLED_S}] if order.moves_max == 0 else []),
        {"fault": "no-lag", "on": "client"},
        order.holds,
        {"command": ["hactl", *order.withdraw.split()], "on": "backup", "repair": True},
    ]
