"""A LUN of a set that went back to an earlier state is refused; whatever an interruption leaves is accepted."""

import hashlib
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from itertools import count, product

import pytest

from fencing.acquisition import set_change
from fencing.acquisition.acquire import fence, stamp
from fencing.acquisition.handle import Handle, update_label, verify
from fencing.acquisition.ownership import Lost
from fencing.acquisition.restored import accept, next_round
from fencing.acquisition.spread import in_turn
from fencing.acquisition.timing import Stopwatch
from fencing.errors import LabelError, LostRace
from fencing.label import PAYLOAD_OFFSET, Label, age, encode, from_json
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, seed_label
from fencing.testing.faulty import Crash
from tests.fencing.acquisition.tape import Units, copied
from tests.fencing.conftest import Cluster, Node, label_for
from tests.sim.conftest import take_shortcuts  # noqa: F401


@pytest.fixture
def trio(new_cluster: Callable[..., Cluster]) -> Cluster:
    return new_cluster(units=3)


def label_on(unit: FakeLogicalUnit) -> Label:
    found = FakeLabels(unit, b"x").read()
    assert found is not None
    return found.label


def rounds(handle: Handle, number: int) -> None:
    for _ in range(number):
        next_round(handle, in_turn)


def stamp_stopped(node: Node) -> Handle:
    """What a command does that changes a stopped volume."""
    label, stopwatch = max(map(label_on, node.units), key=age), Stopwatch(lambda: 0.0)
    handle = fence(node.luns(), node.identity, floor=label.epoch, intent=node.record, stopwatch=stopwatch)
    stamp(handle, replace(label, epoch=handle.epoch, seq=label.seq + 1), stopwatch=stopwatch)
    return handle


def crash_after(writes: int, action: Callable[[], object]) -> None:
    done, write = count(), FakeLabels.write

    def crashing(self: FakeLabels, label: Label, slot: int) -> None:
        if next(done) >= writes:
            raise Crash
        write(self, label, slot)

    with pytest.MonkeyPatch.context() as patch, suppress(Crash):
        patch.setattr(FakeLabels, "write", crashing)
        action()


@pytest.mark.parametrize("index", range(3))
@pytest.mark.parametrize("since", ["a failover", "two rounds", "an upgrade"])
def test_a_restored_lun_is_refused_and_nothing_is_written(trio: Cluster, index: int, since: str) -> None:
    snapshot = dict(trio.units[index].blocks)
    handle = trio.nodes[0].acquire()
    if since != "an upgrade":
        snapshot = dict(trio.units[index].blocks)
        rounds(handle, 2) if since == "two rounds" else trio.nodes[1].acquire()
    trio.units[index].blocks = snapshot
    before = [unit.fingerprint() for unit in trio.units]
    with pytest.raises(LabelError, match=f"naa.{index} has older data") as caught:
        trio.nodes[2].acquire()
    assert "hactl volume accept-restore v1" in caught.value.next_action
    assert [unit.fingerprint() for unit in trio.units] == before


def test_all_luns_restored_from_one_instant_are_accepted(trio: Cluster) -> None:
    handle = trio.nodes[0].acquire()
    crash_after(1, lambda: rounds(handle, 1))
    snapshots = [dict(unit.blocks) for unit in trio.units]
    rounds(trio.nodes[1].acquire(), 5)
    for unit, snapshot in zip(trio.units, snapshots, strict=True):
        unit.blocks = snapshot
    assert trio.nodes[2].acquire().epoch == 3


def after_interrupted_acquisitions(number: int, states: Iterable[Units]) -> list[Units]:
    """Returns each distinct state that this node can leave when it crashes before one of its label writes."""
    left = {}
    for units, writes in product(states, range(7)):
        then = tuple(map(copied, units))
        crash_after(writes, Node(number, then).acquire)
        left[tuple(unit.fingerprint() for unit in then)] = then
    return list(left.values())


def test_interrupted_rounds_changes_and_acquisitions_are_accepted(new_cluster: Callable[..., Cluster]) -> None:
    states = []
    for in_round, in_change in product(range(3), range(3)):
        cluster = new_cluster(units=3)
        handle = cluster.nodes[0].acquire()
        for _ in range(3):
            crash_after(in_round, lambda handle=handle: rounds(handle, 1))
            crash_after(in_change, lambda handle=handle: update_label(handle, lambda label: label))
        states.append(cluster.units)
    for units in after_interrupted_acquisitions(3, after_interrupted_acquisitions(2, states)):
        assert Node(1, units, floor=1).acquire().epoch == 4


def test_the_owner_loses_a_volume_whose_lun_is_restored_under_it(trio: Cluster) -> None:
    handle = trio.nodes[0].acquire()
    snapshot = dict(trio.units[1].blocks)
    rounds(handle, 2)
    trio.units[1].blocks = snapshot
    update_label(handle, lambda label: replace(label, weight=2))
    with pytest.raises(LostRace, match="restored"):
        rounds(handle, 1)
    assert isinstance(verify(handle), Lost)


@pytest.mark.parametrize("writes", range(7))
def test_only_an_administrator_makes_a_restored_lun_acceptable(trio: Cluster, writes: int) -> None:
    snapshot = dict(trio.units[2].blocks)
    trio.nodes[0].acquire()
    trio.units[2].blocks = snapshot
    crash_after(writes, lambda: stamp_stopped(trio.nodes[1]))
    with pytest.raises(LabelError, match=r"naa\.2 has older data"):
        trio.nodes[2].acquire()
    accept(stamp_stopped(trio.nodes[1]), ["naa.2"])
    rounds(trio.nodes[2].acquire(), 3)


def test_a_lun_that_joins_misses_the_rounds_of_the_present_owner(trio: Cluster) -> None:
    node, new = trio.nodes[0], FakeLogicalUnit(name="naa.3")
    handle = node.acquire()

    def extend(label: Label) -> Label:
        return set_change.extended(label, {new.name: 1})

    label = extend(label_on(trio.units[0]))
    set_change.prepare(
        handle, fake_lun(new, b"n1"), node.identity, label, still_good=lambda: None, make_partitions=lambda: None
    )
    update_label(handle, extend)
    rounds(handle, 5)
    assert len(Node(2, (*trio.units, new)).acquire().luns) == 4


def test_labels_of_an_older_release_are_accepted_with_any_epochs(trio: Cluster) -> None:
    rounds(trio.nodes[0].acquire(), 5)
    seed_label(trio.units[1], replace(label_on(trio.units[1]), epoch=9, round=0))
    assert trio.nodes[1].acquire().epoch == 10


def test_the_round_changes_only_header_bytes_that_older_releases_ignore() -> None:
    label = label_for("naa.0", "naa.1")
    plain, block = encode(label), encode(replace(label, round=7))
    assert (block[:24], block[PAYLOAD_OFFSET:]) == (plain[:24], plain[PAYLOAD_OFFSET:])
    payload = block[PAYLOAD_OFFSET : PAYLOAD_OFFSET + struct.unpack_from("<I", block, 20)[0]]
    assert hashlib.sha256(block[:32] + payload).digest() == block[32:PAYLOAD_OFFSET]
    assert from_json(payload) == label and b"round" not in payload
