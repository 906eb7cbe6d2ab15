"""Single faults of a healthy mirror, on the shipped handle and keeper."""

import copy
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import pytest

from fencing.mirror import members
from fencing.mirror.quorum import Restored, read_majority
from fs.mount.mirror.model import CLEAR_S
from hactl.volume.storage.mirror import retries
from hactl.volume.storage.mirror.copy_turns import TURN_S
from hactl.volume.storage.mirror.keeper import LABEL_HEARTBEAT_S, SILENT_S, Activity, MirrorKeeper

from .mirror import World
from .mirror_model.cluster import simulated
from .mirror_model.disks import CHUNK_BYTES, CHUNKS, FREE


@contextmanager
def healthy():
    with simulated(World(3)) as world:
        world.unanswered = 0
        world.heal()
        world.writing = True
        yield world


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
    world.owner().order(work)
    world.run(8)


def test_a_new_owner_writes_its_second_label_soon_but_not_while_clients_wait(world):
    (successor := next(node for node in world.nodes if not node.owns)).take()
    run_until(world, lambda: successor.serving)
    first = successor.keeper.handle.label
    successor.order(partial(successor.keeper.guard, heartbeat=True))
    world.run(0.25)
    assert successor.keeper.handle.proposed is first and successor.keeper.activity is Activity.BUSY
    world.run(0.75)
    assert successor.keeper.handle.label.seq > first.seq


@pytest.mark.parametrize(
    ("sickness", "reason"), [("hung", "no answer for 5 s"), ("slow", "slower than leg a"), ("failing", "write errors")]
)
def test_a_sick_leg_is_dropped_and_named_also_by_the_next_owner(world, sickness, reason):
    sicken(world, "b", sickness)
    world.run(7.5)
    assert complete(world) == {"a"} and world.now_s - world.checker.acknowledged_s < 1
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


@pytest.mark.parametrize("other_copy_ends", [True, False])
def test_a_leg_waits_for_the_copy_of_another_mirror_but_only_for_one_turn(world, other_copy_ends):
    keeper = world.owner().keeper
    world.down[None, "b"] = world.now_s + 2
    world.run(1.5)
    assert keeper.copy_turns.take("other", keeper.handle.ports.clock(), for_copy=True)
    world.run(TURN_S - 5)
    assert members.having(keeper.handle.proposed, members.STALE) == {"b"} and keeper.activity is Activity.WAITING
    if other_copy_ends:
        keeper.copy_turns.end("other")
    world.run(LABEL_HEARTBEAT_S + (3 if other_copy_ends else 8))
    assert complete(world) == {"a", "b"} and keeper.copy_turns.take("next", keeper.handle.ports.clock(), for_copy=True)


@pytest.mark.parametrize("confirms", [True, False])
def test_a_leg_that_waits_for_its_turn_blames_its_host_only_while_that_does_not_answer(world, monkeypatch, confirms):
    keeper = world.owner().keeper
    monkeypatch.setattr(keeper._returns, "writes_ended", lambda wwid: False)
    world.down[None, "b"] = world.now_s + 2
    run_until(world, lambda: keeper._returns.unended_s)
    monkeypatch.setattr(keeper.copy_turns, "take", lambda *_, for_copy: False)
    monkeypatch.setattr(keeper._returns, "writes_ended", lambda wwid: confirms)
    world.run(SILENT_S + 2 * LABEL_HEARTBEAT_S)
    assert complete(world) == {"a"} and ("does not confirm" in troubles(world).get("b", "")) is not confirms


def test_a_flapping_connection_delays_the_leg_but_is_no_failure_of_its_disk(world):
    for _ in range(5):
        world.down[None, "b"] = world.now_s + 2
        world.run(6)
    assert troubles(world) == {"b": "retrying: its connection keeps failing"}
    world.run(20)
    assert complete(world) == {"a", "b"} and not world.owner().keeper.handle.label.annex.faults


