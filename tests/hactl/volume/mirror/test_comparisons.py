"""The schedule and the results of comparisons. tests/lab/test_mirror_kernels.py has the real reader."""

from concurrent.futures import Future
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fencing.mirror import members
from fencing.mirror.annex import Branch
from fs.mount.mirror.model import BlockState
from fs.mount.mirror.used import UsedBlocks
from hactl.protocol.changes import Compared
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
        self.free, self.rewritten, self.is_mounted = set(), set(), True
        self.client_requests_s, self.read, self.window_s = 0, [], 0
        self.io = lambda legs: {"a": Mock(requests=self.now_s * self.client_requests_s)}
        self.clock = self.unix_s = lambda: self.now_s
        self.assembled = self.data_bytes = lambda: SIZE
        self.data_extent, self.idle, self.disk = lambda: (FIRST, FIRST + SIZE), lambda: not self.md, str
        self.near, self.unused = lambda _: {"b"}, lambda _: set()
        self.describe = lambda offsets: finished({offset: f"/file{offset}" for offset in offsets})
        self.wait(0)

    @property
    def proposed(self):
        return self.label

    def update(self, change):
        self.label = change(self.label)

    def compare(self, sources, disk, extents, digests):
        self.starts += [start for start, _ in extents[:1]]
        self.read += extents
        self.now_s += self.window_s
        return finished([at for at in sorted(self.blocks) for start, end in extents if start <= at < end])

    def recheck(self, sources, wwid, offsets, repair_source):
        return {offsets[0]: self.blocks[offsets[0]]}

    def digest_differences(self, disks, offsets):
        return finished({offset: 0 for offset in offsets if self.blocks[offset] is BlockState.DIFFERENT})

    def find_unused(self, offsets):
        return finished(self.free.intersection(offsets)) if self.is_mounted else None

    def equalize(self, legs, digests):
        if (offset := min(digests)) not in self.rewritten:
            del self.blocks[offset]
        return {offset: offset not in self.rewritten}

    def cancel_scrub(self):
        action, self.md = self.md, None
        return action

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
    owner.window_s = 2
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


def read_bytes(owner):
    return sum(end - start for start, end in owner.read)


def return_after_an_hour(owner, number):
    owner.label = members.changed(members.noted(owner.label, history=(Branch(number, "out"),)), ["b"], state="stale")
    owner.wait(steps=1)
    owner.label = members.changed(differences.returning(owner.label, "b", owner.now_s + 3600), ["b"], state="complete")


def test_a_comparison_continues_after_a_long_absence_and_covers_the_beginning_last(owner):
    owner.wait(30, steps=11)
    place = owner.label.annex.compare_from
    return_after_an_hour(owner, 9)
    assert place > 1 << 30 and owner.label.annex.compare_from == 1  # 0.5.0 knows only this field.
    owner.read, owner.blocks = [], {2 << 20: BlockState.DIFFERENT}
    assert owner.wait() and owner.starts[0] == place and read_bytes(owner) == SIZE
    assert owner.label.annex.differing_at == (2 << 20,) and not owner.label.annex.compare_next


def test_absences_that_interrupt_every_comparison_leave_no_block_unread(owner):
    owner.wait(30, steps=1)
    for number in range(6):
        owner.wait(steps=10)
        return_after_an_hour(owner, number)
        owner.move()
        owner.wait(steps=3)
    assert not owner.label.annex.compared_unix_s
    assert all(any(start <= at < end for start, end in owner.read) for at in range(FIRST, FIRST + SIZE, 1 << 20))


def test_a_comparison_is_overdue_after_two_intervals_until_one_ends(owner):
    owner.now_s += 59 * DAY_S
    assert not owner.schedule.is_overdue
    owner.wait(2, steps=4)
    assert owner.schedule.is_overdue
    owner.wait()
    assert not owner.schedule.is_overdue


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


@pytest.fixture
def new(owner):
    """A new mirror, with old contents in three free blocks."""
    owner.label, owner.free = members.noted(owner.label, unequal_from=1), {2 << 20, 3 << 20, 3 << 30}
    owner.blocks = dict.fromkeys(owner.free, BlockState.DIFFERENT)
    return owner


def test_the_unused_blocks_of_new_legs_are_made_equal_and_that_continues_after_a_move(new):
    while new.label.annex.unequal_from == 1:
        new.wait(steps=1)
    assert new.blocks.keys() == {3 << 30}
    new.move()
    assert new.wait() and FIRST < new.starts[0] <= 3 << 30
    assert not (new.blocks or new.label.annex.unequal_from or new.label.annex.differing_bytes)


