"""Drills that take long, are seldom needed, or play on other topologies; test_cluster.py has the others."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.machines.protocols import Lab
from hwlab.runner.drillfile import load_drill
from tests.lab.labs import assert_valid, fresh_lab, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]

NAMES = (
    # The simulation plays the like thousands of times (tests/sim/faults.py).
    "hang-controller",
    "stop-controller",
    "cut-one-way-out",
    "cut-all",
    # tests/golden/protocol has their decisions.
    "cut-one-way",
    "double-failure",
    # `stale-read` with wrong clocks.
    "drift",
    "flap",
    "starved",
    "starved-controller",
    "saturated",
    "stop-node",
    "maintenance",
    "lock-outages",
    "lock-outages-maintenance",
    "full-root-disk",
    "planned-moves",
    "restart-all",
    "target-power-loss",
    "target-power-loss-volatile",
    "volume-stays",
    "late-write",
    "late-write-socket",
    "path-return-new-isid",
    "array-pause-relogin",
    # The first of these compiles a kernel.
    "nvme-kill-primary",
    "nvme-fenced-event",
    "nvme-fenced-unplugged",
    "nvme-target-power-loss",
    "nvme-late-write",
    "nvme-path-loss",
    "watchdog-fence",
)
SHORT_S = {"flap": 16.0, "starved": 60.0, "starved-controller": 60.0, "saturated": 40.0}
"""Drills that take a minute or ten are played shorter here; their own length is for `make drill`."""
RUNS = {"nvme-kill-primary": 5}


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with served_lab(f"drills{request.param}", request.param) as made:
        yield made


@pytest.mark.parametrize(
    ("lab", "name"),
    [pytest.param(load_drill(name).topology or "default", name, id=name) for name in NAMES]
    + [("nonvoters", name) for name in ("kill-primary", "stale-read", "planned-move")]
    + [("local", name) for name in ("silent-controllers", "stalled-root-disks")]
    + [("xfs", name) for name in ("mixed-load", "volume-stays")],
    indirect=["lab"],
)
def test_a_drill_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name, SHORT_S.get(name), runs=RUNS.get(name, 1))


def test_a_cluster_that_the_previous_release_created_is_upgraded() -> None:
    with fresh_lab("upgrade") as made:
        assert_valid(made, "rolling-upgrade")
