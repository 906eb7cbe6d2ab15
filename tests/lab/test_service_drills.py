"""Drills of the service itself, with the clients on a network that carries no heartbeats."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.machines.protocols import Lab
from tests.lab.labs import assert_valid, served_lab

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("servicedrills", "clientnet") as made:
        yield made


@pytest.mark.parametrize("name", ["nfsd-stopped", "client-network-down"])
def test_the_median_pause_of_three_runs_meets_the_goal(lab: Lab, name: str) -> None:
    assert_valid(lab, name, runs=3)


@pytest.mark.parametrize("name", ["volume-stays", "mixed-load"])
def test_a_drill_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name)
