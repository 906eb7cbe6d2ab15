"""Each change of a mirror on local disks ends without its command, and the simulation of accidents finds dead ends."""

import itertools

import pytest

from fencing.mirror import members
from fencing.testing.fake import seed_label
from fs.mount.mirror import _array, _copier
from fs.mount.mirror.model import CLEAR_S
from hactl.config.storage_orders import pending_orders
from hactl.local_disks import problems
from hactl.volume.storage.mirror.keeper import LABEL_HEARTBEAT_S
from tests.next_steps import ends

from .mirror_model.disks import CHUNKS, FOREIGN
from .mirror_model.sysfs import modelled_devices
from .recovery import World, run_seed

pytestmark = pytest.mark.sim
A, B, W = World.WWIDS
CHANGES = {
    "leg": (["n2"], B),
    "mirror witness": (["n3"], W),
    "remove-leg": ([], B),
    "add-leg": (["n2", "n3"], ""),
}


@pytest.fixture(autouse=True)
def devices():
    with modelled_devices():
        yield


def finish(world):
    for _ in range(400):
        world.work()
        if not pending_orders(world.directives):
            return world.primary()[1]
    raise AssertionError(world.work())


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_finishes_although_its_primary_is_killed_after_any_step(change):
    hosts, leaves = CHANGES[change]
    for passes in itertools.count():
        world = World(passes)
        world.unanswered = 0
        world.follow_the_status()
        if change == "add-leg":
            world.order(leaves=B)
            finish(world)
        world.writing = True
        world.order(*hosts, leaves=leaves)
        [order] = pending_orders(world.directives).values()
        world.pass_time(passes / 2)
        if not pending_orders(world.directives):
            break
        world.switch_off(world.primary()[0] or world.servers[0])
        label = finish(world)
        if "no other leg of volume v1 is complete" in str(world.directives):
            # The primary died with the staying leg before the change began. The last complete leg must not leave.
            assert change == "remove-leg" and set(label.wwids) == set(order.before) == world.shared()
            assert members.having(label, members.COMPLETE) == {B}
        else:
            assert order.edit.holds_for(label.wwids) and world.shared() == set(label.wwids)
        assert members.is_whole(world.follow_the_status())
        world.stop()
    world.stop()
    assert passes > 3


@pytest.mark.parametrize("after_s", range(5))
@pytest.mark.parametrize("leg", [A, B])
def test_the_status_leads_out_of_a_leg_that_was_changed_while_it_was_away(leg, after_s):
    """The leg leaves at any time between two labels."""
    world = World(0)
    world.unanswered = 0
    world.follow_the_status()
    world.run(3 * CLEAR_S + after_s)
    world.tamper(leg)
    assert world.checker.culprit == leg
    world.follow_the_status()
    world.stop()
    assert world.counts["suggested retry-leg"] == 1
    assert not any(FOREIGN in world.arrays[wwid].chunks[chunk] for wwid in (A, B) for chunk in CHUNKS)


@ends("single-copy", "volume move")
def test_the_status_leads_out_of_a_removal_of_a_leg_that_a_restore_has_brought_back():
    world, proposals = World(0), []
    world.unanswered, world.checker.proposed = 0, proposals.append
    world.follow_the_status()
    world.order(leaves=B)
    finish(world)
    world.stop()
    seed_label(world.arrays[A].unit, next(label for label in proposals if label.wwids == (A,) and label.stack).on(A))
    world.take(world.servers[1])
    world.run(5)
    assert members.is_whole(world.follow_the_status()) and world.counts["suggested move"] == 1
    world.stop()


@pytest.mark.parametrize("loses_a_leg", [False, True])
def test_a_restored_mirror_witness_does_not_keep_a_primary_that_can_commit_nothing(loses_a_leg):
    world = World(0)
    world.unanswered = 0
    world.follow_the_status()
    older = world.arrays[W].label
    world.run(3 * LABEL_HEARTBEAT_S)
    world.absent |= {B} if loses_a_leg else set()
    world.run(3 * LABEL_HEARTBEAT_S)
    seed_label(world.arrays[W].unit, older)
    world.run(3 * LABEL_HEARTBEAT_S)
    label = world.follow_the_status()
    assert (label.epoch > older.epoch, B not in label.wwids) == (loses_a_leg, loses_a_leg)
    assert all(world.arrays[leg].has(world.checker.acknowledged) for leg in members.legs(label))
    world.stop()


def test_a_missing_remedy_is_caught(monkeypatch):
    monkeypatch.setattr(problems, "is_local", lambda wwid: False)  # No local disk is then reported as missing.
    with pytest.raises(AssertionError, match="no way out"):
        for seed in range(20):
            run_seed(seed)


@pytest.mark.parametrize(("clear_s", "are_equal"), [(CLEAR_S, True), (2, False)])
def test_the_bitmap_must_cover_snapshots_that_the_labels_cannot_tell_apart(monkeypatch, clear_s, are_equal):
    for module in (_array, _copier):
        monkeypatch.setattr(module, "CLEAR_S", clear_s)
    world = World(0)
    world.unanswered = 0
    world.follow_the_status()
    world.run(3 * CLEAR_S)
    seq = world.arrays[A].label.seq
    while world.arrays[A].label.seq == seq:
        world.run(0.1)
    older, world.writing = world.snapshot(A), True
    world.run(0.5)
    world.writing = False
    world.run(2 * LABEL_HEARTBEAT_S - 1)
    world.stop()
    world.arrays |= {A: older, B: world.snapshot(B)}
    world.checker.forgive()
    world.checker.may_differ = not are_equal
    world.follow_the_status()
    world.stop()
    assert (world.arrays[A].chunks == world.arrays[B].chunks) == are_equal
