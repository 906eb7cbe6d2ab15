"""Single faults of a healthy mirror, on the shipped handle and keeper."""

import copy
from contextlib import contextmanager
from functools import partial

import pytest

from fencing.mirror import members
from fencing.mirror.quorum import Restored, read_majority
from hactl.volume.storage.mirror import retries

from .mirror import World
from .mirror_kernel import FREE


@contextmanager
def healthy():
    world = World(3)
    world.unanswered = 0
    world.heal()
    world.writing = True
    try:
        yield world
    finally:
        for node in world.nodes:
            node.crash()


@pytest.fixture
def world():
    with healthy() as made:
        yield made


def sicken(world, wwid, sickness, seconds=1e9):
    world.arrays[wwid].sickness, world.arrays[wwid].sick_until_s = sickness, world.now_s + seconds


def complete(world):
    return members.having(world.owner().keeper.handle.proposed, members.COMPLETE)


def troubles(world):
    return {wwid: f"{each.action}: {each.reason}" for wwid, each in world.owner().keeper.troubles().items()}


def order(world, work):
    world.start(world.owner(), world.owner().daemon, work)
    world.run(8)


@pytest.mark.parametrize(
    ("sickness", "reason"), [("hung", "no answer for 5 s"), ("slow", "slower than leg a"), ("failing", "write errors")]
)
def test_a_sick_leg_is_dropped_and_named_also_by_the_next_owner(world, sickness, reason):
    sicken(world, "b", sickness)
    world.run(7.5)
    assert complete(world) == {"a"} and world.now_s - world.acknowledged_s < 1
    next(node for node in world.nodes if not node.owns).take()
    world.run(5)
    assert reason in troubles(world)["b"]


@pytest.mark.parametrize("sickness", ["hung", "slow"])
def test_no_leg_is_dropped_while_both_are_late(world, sickness):
    sicken(world, "a", sickness, 30)
    sicken(world, "b", sickness, 30.5)
    world.run(40)
    assert complete(world) == {"a", "b"} and not world.owner().keeper.handle.label.annex.faults


def test_a_late_leg_stays_while_the_mirror_witness_is_away(world):
    world.down[None, "w"] = 1e9
    world.run(4)
    sicken(world, "b", "slow", 20)
    world.run(25)
    assert complete(world) == {"a", "b"}


def test_a_leg_that_keeps_failing_stays_out_until_it_is_ordered_back(world, monkeypatch):
    monkeypatch.setattr(retries, "DELAYS_S", (2, 8))
    sicken(world, "b", "failing", 30)
    attempts = []
    for _ in range(5):
        world.run(8)
        attempts.append(world.owner().keeper.handle.proposed.annex.faults["b"].failures)
    assert attempts == [2, 3, 3, 3, 3] and troubles(world) == {"b": "excluded: write errors"}
    order(world, partial(world.owner().keeper.retry, "b", overwrite=False))
    assert complete(world) == {"a", "b"} and not troubles(world)


def test_a_flapping_connection_delays_the_leg_but_is_no_failure_of_its_disk(world):
    for _ in range(5):
        world.down[None, "b"] = world.now_s + 2
        world.run(6)
    assert troubles(world) == {"b": "retrying: its connection keeps failing"}
    world.run(20)
    assert complete(world) == {"a", "b"} and not world.owner().keeper.handle.label.annex.faults


@pytest.mark.parametrize("chunk", [FREE, 9])
def test_only_a_block_of_a_file_needs_an_order_before_the_copy_finishes(world, chunk):
    world.writing, world.arrays["a"].unreadable, keeper = False, {chunk}, world.owner().keeper
    order(world, partial(keeper.update, lambda label: members.forgetting(label, ["b"])))
    world.run(10)
    if chunk != FREE:
        assert keeper.rescue.lost == {chunk: "a file"} and complete(world) == {"a"}
        world.given_up.add(chunk)
        order(world, partial(keeper.rescue.give_up, [chunk]))
    assert complete(world) == {"a", "b"} and not keeper.rescue.lost


@pytest.mark.sim
@pytest.mark.parametrize("old", "bw")
@pytest.mark.parametrize("victim", "abw")
def test_any_host_may_die_after_any_label_write_of_a_replacement(old, victim):
    for writes in range(100):
        with healthy() as world:
            owner, seen = world.owner(), set()
            world.start(owner, owner.daemon, partial(world._replace, owner, old))
            while len(seen) < writes and old in owner.keeper.handle.label.wwids:
                world.run(0.005)
                seen.add(tuple(each.label.seq for each in world.arrays.values() if each.label))
            if writes % 2:
                owner.crash()
            world.outlast(world.hosts[victim], "dead")
            assert world.counts["faults outlasted"] == 1
            if len(seen) < writes:
                break
    assert 10 < writes < 99


@pytest.mark.sim
def test_four_whole_votes_would_stop_the_volume(monkeypatch):
    monkeypatch.setattr(members, "votes", lambda label: dict.fromkeys(set(label.wwids) - set(label.joining), 2))
    with pytest.raises(AssertionError, match="is not served"):
        test_any_host_may_die_after_any_label_write_of_a_replacement("b", "b")


def roll_back_two(world):
    snapshot = {wwid: copy.deepcopy(world.arrays[wwid]) for wwid in "bw"}
    world.run(20)
    world.owner().crash()
    world.arrays |= snapshot
    world.acknowledged = {chunk: set() for chunk in world.acknowledged}


@pytest.mark.parametrize("answers", [True, False])
def test_a_node_that_knows_the_newer_leg_does_not_serve_two_restored_members(world, answers):
    roll_back_two(world)
    node, world.down[None, "a"] = world.nodes[1], 0 if answers else 1e9
    world.start(node, node.daemon, partial(read_majority, node.ask, world.arrays["a"].label, "abw"))
    with pytest.raises(Restored, match=r"different times: leg a .* data of 1970-.* UTC; leg b has the data of 1970-"):
        world.run(5)


@pytest.mark.parametrize("takeovers", [1, 40])
def test_the_newer_leg_is_untouched_until_an_order_and_then_gets_a_full_copy(world, takeovers):
    roll_back_two(world)
    before, world.down[None, "a"] = copy.deepcopy(world.arrays["a"]), 1e9
    for _ in range(takeovers):
        world.nodes[1].take()
        world.run(3)
    world.down.clear()
    world.run(10)
    assert troubles(world)["a"].startswith("protected: it has the data of 1970-")
    assert (world.arrays["a"].chunks, world.arrays["a"].label) == (before.chunks, before.label)
    world.heal(overwrite=True)
