"""The drills of `hwlab/runner/scripted.py`."""

from __future__ import annotations

from pathlib import Path

import pytest

from hwlab.runner import scripted
from hwlab.runner.series import DrillExit
from tests.lab.labs import served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]


@pytest.mark.alone
def test_of_a_frozen_machine_no_write_lands_and_no_packet_leaves_beyond_the_lease(tmp_path: Path) -> None:
    with served_lab("frozen", "qemu") as lab:
        assert scripted.play("frozen-vm", lab, print, tmp_path, runs=1)[0] is DrillExit.VALID


def test_a_takeover_makes_a_steady_run_invalid() -> None:
    with served_lab("steady", "default") as lab:

        def cut_when_it_begins(text: str) -> None:
            if text.startswith("a client writes"):
                server(lab).sh("ip link set lan down; sleep 3; ip link set lan up")

        [found] = scripted.steady(lab, cut_when_it_begins, 8)
        assert not found.valid
        assert found.seen.startswith("1 takeovers") and " 0 times" not in found.seen
