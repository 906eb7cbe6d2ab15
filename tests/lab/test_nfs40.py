"""Clients of NFSv4.0 keep their data and locks, also when they only reclaim between two failovers."""

import pytest

from tests.lab.labs import assert_valid, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]


def test_two_failovers_in_a_row_are_valid_three_times_and_so_is_a_planned_move():
    with served_lab("nfs40", "nfs40") as lab:
        assert "vers=4.0" in lab.hosts["c1"].sh("findmnt --noheadings --output OPTIONS /mnt/v1")
        assert_valid(lab, "two-failovers", runs=3)
        assert_valid(lab, "planned-move")
