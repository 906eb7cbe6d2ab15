"""The simulation itself, and what the random seeds of `python -m tests.sim` leave out."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections import Counter

import pytest

from nodewatch.config.cluster import VOTERS
from nodewatch.config.options import POWER, RESERVATION
from nodewatch.config.parser import NODES_MAX
from nodewatch.config.timing import Timing

from .config import cluster_config, parsed, toml
from .parallel import run_each
from .run import draw_schedule, draw_setup, run_seed
from .scale import watch_cost
from .schedule import KINDS, draw_faults
from .shrink import shrink

CI_SEEDS = 300
RARE_BELOW = 15


def kinds_in(seed: int, often: str = "") -> list[str]:
    schedule, _ = draw_schedule(seed, draw_setup(seed), 3, often)
    return [fault.kind for fault in schedule]


def rare_kinds() -> list[str]:
    """Returns the kinds of faults that strike only a few times in the seeds that CI runs, or never."""
    counts = Counter(kind for seed in range(CI_SEEDS) for kind in kinds_in(seed))
    return sorted(kind for kind in KINDS if counts[kind] < RARE_BELOW)


@pytest.mark.sim
@pytest.mark.parametrize("kind", rare_kinds())
def test_no_promise_is_broken_when_a_rare_kind_of_fault_strikes_often(kind: str) -> None:
    seed = next(seed for seed in itertools.count(1) if kind in kinds_in(seed, often=kind))
    outcome = run_seed(seed, often=kind)
    assert outcome.faults[kind] > 0
    assert not outcome.violation, "\n".join([outcome.violation, *outcome.story[-60:]])


@pytest.mark.sim
def test_in_a_random_seed_faults_strike_volumes_are_taken_over_and_clients_are_served() -> None:
    outcomes = [run_seed(seed) for seed in range(4)]
    for outcome in outcomes:
        assert outcome.faults == Counter(kinds_in(outcome.seed))
        assert outcome.acks > 10 and outcome.reads > 10, "the clients got nothing done"
    assert sum(outcome.takeovers - draw_setup(outcome.seed).volumes for outcome in outcomes) > 4


@pytest.mark.sim
def test_a_seed_replays_exactly_in_another_process_with_other_hashes_and_without_the_shortcuts() -> None:
    again = "from tests.sim.run import run_seed; print('\\n'.join(run_seed(5, trace=True).story))"
    environment = {**os.environ, "PYTHONHASHSEED": "random"}
    other = subprocess.run([sys.executable, "-c", again], env=environment, capture_output=True, text=True, check=True)
    assert other.stdout == "\n".join(run_seed(5, trace=True).story) + "\n"


def test_the_text_of_a_configuration_means_the_same() -> None:
    config = cluster_config(2, links=2, witness=True, levels=(POWER, RESERVATION), distrust=("v1",))
    assert parsed(toml(config)).digest() == config.digest()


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
    assert list(itertools.islice(run_each(str, itertools.count(), processes=1), 2)) == ["0", "1"]


@pytest.mark.sim
def test_the_largest_cluster_sends_less_than_sixteen_voters_and_revokes_as_soon() -> None:
    largest = watch_cost(NODES_MAX, VOTERS, settle_ms=2000)
    sixteen = watch_cost(16, 16, settle_ms=2000, idle_ms=1000)  # Voters send the same in every second.
    assert max(largest.kilobytes) < min(sixteen.kilobytes)
    assert largest.datagram < sixteen.datagram
    assert largest.confirmed_ms < sixteen.confirmed_ms + Timing().heartbeat_ms