@pytest.mark.parametrize("is_worn", [False, True])
@pytest.mark.parametrize("chunk", [FREE, 9])
def test_only_a_block_of_a_file_needs_an_order_before_the_copy_finishes(world, chunk, is_worn):
    world.reading, world.arrays["a"].worn = False, {chunk} if is_worn else set()
    world.writing, world.arrays["a"].unreadable, keeper = False, {chunk}, world.owner().keeper
    order(world, partial(keeper.update, lambda label: members.forgetting(label, ["b"])))
    world.run(10)
    if chunk != FREE:
        assert keeper.rescue.lost == {chunk * CHUNK_BYTES: "a file"} and complete(world) == {"a"}
        world.checker.given_up.add(chunk * CHUNK_BYTES)
        order(world, partial(keeper.rescue.give_up, [chunk * CHUNK_BYTES]))
    assert complete(world) == {"a", "b"} and not keeper.rescue.lost


@pytest.mark.sim
@pytest.mark.parametrize("old", "bw")
@pytest.mark.parametrize("victim", "abw")
def test_any_host_may_die_after_any_label_write_of_a_replacement(old, victim):
    for writes in range(100):
        with healthy() as world:
            owner, seen = world.owner(), set()
            owner.order(partial(world._replace, owner, old))
            while len(seen) < writes and old in owner.keeper.handle.label.wwids:
                world.run(0.005)
                seen.add(tuple(each.label.seq for each in world.arrays.values() if each.label))
            if writes % 2:
                owner.crash()
            world.outlast(world.hosts[victim], "dead", blink_s=0)
            assert world.counts["faults outlasted"] == 1
            if len(seen) < writes:
                break
    assert 10 < writes < 99


@pytest.mark.sim
def test_four_whole_votes_would_stop_the_volume(monkeypatch):
    monkeypatch.setattr(members, "votes", lambda label: dict.fromkeys(set(label.wwids) - set(label.joining), 2))
    with pytest.raises(AssertionError, match="is not served"):
        test_any_host_may_die_after_any_label_write_of_a_replacement("b", "b")


def miss_a_write(world, chunk):
    """Leg b is dropped, and lacks a write to this chunk. It is about to return."""
    world.writing, world.down[None, "b"] = False, world.now_s + 4
    world.run(3)
    write(world, chunk)
    assert complete(world) == {"a"} and not world.arrays["b"].has(world.checker.acknowledged)


def write(world, chunk):
    owner = world.owner()
    world.start(owner, owner.in_kernel, partial(owner.write, chunk))
    world.run(0.9)


def read(world, chunk):
    owner, results = world.owner(), []
    world.start(owner, owner.in_kernel, lambda: results.append(owner.kernel.md.read(chunk)[0]))
    while not results:
        world.run(0.02)
    return results[0]


def skip_a_block(world, chunk, *, on_linux_7=False):
    """A sector of the source goes bad between hactld's read and md's, and md continues behind it."""
    world.reading, world.pending_share, world.owner().kernel.md.is_recent = False, 1, on_linux_7
    miss_a_write(world, chunk)
    world.arrays["a"].decaying = {chunk}
    assert world.run(15, until=["skip"]) and world.counts["blocks skipped"] == 1


@pytest.mark.parametrize("then", ["nothing", "restart", "move", "long freeze"])
def test_a_leg_does_not_become_complete_after_md_has_skipped_a_block(world, then):
    skip_a_block(world, 3)
    world.strike([then])
    world.run(20)
    assert complete(world) == {"a"} and world.owner().keeper.rescue.lost == {3 * CHUNK_BYTES: "a file"}
    write(world, 3)
    world.run(45)
    assert complete(world) == {"a", "b"} and world.arrays["b"].has(world.checker.acknowledged)


def test_the_volume_is_given_up_before_a_client_sees_that_md_refuses_writes(world):
    skip_a_block(world, 3, on_linux_7=True)
    owner = world.owner()
    write(world, 4)
    assert "md refuses all writes" in owner.keeper.handle.lost.reason and world.counts["writes refused by md"] == 1