def test_a_damaged_block_of_a_file_on_a_new_mirror_is_reported_and_not_overwritten(new):
    new.blocks[4 << 20] = BlockState.DIFFERENT
    new.wait()
    assert new.blocks.keys() == {4 << 20} and new.schedule.owners == {4 << 20: "/file4194304"}
    assert new.label.annex.differing_bytes == 4096 and not new.label.annex.unequal_from


def test_a_block_that_was_written_after_it_was_found_free_is_not_overwritten(new):
    new.rewritten = {3 << 20}
    new.wait()
    assert new.blocks.keys() == {3 << 20} and new.label.annex.differing_at == (3 << 20,)


@pytest.mark.parametrize("obstacle", ["no mount", "error"])
def test_old_contents_are_no_difference_while_the_file_system_cannot_be_asked(new, obstacle):
    if obstacle == "error":
        new.find_unused = Mock(side_effect=OSError)
        with pytest.raises(OSError):
            new.wait()
        del new.find_unused
    new.is_mounted = False
    new.wait()
    assert len(new.blocks) == 3 and not new.label.annex.differing_bytes
    new.is_mounted = True
    new.wait()
    assert not (new.blocks or new.label.annex.differing_bytes)


@pytest.mark.parametrize(("client_requests_s", "least", "most"), [(0, 0.45, 0.5), (100, 0.1, 0.2)])
def test_a_requested_comparison_leaves_four_fifths_of_the_time_to_clients(owner, client_requests_s, least, most):
    """The next step of the test comes a second after each window."""
    owner.client_requests_s, owner.window_s, began_s = client_requests_s, 1, owner.now_s
    owner.label = replace(owner.label, copy_mb_s=100)
    owner.schedule.request()
    owner.wait(steps=30)
    assert least <= len(owner.starts) / (owner.now_s - began_s) <= most


def test_the_remaining_time_includes_the_rests(owner):
    owner.client_requests_s, owner.window_s, owner.label = 100, 1, replace(owner.label, copy_mb_s=32)
    owner.schedule.request()
    owner.wait(steps=100)
    expected_s = owner.now_s + owner.schedule.followed().left_s
    while owner.schedule.followed().running:
        owner.wait(steps=1)
    assert abs(owner.now_s - expected_s) < 90


@pytest.fixture
def pool(owner):
    """A tenth of the pool's blocks are in use. The legs differ in an unused one."""
    flags = bytes(block % 10 == 0 for block in range(SIZE >> 16))
    owner.label = members.noted(replace(owner.label, thin=True), unequal_from=1)
    owner.skips_unused = lambda: True
    owner.find_used = lambda: finished(UsedBlocks(start=FIRST, block_bytes=1 << 16, flags=flags))
    owner.blocks = {FIRST + (1 << 16): BlockState.DIFFERENT}
    return owner


def test_a_new_pool_needs_no_first_pass(pool):
    assert not pool.wait() and pool.schedule.is_idle and not pool.schedule.is_equalizing


def test_only_the_used_blocks_of_a_pool_are_compared(pool):
    pool.blocks[damaged := FIRST + (30 << 16)] = BlockState.DIFFERENT
    assert pool.wait(30) and pool.label.annex.differing_at == (damaged,)
    assert read_bytes(pool) == 6554 << 16
    assert pool.label.annex.unequal_from == 1  # 0.5.0 compares all blocks.


def test_nothing_is_compared_before_the_pool_is_active(pool):
    pool.skips_unused = lambda: None
    assert not pool.wait(30) and not pool.schedule.is_idle


def test_a_pool_that_cannot_name_its_blocks_gives_no_result_and_is_asked_again_later(pool):
    find_used, failed = pool.find_used, Future()
    failed.set_exception(OSError("thin_check cannot read the metadata"))
    pool.find_used = lambda: failed
    pool.schedule.request()
    with pytest.raises(OSError):
        pool.wait(steps=1)
    assert not pool.wait(steps=50) and pool.schedule.followed() == Compared(running=False)
    pool.find_used = find_used
    assert pool.wait() and pool.schedule.followed().differing_bytes == 0


def test_only_the_first_comparison_overwrites_free_space(new):
    new.wait()
    new.blocks = {2 << 20: BlockState.DIFFERENT}
    assert new.wait(30) and new.blocks and new.label.annex.differing_bytes == 4096


@pytest.mark.parametrize("action", ["check", "repair"])
def test_the_action_of_another_program_is_cancelled_and_has_no_result(owner, action):
    owner.md = action
    owner.wait()
    assert not owner.md and not owner.label.annex.compared_unix_s
