"""The shipped code under simulated misfortune. `make sim` runs a thousand seeds, `make soak` runs for hours.

SIM_SEEDS=N runs N seeds here. A failing seed prints itself; see docs/testing/simulation.md.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import sys

import pytest

from nodewatch.config.cluster import VOTERS
from nodewatch.config.parser import NODES_MAX
from nodewatch.config.timing import Timing

from .run import draw_schedule, draw_setup, run_many, run_seed
from .scale import watch_cost
from .schedule import KINDS, draw_faults
from .shrink import shrink

pytestmark = pytest.mark.sim

SEEDS = int(os.environ.get("SIM_SEEDS", "8"))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_and_every_client_is_served_again(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.violation, "\n".join([f"seed {seed}: {outcome.violation}", *outcome.story[-60:]])
    assert outcome.acks > 10 and outcome.reads > 10, "the clients got nothing done"


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_no_promise_is_broken_when_one_kind_of_fault_strikes_often(kind: str) -> None:
    schedules = ((seed, draw_schedule(seed, draw_setup(seed), 3, kind)[0]) for seed in itertools.count(1))
    seed = next(seed for seed, schedule in schedules if any(fault.kind == kind for fault in schedule))
    outcome = run_seed(seed, often=kind)
    assert outcome.faults[kind] > 0
    assert not outcome.violation, "\n".join([outcome.violation, *outcome.story[-60:]])


def test_the_simulation_does_take_volumes_over() -> None:
    assert sum(run_seed(seed).takeovers - draw_setup(seed).volumes for seed in range(4)) > 4


def test_a_seed_replays_exactly_also_in_another_process_with_other_hashes() -> None:
    again = "from tests.sim.run import run_seed; print('\\n'.join(run_seed(5, trace=True).story))"
    stories = [
        subprocess.run(
            [sys.executable, "-c", again],
            env={**os.environ, "PYTHONHASHSEED": hashes},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hashes in ("1", "2")
    ]
    assert stories[0] == stories[1]
    assert "".join(stories[0].split()) == "".join("".join(run_seed(5, trace=True).story).split())


def test_a_schedule_shrinks_to_the_faults_that_matter() -> None:
    schedule, _ = draw_faults(3, 3, 4)
    culprits = {schedule[1], schedule[-2]}

    def breaks(part: list[object]) -> bool:
        kinds = [(fault.at, fault.kind) for fault in part]  # type: ignore[attr-defined]
        return all((culprit.at, culprit.kind) in kinds for culprit in culprits)

    smallest = shrink(schedule, breaks)  # type: ignore[arg-type]
    assert [(fault.at, fault.kind) for fault in smallest] == sorted((f.at, f.kind) for f in culprits)
    assert all(fault.lasts <= 50 for fault in smallest)


def test_seeds_without_an_end_are_run_one_after_the_other() -> None:
    outcomes = iter(run_many(itertools.count(), storms=1))
    assert next(outcomes).seed == 0


def test_the_largest_cluster_sends_less_than_sixteen_voters_and_revokes_as_soon() -> None:
    largest, sixteen = watch_cost(NODES_MAX, VOTERS), watch_cost(16, 16)
    assert max(largest.kilobytes) < min(sixteen.kilobytes)
    assert largest.datagram < sixteen.datagram
    assert largest.confirmed_ms < sixteen.confirmed_ms + Timing().heartbeat_ms