def test_a_lost_block_is_not_replaced_by_the_old_data_of_a_target(world):
    skip_a_block(world, 3)
    assert read(world, 3) is None


def test_a_block_that_both_legs_have_lost_is_not_replaced_by_the_old_data_of_a_third(world):
    write(world, 3)
    world.writing = world.reading = False
    world.run(1)
    world.pending_share, world.arrays["a"].decaying, world.arrays["b"].unreadable = 1, {3}, {3}
    world.owner().order(partial(world._replace, world.owner(), "b"))
    assert world.run(15, until=["skip"]) and world.counts["blocks skipped"] == 1
    assert read(world, 3) is None
    assert all(world.arrays[leg].has(world.checker.acknowledged) for leg in "ab")


def run_until(world, condition):
    until_s = world.now_s + 60
    while not condition():
        assert world.now_s < until_s
        world.run(0.02)


def replace_slowly(world, old):
    """Starts a replacement whose copy takes several seconds, and returns md."""
    owner, world.writing, world.reading = world.owner(), False, False
    order(world, partial(owner.keeper.update, lambda label: replace(label, copy_mb_s=4)))
    owner.order(partial(world._replace, owner, old))
    run_until(world, lambda: "new3" in owner.kernel.md.members)
    return owner.kernel.md


def lose_a_block_while_hactld_hangs(world, chunk):
    """md counts the new leg as in sync, so it drops leg a unless it can read the block there."""
    owner = world.owner()
    assert "a" in complete(world) and {each.leg.wwid for each in owner.kernel.md.sources()} == {"a", "new3"}
    owner.frozen_s, world.arrays["a"].unreadable = world.now_s + 30, {chunk}
    assert [each for each in (chunk, *CHUNKS) if read(world, each) is None] == []
    assert not owner.kernel.md.members["a"].faulty
    world.heal()


def test_a_copy_that_md_has_finished_can_repair_the_only_complete_leg_while_hactld_hangs(world):
    md = replace_slowly(world, "b")
    run_until(world, lambda: md.members["new3"].offset > 10 * CHUNK_BYTES)
    assert md.members["new3"].leg.hidden
    md.fail(md.members["b"])
    world.down[None, "b"] = world.now_s + 30
    assert world.run(15, until=["end of a copy"]) and complete(world) == {"a"}
    lose_a_block_while_hactld_hangs(world, 10)


def test_a_leg_that_returns_as_a_copy_ends_does_not_make_that_copy_unreadable(world, monkeypatch):
    miss_a_write(world, 3)
    legs = world.owner().kernel.md.members
    returns = world.owner().keeper._returns
    monkeypatch.setattr(returns, "writes_ended", lambda wwid: wwid != "b" or ("new3" in legs and legs["new3"].in_sync))
    replace_slowly(world, "a")
    run_until(world, lambda: "b" in legs and legs["b"].leg.hidden)
    lose_a_block_while_hactld_hangs(world, 3)


@pytest.mark.xfail(strict=True, reason="md drops a leg at each read, and a comparison never reaches the block")
def test_a_block_that_both_legs_have_lost_is_named_while_a_client_keeps_reading_it(world):
    world.writing = False
    world.run(3 * CLEAR_S)
    world.arrays["a"].unreadable, world.arrays["b"].unreadable, keeper = {3}, {3}, world.owner().keeper
    for _ in range(120):
        assert read(world, 3) is None
        world.run(0.5)
    assert keeper.rescue.lost == {3 * CHUNK_BYTES: "a file"}


@pytest.mark.parametrize("leg", "ab")
def test_a_comparison_drops_the_leg_with_a_sector_that_stays_bad(world, leg):
    world.writing = world.reading = False
    world.arrays[leg].unreadable, world.arrays[leg].worn = {3}, {3}
    order(world, world.owner().comparisons.request)
    assert troubles(world) == {leg: "retrying: read errors"}


def test_a_read_waits_while_the_last_leg_is_briefly_disconnected(world):
    miss_a_write(world, 3)
    world.down[None, "a"] = world.now_s + 3
    assert read(world, 3) >= world.checker.acknowledged[3]


