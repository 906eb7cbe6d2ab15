"""The schedule and the results of comparisons. tests/lab/test_mirror_kernels.py has the real reader."""

from concurrent.futures import Future
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fencing.mirror import members
from fencing.mirror.annex import Branch
from fs.mount.mirror.model import BlockState, SourceRead
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror.comparisons import DAY_S, Comparisons
from hactl.volume.storage.mirror.copy_turns import CopyTurns
from tests.fencing.mirror.test_members import mirror

FIRST, SIZE = 1 << 20, 4 << 30


def finished(result):
    future = Future()
    future.set_result(result)
    return future


class Owner:
    """Stands in for the keeper, its handle and the devices. `blocks` has what a recheck finds where reads differ."""

    lost = None

    def __init__(self):
        self.handle = self.device = self.ports = self.reader = self.bad_blocks = self
        self.label = members.known_equal(replace(mirror(a="complete", b="complete"), data_bytes=SIZE, copy_mb_s=1024))
        self.now_s, self.blocks, self.starts, self.md, self.copy_turns = 1000, {}, [], None, CopyTurns()
        self.rescue, self.schedule = Mock(lost={}, found=set()), Comparisons(self)
        self.equalizer = Mock(action=lambda: self.md, position=lambda: 0, has_finished=lambda: True)
        self.equalizer.start.side_effect = lambda _: setattr(self, "md", "repair")
        self.equalizer.cancel.side_effect = lambda: setattr(self, "md", None)
        self.clock = self.unix_s = lambda: self.now_s
        self.assembled = self.data_bytes = lambda: SIZE
        self.data_extent, self.idle, self.disk = lambda: (FIRST, FIRST + SIZE), lambda: not self.md, str
        self.near, self.unused = lambda _: {"b"}, lambda _: set()
        self.describe = lambda offsets: finished({offset: f"/file{offset}" for offset in offsets})
        self.read = Mock(return_value=finished(SourceRead({}, {8 << 20})))
        self.wait(0)

    @property
    def proposed(self):
        return self.label

    def update(self, change):
        self.label = change(self.label)

    def compare(self, sources, disk, extents, digests):
        [(start, end)] = extents
        self.starts.append(start)
        return finished([offset for offset in sorted(self.blocks) if start <= offset < end])

    def recheck(self, sources, wwid, offsets, repair_source):
        return {offsets[0]: self.blocks[offsets[0]]}

    def wait(self, days=0, steps=60):
        """Returns whether a comparison has begun meanwhile."""
        self.now_s, self.starts = self.now_s + days * DAY_S, []
        for _ in range(steps):
            self.now_s += 1
            self.schedule.tend()
        return bool(self.starts)

    def move(self):
        self.md, self.schedule = None, Comparisons(self)


@pytest.fixture
def owner():
    return Owner()


def test_the_schedule_and_a_difference_outlast_moves(owner):
    owner.blocks = {2 << 20: BlockState.DIFFERENT}
    assert not owner.wait(29)
    owner.move()
    assert owner.wait(1)
    owner.move()
    assert not owner.wait(29) and owner.label.annex.differing_bytes == 4096
    assert owner.schedule.owners == {2 << 20: "/file2097152"} and owner.schedule.is_idle
    owner.blocks = {}
    owner.schedule.request()
    assert owner.wait() and owner.schedule.followed().differing_bytes == 0
    assert not differences.suspect_of(owner.label) and not owner.schedule.owners


def test_only_a_requested_comparison_runs_while_other_mirrors_wait_for_their_copies(owner):
    def wait_beside_copies():
        for mirror_name in ("copying", "waiting"):
            owner.copy_turns.take(mirror_name, owner.now_s, for_copy=True)
        return owner.wait(steps=1)

    owner.now_s += 30 * DAY_S
    assert not any(wait_beside_copies() for _ in range(30))
    owner.copy_turns.end("copying")
    assert not wait_beside_copies() and owner.schedule.is_idle
    owner.schedule.request()
    assert not owner.schedule.is_idle and wait_beside_copies()


