"""One seed from start to recovery, and many of them."""

from __future__ import annotations

import multiprocessing
import random
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from typing import Any

from nodewatch.config.timing import Timing

from .cluster import Cluster, seams
from .faults import Fault, Faults, draw_faults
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


def draw_setup(seed: int) -> Setup:
    dice = random.Random(f"setup {seed}")
    nodes = dice.choice((3, 3, 3, 3, 3, 3, 3, 3, 4, 5))
    return Setup(
        nodes=nodes,
        links=dice.choice((1, 1, 1, 2)),
        volumes=dice.choice((1, 1, 2, 3)),
        persists=dice.random() < 0.85,
        timing=dice.choice(TIMINGS),
        non_voters=dice.choice((0, nodes - 3)),
        aborts=dice.random() < 0.85,
        queue_s=dice.choice((0, 0, 12, 120)),
    )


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
    drawn, whole = draw_faults(seed, setup.nodes, storms, often)
    world = World(seed, trace=trace)
    outcome = Outcome(seed=seed)
    began = time.process_time()
    with seams(world):
        cluster = Cluster(world, **{**asdict(setup), "timing": setup.timing, **changes})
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
    outcome.faults = faults.struck
    cluster.start()
    world.run_until(whole)
    outcome.in_transit = faults.in_transit
    cluster.checker.nothing_unhandled()
    faults.heal()
    outcome.recovery_ms = _recover(world, cluster, faults.excused)
    if faults.heal_lasting():
        outcome.recovery_ms = max(outcome.recovery_ms, _recover(world, cluster, set()))
    cluster.checker.at_the_end()


def _recover(world: World, cluster: Cluster, excused: set[str]) -> float:
    """Returns how many ms it takes until every client is served, without an administrator."""
    begin = world.now
    while (missing := cluster.unsettled(begin, excused)) is not None:
        if world.now > begin + RECOVERY_MS:
            without = f" without {', '.join(sorted(excused))}" if excused else ""
            world.fail(f"no recovery{without} within {RECOVERY_MS / 1000:.0f} s: {missing}")
        world.run_until(world.now + 100)
        cluster.checker.nothing_unhandled()
    return world.now - begin


def run_many(seeds: Iterable[int], *, storms: int = 3, often: str = "", processes: int = 1) -> Iterable[Outcome]:
    """Outcomes in the order in which the seeds end. `seeds` may be infinite."""
    work = ((seed, storms, often) for seed in seeds)
    if processes <= 1:
        yield from map(_run_one, work)
        return
    with multiprocessing.get_context("fork").Pool(processes) as pool:
        yield from pool.imap_unordered(_run_one, work, chunksize=4)


def _run_one(work: tuple[int, int, str]) -> Outcome:
    seed, storms, often = work
    return run_seed(seed, storms=storms, often=often)
