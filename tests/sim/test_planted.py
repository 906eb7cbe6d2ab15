"""Each planted fault is caught, by the promise that it breaks."""

from __future__ import annotations

import pytest

from .planted import COLD_START_WITH_A_NAMESAKE, PLANTED
from .run import run_seed

CAUGHT_BY = {
    "lease_too_long": ("longer than others count",),
    "vote_not_persisted": ("before it is durable",),
    "preempt_not_read_back": ("believes to own", "have handles that can write"),
    "epoch_reused": ("no recovery", "which was used before"),
    "gate_left_open": ("has the address of",),
    "name_trusted": ("believes to own", "foreign lost its owner"),
    "health_check_blind": ("does not name it",),
    "gate_never_expires": ("which was only waiting",),
    "node_revoked_for_one_lun": ("are healthy, but",),
    "fence_not_loaded": ("an order is forgotten",),
    "power_ignores_maintenance": ("is switched off unordered",),
    "failover_ignores_maintenance": ("in maintenance mode, v",),
}
SEEDS = 60
LIKELY_SEED = {"lease_too_long": 1, "gate_left_open": 3, "health_check_blind": 2, "node_revoked_for_one_lun": 1}
"""The search begins with a seed that has caught the fault before. It goes on if a change has altered that seed."""


@pytest.mark.sim
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_caught(name: str) -> None:
    with PLANTED[name]() as changes:
        first = LIKELY_SEED.get(name, 0)
        for seed in range(first, first + SEEDS):
            outcome = run_seed(seed, **changes)
            if any(promise in outcome.violation for promise in CAUGHT_BY[name]):
                return
            assert not outcome.violation, f"seed {seed} breaks another promise: {outcome.violation}"
    pytest.fail(f"{name} is not caught within {SEEDS} seeds")


def test_the_shipped_code_survives_the_schedule_that_catches_a_trusted_name() -> None:
    assert run_seed(0, **COLD_START_WITH_A_NAMESAKE).violation == ""
