"""hactl on the corosync engine: real corosync 3.1 on every node."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import serve
from hwlab.machines.protocols import Lab
from tests.lab.labs import assert_valid, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

JOURNAL = "journalctl --no-pager --unit hactl-nodewatch"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("coroeng", "corosync") as made:
        yield made


@pytest.mark.parametrize("name", ["kill-primary", "cut-primary"])
def test_a_drill_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name)


def test_node_watch_runs_on_corosync_and_reports_its_loss(lab: Lab) -> None:
    timing = lab.hosts["n1"].command.run(["hactl", "timing"], timeout_s=60)
    assert b"token = 1000" in timing.stdout and b"REFUSED" not in timing.stderr
    assert "left corosync's group" in lab.hosts["n1"].sh(JOURNAL)
    lab.hosts["n3"].sh("systemctl stop corosync; sleep 2; systemctl start corosync", timeout_s=90)
    serve(lab, print)
    lines = lab.hosts["n3"].sh(JOURNAL)
    assert "lost the connection to corosync" in lines and "corosync is available again" in lines
