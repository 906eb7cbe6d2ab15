"""The schedule of comparisons."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fencing.mirror import members
from fs.mount.mirror.model import Comparison
from hactl.volume.storage.mirror.comparisons import DAY_S, Comparisons
from tests.fencing.mirror.test_members import mirror


class Owner:
    """Stands in for the keeper, its handle and the array."""

    lost = None

    def __init__(self):
        self.handle = self.device = self.ports = self
        self.label, self.now_s, self.found = mirror(a="complete", b="complete"), 1000, Comparison()
        self.rescue, self.schedule = Mock(lost={}, busy=False), Comparisons(self)
        self.clock = self.unix_s = lambda: self.now_s
        self.comparison, self.idle = lambda: self.found, lambda: not self.found.running
        self.assembled = self.data_bytes = lambda: self.label.data_bytes
        self.wait(0)

    def update(self, change):
        self.label = change(self.label)

    def start_comparison(self, equalize_from):
        self.found = Comparison(running=True, equalizing=bool(equalize_from), position=equalize_from)

    def cancel_comparison(self):
        self.found = Comparison()

    def wait(self, days):
        """Returns whether md is comparing afterwards."""
        for seconds in (days * DAY_S, 5, 5):
            self.now_s += seconds
            self.schedule.tend()
        return self.found.running

    def end(self, differing):
        self.found = replace(self.found, running=False, differing_bytes=differing, ended_unix_s=self.now_s)

    def move(self):
        self.found, self.schedule = Comparison(), Comparisons(self)


@pytest.fixture
def owner():
    return Owner()


def test_the_schedule_and_a_confirmed_difference_outlast_moves(owner):
    assert not owner.wait(29)
    owner.move()
    assert owner.wait(1)
    owner.end(65536)
    assert owner.wait(0) and not owner.label.annex.differing_bytes
    owner.end(65536)
    assert not owner.wait(0)
    owner.move()
    assert not owner.wait(29) and owner.label.annex.differing_bytes == 65536
    owner.schedule.request()
    owner.end(0)
    assert not owner.wait(2) and not owner.label.annex.differing_bytes


def test_a_cancelled_comparison_waits_for_its_next_turn_and_the_schedule_can_be_ended(owner):
    assert owner.wait(30)
    owner.schedule.cancel()
    assert not owner.wait(29) and not owner.rescue.search_from.called
    owner.label = replace(owner.label, compare_days=0)
    assert not owner.wait(1000)


def test_a_comparison_waits_until_new_legs_are_equal_and_that_continues_after_a_move(owner):
    owner.label = members.noted(owner.label, unequal_from=1)
    assert owner.wait(0)
    owner.found = replace(owner.found, position=5 << 30)
    owner.wait(0)
    owner.move()
    owner.schedule.request()
    assert owner.found.equalizing and 4 << 30 < owner.found.position <= 5 << 30
    owner.end(1 << 20)
    assert owner.schedule.followed().running
    assert owner.wait(0) and not owner.found.equalizing and not owner.label.annex.differing_bytes


def test_a_comparison_that_md_aborts_leads_to_a_search_for_lost_blocks(owner):
    owner.wait(30)
    owner.found = Comparison()
    owner.schedule.tend()
    owner.rescue.search_from.assert_called_once_with(0)