def take_without(world, wwid):
    world.stop()
    world.down[None, wwid] = world.now_s + 5
    world.nodes[0].take()
    world.run(5)
    return world.owner()


def test_a_read_waits_for_the_last_leg_before_the_first_guard_of_a_new_owner(world, monkeypatch):
    world.writing = False
    monkeypatch.setattr(MirrorKeeper, "guard", lambda keeper: None)
    take_without(world, "b")
    world.down[None, "a"] = world.now_s + 3
    assert complete(world) == {"a"} and read(world, 3) is not None


def test_a_slow_leg_returns_although_the_loser_of_a_race_has_reserved_it(world):
    epoch, loser, array = take_without(world, "b").recorded.epoch, world.nodes[1], world.arrays["b"]
    array.unit.registrations, array.unit.holder = {loser.nexus: loser.ports.identity.key(epoch).value}, loser.nexus
    array.latency_s = 1
    world.heal()
    assert complete(world) == {"a", "b"}


@pytest.mark.xfail(strict=True, reason="reads wait for a connection only while a single good leg is left")
def test_a_read_waits_while_both_legs_are_briefly_disconnected(world):
    world.writing = False
    world.run(1)
    world.down[None, "a"] = world.down[None, "b"] = world.now_s + 0.5
    assert read(world, 3) is not None


@pytest.mark.parametrize("latency_s", [0.08, 2])
@pytest.mark.parametrize("age_s", [4, 20, 60])
def test_a_slow_leg_has_every_write_after_a_restore(world, latency_s, age_s):
    world.arrays["b"].latency_s, world.writing = latency_s, False
    world.run(40)
    snapshot = world.arrays["b"].snapshot(world.now_s)
    write(world, 3)
    world.run(age_s)
    world.disconnect("b", 5)
    world.arrays["b"].restore(snapshot)
    world.run(5)
    world.heal()
    assert world.checker.acknowledged[3] and world.arrays["b"].has(world.checker.acknowledged)


@pytest.mark.parametrize("latency_s", [0.1, 2])
def test_a_slow_but_healthy_leg_returns(world, latency_s):
    miss_a_write(world, 3)
    world.arrays["b"].latency_s = latency_s
    world.run(10 + 40 * latency_s)
    assert complete(world) == {"a", "b"} and world.arrays["b"].has(world.checker.acknowledged)


def test_a_briefly_disconnected_leg_is_not_dropped_in_favour_of_one_that_hangs(world):
    world.outlast(world.hosts["a"], "hung", blink_s=1.5)
    assert complete(world) == {"b"} and world.counts["faults outlasted"] == 1


def test_an_unreadable_bitmap_counts_as_completely_set(world):
    world.writing, world.arrays["a"].is_bitmap_unreadable = False, True
    world.run(1)
    world.owner().hand_over(successor := world.other_than(world.owner()))
    world.arrays["b"].is_bitmap_unreadable = True
    world.run(1.5)
    assert successor.owns and successor.kernel.md.needed == set(CHUNKS)


def test_a_copy_to_a_third_leg_waits_until_a_torn_write_is_repaired(world):
    owner = world.owner()
    owner.order(partial(world._replace, owner, "b"))
    while "new3" not in owner.kernel.md.members:
        world.run(0.05)
    while world.arrays["a"].chunks == world.arrays["b"].chunks:
        world.run(5, until=["half a write"])
    world.writing = False
    owner.crash()
    (successor := world.other_than(owner)).take()
    while "new3" not in successor.kernel.md.members:
        world.run(0.05)
    assert world.arrays["a"].chunks == world.arrays["b"].chunks


def roll_back_two(world):
    snapshot = {wwid: copy.deepcopy(world.arrays[wwid]) for wwid in "bw"}
    world.run(20)
    world.owner().crash()
    world.arrays |= snapshot
    world.checker.forgive()
    world.checker.may_diverge = True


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
    world.heal()