def test_a_comparison_gives_its_turn_up_after_each_window_and_at_once_for_a_copy(owner):
    while not owner.wait(30, steps=1):
        pass
    assert not owner.copy_turns.take("other", owner.now_s, for_copy=False)
    assert not owner.wait(steps=1) and owner.copy_turns.take("other", owner.now_s, for_copy=False)
    assert owner.copy_turns.take("a copy", owner.now_s, for_copy=True)


def test_a_write_in_flight_is_no_difference_and_hides_none(owner):
    owner.blocks = {2 << 20: BlockState.EQUAL, 3 << 20: BlockState.EQUAL, 4 << 20: BlockState.DIFFERENT}
    assert owner.wait(30) and owner.label.annex.differing_at == (4 << 20,)


def test_clients_avoid_the_suspect_from_the_first_difference_on(owner):
    owner.blocks = {2 << 20: BlockState.DIFFERENT}
    owner.schedule.request()
    owner.wait(steps=2)
    assert owner.schedule.followed().running and differences.legs_to_read(owner.label, "ab", {"a"}) == {"b"}


@pytest.mark.parametrize(("blocks", "resumed"), [({}, True), ({2 << 20: BlockState.DIFFERENT}, False)])
def test_the_next_primary_continues_a_comparison_without_passing_a_difference(owner, blocks, resumed):
    owner.blocks = blocks
    owner.schedule.request()
    owner.wait(steps=13)
    owner.move()
    assert owner.wait() and (owner.starts[0] > FIRST) == resumed
    assert owner.label.annex.differing_bytes == 4096 * len(blocks)


def test_a_comparison_starts_again_after_a_leg_was_out(owner):
    owner.schedule.request()
    owner.wait(steps=3)
    owner.label = members.noted(owner.label, history=(Branch(9, "dropped"),), compare_from=1)
    assert owner.wait() and owner.starts[0] == FIRST


def test_a_cancelled_comparison_has_no_result_and_the_schedule_can_be_ended(owner):
    assert owner.wait(30, steps=4)
    owner.schedule.cancel()
    assert not owner.wait(29) and owner.schedule.followed().differing_bytes is None
    owner.label = replace(owner.label, compare_days=0)
    assert not owner.wait(1000)


def test_a_block_that_no_leg_can_read_keeps_a_comparison_from_ending(owner):
    owner.blocks, owner.rescue.add = {2 << 20: BlockState.LOST}, owner.rescue.found.update
    assert owner.wait(30) and not owner.label.annex.compared_unix_s
    owner.rescue.found.remove(2 << 20)
    owner.wait()
    assert owner.label.annex.compared_unix_s


def test_a_comparison_waits_until_new_legs_are_equal_and_that_continues_after_a_move(owner):
    owner.label = members.noted(owner.label, unequal_from=1)
    owner.wait()
    owner.equalizer.position = lambda: 3 << 30
    owner.wait()
    owner.move()
    owner.schedule.request()
    assert not owner.wait() and 2 << 30 < owner.equalizer.start.call_args.args[0] <= 3 << 30
    assert owner.schedule.followed().running
    owner.md = None
    assert owner.wait() and not owner.label.annex.unequal_from


def test_an_equalization_that_md_aborts_leads_to_a_search_for_lost_blocks(owner):
    owner.label, owner.rescue.add = members.noted(owner.label, unequal_from=1), owner.rescue.found.update
    owner.wait()
    owner.md, owner.equalizer.has_finished = None, lambda: False
    owner.wait()
    assert owner.rescue.found == {8 << 20} and owner.label.annex.unequal_from and not owner.md


@pytest.mark.parametrize("action", ["check", "repair"])
def test_the_action_of_another_program_is_cancelled_and_has_no_result(owner, action):
    owner.md = action
    owner.wait()
    assert not owner.md and not owner.label.annex.compared_unix_s
