"""Drills of the service itself, with the clients on a network that carries no heartbeats."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.machines.protocols import Lab
from tests.lab.labs import assert_valid, shared_lab

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with shared_lab(request, "servicedrills", "clientnet", hand_on=False) as made:
        yield made


@pytest.mark.long
@pytest.mark.parametrize("name", ["client-network-down", "nfsd-stopped"])
def test_the_median_pause_of_three_runs_meets_the_goal(lab: Lab, name: str) -> None:
    assert_valid(lab, name, runs=3)


def test_a_mixed_load_survives_a_failover(lab: Lab) -> None:
    """The drill `kill-primary` judges the return of the killed node."""
    assert_valid(lab, "mixed-load", to_end=False)
