"""One seed from start to recovery, and many of them."""

from __future__ import annotations

import gc
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from nodewatch.config.options import POWER, RESERVATION
from nodewatch.config.timing import Timing

from .cluster import Cluster, seams
from .faults import Faults
from .locks import DEAD_OWNER
from .obedience import MaintenanceHolds, OrdersHold
from .orders import SPREAD_MS, Kind
from .schedule import Fault, draw_faults
from .service import HealthyVolumesStay
from .world import Violation, World

RECOVERY_MS = 30_000.0
TIMINGS = (
    Timing(),
    Timing(),
    Timing(),
    Timing(heartbeat_ms=100, overdue_ms=400, lease_ms=1600),
    Timing(heartbeat_ms=300, overdue_ms=1000, lease_ms=2500, gate_slack_ms=600, drift_percent=2),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What a seed determines besides the faults."""

    nodes: int
    links: int
    volumes: int
    persists: bool
    timing: Timing
    non_voters: int
    aborts: bool
    queue_s: int
    together: bool
    witness: bool
    levels: tuple[str, ...]
    distrust: tuple[str, ...]
    locks: bool = True


def draw_setup(seed: int) -> Setup:
    dice = random.Random(f"setup {seed}")
    nodes = dice.choice((2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5))
    levels = dice.choice(((RESERVATION,), (RESERVATION,), (RESERVATION, POWER), (POWER, RESERVATION)))
    return Setup(
        nodes=nodes,
        links=dice.choice((1, 1, 1, 2)),
        volumes=dice.choice((1, 1, 2, 3)),
        persists=dice.random() < 0.85,
        timing=dice.choice([each for each in TIMINGS if nodes > 2 or not each.witness_violations()]),
        non_voters=dice.choice((0, max(0, nodes - 3))),
        aborts=dice.random() < 0.85,
        queue_s=dice.choice((0, 0, 12, 120)),
        together=dice.random() < 0.5,
        witness=nodes == 2,
        levels=levels,
        distrust=("v1",) if POWER in levels and dice.random() < 0.2 else (),
    )


def draw_schedule(seed: int, setup: Setup, storms: int, often: str) -> tuple[list[Fault], float]:
    return draw_faults(seed, setup.nodes, storms, often, volumes=setup.volumes, administrator=True)


@dataclass(slots=True, kw_only=True)
class Outcome:
    """`violation` is empty if every promise was kept; `real_s` is CPU time."""

    seed: int
    violation: str = ""
    story: list[str] = field(default_factory=list)
    virtual_ms: float = 0.0
    faults: Counter[str] = field(default_factory=Counter)
    in_transit: int = 0
    """Faults that struck in the middle of a takeover or move."""
    real_s: float = 0.0
    recovery_ms: float = 0.0
    takeovers: int = 0
    acks: int = 0
    reads: int = 0
    events: int = 0


def run_seed(
    seed: int,
    *,
    storms: int = 3,
    often: str = "",
    schedule: list[Fault] | None = None,
    trace: bool = False,
    **changes: Any,
) -> Outcome:
    """`schedule` replaces the faults of the seed; `changes` are for the Cluster."""
    setup = draw_setup(seed)
    if "nodes" in changes:
        setup = replace(setup, nodes=changes["nodes"], witness=changes["nodes"] == 2, non_voters=0)
    drawn, whole = draw_schedule(seed, setup, storms, often)
    world = World(seed, trace=trace)
    outcome = Outcome(seed=seed)
    began = time.process_time()
    with seams(world):
        gc.collect()  # The coroutines of an earlier run must not be finalized in the middle of this one.
        cluster = Cluster(world, **{**asdict(setup), "timing": setup.timing, **changes})
        for lock in cluster.locks.values():
            lock.stalls = seed % 10 == 7
        try:
            _live(world, cluster, drawn if schedule is None else schedule, whole, outcome)
        except Violation as violation:
            outcome.violation = violation.what
        if trace or outcome.violation:
            outcome.story = world.story()
        outcome.real_s = time.process_time() - began
        outcome.virtual_ms = world.now
        outcome.events = world.events
        checker = cluster.checker
        outcome.takeovers, outcome.acks, outcome.reads = checker.takeovers, checker.acks, checker.reads
        cluster.bury()
    return outcome


def _live(world: World, cluster: Cluster, schedule: list[Fault], whole: float, outcome: Outcome) -> None:
    faults = Faults(cluster, schedule)
    conditions, orders, administrator = faults.conditions, faults.orders, faults.administrator
    orders_hold = OrdersHold(cluster, conditions, orders)
    invariants = [orders_hold, MaintenanceHolds(cluster, orders), HealthyVolumesStay(cluster, conditions, orders)]
    cluster.observers.start(world, [conditions, orders, *invariants])
    cluster.outages.may_be_stopped = lambda volume: orders.possible(Kind.STOP, volume)
    outcome.faults = faults.struck
    cluster.start()
    world.run_until(whole)
    outcome.in_transit = faults.in_transit
    cluster.checker.nothing_unhandled()
    faults.heal()
    for lock in cluster.locks.values():
        lock.stalls = False  # No new fault may begin while the recovery is timed.
    if not faults.has_lasting and orders.any_outstanding():
        _recover(cluster, lambda since: _unsettled_under_orders(cluster, faults, orders_hold, since))
    administrator.withdraw_all()

    def unsettled(since: float) -> str | None:
        missing = cluster.unsettled(since, faults.excused)
        return missing if faults.has_lasting else missing or administrator.unfinished()

    outcome.recovery_ms = _recover(cluster, unsettled, faults.excused)
    if faults.heal_lasting():
        outcome.recovery_ms = max(outcome.recovery_ms, _recover(cluster, unsettled))
    cluster.checker.at_the_end()


def _unsettled_under_orders(cluster: Cluster, faults: Faults, orders_hold: OrdersHold, since: float) -> str | None:
    """Nothing is expected of a node that may be fenced, or of a volume that may be stopped or has no node left."""
    orders = faults.orders
    if faults.conditions.calm_ms() < SPREAD_MS:
        return "the daemons do not keep running"
    hosts = cluster.hosts.values()
    kept_off = any(host.switched_off and orders.possible(Kind.POWER, host.name) for host in hosts)
    if kept_off and any(host.watch.alive and not host.watch.core.state.has_state for host in hosts):
        return None
    excused = {name for name in cluster.numbers if orders.possible(Kind.FENCE, name)}
    placeable = orders.unrestricted_hosts()
    excused |= {volume for volume in cluster.volumes if orders.possible(Kind.STOP, volume) or not placeable}
    return faults.administrator.unfinished() or cluster.unsettled(since, excused) or orders_hold.unfulfilled()


def _recover(cluster: Cluster, unsettled: Callable[[float], str | None], excused: Iterable[str] = ()) -> float:
    """Returns how many ms it takes until nothing is missing."""
    world, begin = cluster.world, cluster.world.now
    while (missing := unsettled(begin)) is not None:
        if world.now > begin + RECOVERY_MS and missing != DEAD_OWNER:
            without = f" without {', '.join(sorted(excused))}" if excused else ""
            world.fail(f"no recovery{without} within {RECOVERY_MS / 1000:.0f} s: {missing}")
        world.run_until(world.now + 100)
        cluster.checker.nothing_unhandled()
    return world.now - begin
