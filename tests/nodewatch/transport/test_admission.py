"""The door, and what hostile or confused senders can do to a whole node: nothing, and it is told."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodewatch import events as ev
from nodewatch.config.cluster import NodeConfig
from nodewatch.consensus.stable import Stable
from nodewatch.core.watch import NodeWatch
from nodewatch.transport.admission import CONFLICT_SHOWN_MS, LOOK_EVERY_MS, Admission, Admitted
from nodewatch.wire import frames
from nodewatch.wire.frames import Cipher
from nodewatch.wire.heartbeat import (
    NodeStatus,
    PeerEntry,
    Pulse,
    Segment,
    encode_heartbeat,
    encode_segment,
    encode_status,
)
from tests.nodewatch.cluster_sim import KEY, UUID, Simulation, cluster

ME, PEER = NodeConfig(name="n1", number=1, address="10.0.0.1"), NodeConfig(name="n2", number=2, address="10.0.0.2")
MY_GENERATION, MY_SEQ = 100, 50


def door() -> Admission:
    return Admission(keys=(KEY,), uuid=UUID, me=ME, generation=MY_GENERATION, peers=[PEER], now_ms=0)


def heartbeat(named_generation: int, named_seq: int) -> bytes:
    nothing = (0, 0, 0, bytes(8), 1, bytes(8), 0, 0, bytes(8), 0, 0, 0, 0, 0, 0)
    status = NodeStatus._make((*nothing, (PeerEntry(1, 0, named_generation, 0, 0, 0, 0),), (), ()))
    return encode_heartbeat(encode_status(status), [Pulse(named_seq, 0, 0)])


def frame(seq: int, *, generation: int = 7, names: tuple[int, int] = (MY_GENERATION, 10), sender: int = 2) -> bytes:
    return Cipher(KEY, UUID, sender, generation).seal(seq, heartbeat(*names))


SEALED = frame(1)


def knock(at: Admission, datagram: bytes, *, source: str = "10.0.0.2", my_seq: int = MY_SEQ) -> Admitted | None:
    return at.admit(source, datagram, now_ms=10_000, my_seq=my_seq)


def test_a_process_is_believed_once_it_names_ours() -> None:
    entrance = door()
    assert knock(entrance, frame(1, names=(0, 0))) is None
    assert entrance.unproven(2)
    newest = entrance.newest(2)
    assert newest is not None and (newest.generation, newest.beat_seq) == (7, 1), "so that it learns of us"
    admitted = knock(entrance, frame(2))
    assert admitted is not None and admitted.reborn
    again = knock(entrance, frame(3))
    assert again is not None and not again.reborn


def test_a_recording_of_an_earlier_process_is_not_believed_by_a_fresh_one() -> None:
    entrance = door()
    assert knock(entrance, frame(1, names=(MY_GENERATION - 1, 10))) is None, "it names a process before ours"
    assert knock(entrance, frame(2, names=(MY_GENERATION, MY_SEQ + 1))) is None, "it names what we never sent"
    assert entrance.session(2) is None


def test_a_replayed_frame_is_dropped_and_counted() -> None:
    entrance = door()
    knock(entrance, frame(1))
    assert knock(entrance, frame(1)) is None
    assert entrance.drops == {frames.REPLAYED: 1}


def test_a_frame_of_an_earlier_generation_is_dropped() -> None:
    entrance = door()
    knock(entrance, frame(1, generation=8))
    assert knock(entrance, frame(9, generation=7)) is None
    assert entrance.drops == {frames.OLD_GENERATION: 1}
    assert not entrance.conflicts(10_000), "a late packet of a process that ended is no conflict"


def test_two_live_processes_of_one_node_are_a_conflict() -> None:
    entrance = door()
    knock(entrance, frame(1, generation=8))
    assert knock(entrance, frame(9, generation=7, names=(MY_GENERATION, MY_SEQ + 5)), my_seq=MY_SEQ + 5) is None
    [sentence] = entrance.conflicts(10_000)
    assert "two processes at 10.0.0.2 claim to be n2" in sentence


def test_a_known_number_from_another_address_is_a_conflict() -> None:
    entrance = door()
    assert knock(entrance, frame(1), source="10.0.0.99") is None
    assert entrance.drops == {frames.WRONG_SOURCE: 1}
    [sentence] = entrance.conflicts(10_000)
    assert "come from 10.0.0.99 instead of 10.0.0.2" in sentence
    assert not entrance.conflicts(10_000 + CONFLICT_SHOWN_MS), "it was mended"


def test_our_own_number_from_elsewhere_is_a_conflict_but_our_own_echo_is_not() -> None:
    entrance = door()
    assert knock(entrance, frame(1, sender=1, generation=MY_GENERATION)) is None
    assert not entrance.conflicts(10_000)
    assert knock(entrance, frame(1, sender=1, generation=MY_GENERATION + 1)) is None
    [sentence] = entrance.conflicts(10_000)
    assert "also claims to be n1" in sentence


def test_a_wrong_key_is_counted_and_logged_once_a_minute_per_source() -> None:
    entrance = door()
    stranger = Cipher(bytes(32), UUID, 2, 7)
    for seq in range(1, 10):
        assert entrance.admit("10.0.0.2", stranger.seal(seq, b""), now_ms=10_000, my_seq=MY_SEQ) is None
    assert entrance.drops == {frames.WRONG_KEY: 9}
    assert len([line for line in entrance.warnings if frames.WRONG_KEY in line]) == 1
    entrance.admit("10.0.0.2", stranger.seal(99, b""), now_ms=80_000, my_seq=1)
    assert len([line for line in entrance.warnings if frames.WRONG_KEY in line]) == 2


def test_a_datagram_from_a_foreign_address_costs_no_cryptography(monkeypatch: pytest.MonkeyPatch) -> None:
    """But one in LOOK_EVERY_MS, which may show a mistake of the configuration."""
    entrance = door()
    knock(entrance, frame(1))
    looked: list[bytes] = []
    monkeypatch.setattr(frames.Stamp, "fits", lambda self, datagram: bool(looked.append(datagram)))
    monkeypatch.setattr(frames.Cipher, "open", lambda self, datagram: looked.append(datagram))
    for seq in range(2, 1000):
        assert not entrance.screen("10.0.0.99", frame(seq), now_ms=10_000)
    assert len(looked) == 1
    assert not entrance.screen("10.0.0.99", frame(1000), now_ms=10_000 + LOOK_EVERY_MS)
    assert len(looked) == 2


def test_a_forged_datagram_from_the_right_address_is_not_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    entrance = door()
    knock(entrance, frame(1))
    monkeypatch.setattr(frames.Cipher, "open", lambda self, datagram: pytest.fail("opened"))
    monkeypatch.setattr(frames, "HKDF", lambda **rest: pytest.fail("a key was derived"))
    for generation in range(100, 200):
        forged = bytearray(SEALED)
        forged[6:14] = generation.to_bytes(8, "big")
        assert not entrance.screen("10.0.0.2", bytes(forged), now_ms=10_000)
    assert not entrance.screen("10.0.0.2", SEALED, now_ms=10_000), "nor one that was seen"
    assert entrance.drops == {frames.WRONG_KEY: 100, frames.REPLAYED: 1}


def test_many_sources_of_garbage_do_not_fill_the_memory_or_the_log() -> None:
    entrance = door()
    for number in range(5000):
        entrance.admit(f"10.{number // 256}.0.{number % 256}", b"garbage", now_ms=100, my_seq=1)
    assert entrance.drops == {frames.NOT_OURS: 5000}
    assert len(entrance.warnings) <= 64


def test_an_unknown_number_with_our_key_is_told_apart_from_a_wrong_key() -> None:
    entrance = door()
    assert knock(entrance, frame(1, sender=9)) is None
    assert entrance.drops == {frames.UNKNOWN_SENDER: 1}


def test_an_authentic_body_that_means_nothing_is_dropped() -> None:
    entrance = door()
    knock(entrance, frame(1))
    assert knock(entrance, Cipher(KEY, UUID, 2, 7).seal(2, b"\x09")) is None
    assert entrance.drops == {frames.MALFORMED: 1}


def test_a_segment_alone_makes_nobody_believed() -> None:
    segment = encode_segment(Segment(MY_GENERATION, 1, 0, 1, b"{}"))
    assert knock(door(), Cipher(KEY, UUID, 2, 7).seal(1, segment)) is None


def settled_cluster() -> Simulation:
    sim = Simulation(1)
    sim.run_until(5000)
    assert sim.settled() is None
    return sim


SETTLED = settled_cluster()


@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=1500), st.sampled_from(["10.0.0.2", "10.0.0.3", "10.9.9.9"]), st.booleans())
def test_garbage_changes_nothing_but_the_counters(data: bytes, source: str, dressed: bool) -> None:
    node = SETTLED.nodes[1]
    assert node.watch is not None
    before = node.watch.view(node.clock())
    datagram = b"hN\x02\x00\x00\x02" + data if dressed else data
    effects = node.watch.step(ev.Datagram(now_ms=node.clock(), source=source, data=datagram))
    after = node.watch.view(node.clock())
    assert sum(after.drops.values()) == sum(before.drops.values()) + 1
    assert (after.term, after.role, after.nodes) == (before.term, before.role, before.nodes)
    # What comes from a node's own address and cannot be opened may be sealed with another key: people are told.
    assert all(
        "a cluster key that this node does not accept" in told for told in set(after.conflict) - set(before.conflict)
    )
    assert not any(isinstance(effect, ev.Persist | ev.Deliver | ev.CloseGates) for effect in effects)


@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=300), st.booleans(), st.integers(1, 2))
def test_an_authentic_peer_that_talks_nonsense_cannot_crash_the_node(body: bytes, believed: bool, kind: int) -> None:
    node = SETTLED.nodes[1]
    peer = SETTLED.nodes[3]
    assert node.watch is not None and peer.watch is not None
    generation = peer.watch.state.generation if believed else peer.watch.state.generation + 7
    seal = Cipher(KEY, UUID, 3, generation)
    seq = NONSENSE_SEQS.pop()
    node.watch.step(
        ev.Datagram(now_ms=node.clock(), source="10.0.0.3", data=seal.seal(seq, bytes([kind]) + body)),
    )
    node.watch.view(node.clock())


NONSENSE_SEQS = list(range(1_000_000, 1_010_000))[::-1]


def test_a_key_that_does_not_count_is_told_with_the_remedy_when_it_comes_from_a_known_address() -> None:
    entrance = door()
    foreign = Cipher(bytes(32), UUID, 2, 7).seal(1, heartbeat(MY_GENERATION, 10))
    assert entrance.admit("10.77.1.99", foreign, now_ms=5, my_seq=20) is None
    assert entrance.conflicts(5) == ()
    assert entrance.admit(PEER.address, foreign, now_ms=5 + LOOK_EVERY_MS, my_seq=20) is None
    assert "copy hactl.toml and cluster.key" in entrance.conflicts(200)[0]


def test_either_of_two_keys_opens_and_a_dropped_one_does_not() -> None:
    new = bytes(32)
    entrance = door()
    entrance.configure((KEY, new), [PEER])
    assert entrance.admit(PEER.address, frame(1), now_ms=5, my_seq=20) is not None
    sealed_anew = Cipher(new, UUID, 2, 7)
    assert (
        entrance.admit(PEER.address, sealed_anew.seal(2, heartbeat(MY_GENERATION, 10)), now_ms=6, my_seq=20) is not None
    )
    entrance.configure((new,), [PEER])
    assert entrance.admit(PEER.address, frame(3), now_ms=7, my_seq=20) is None
    assert (
        entrance.admit(PEER.address, sealed_anew.seal(4, heartbeat(MY_GENERATION, 10)), now_ms=8, my_seq=20) is not None
    )


def frame_of_release(newest: int, form: int, seq: int, monkeypatch: pytest.MonkeyPatch) -> bytes:
    """From a release that knows formats up to `newest`, and sends in `form`."""
    with monkeypatch.context() as other:
        other.setattr(frames, "NEWEST_FORMAT", newest)
        return Cipher(KEY, UUID, 2, 7).seal(seq, heartbeat(MY_GENERATION, 10), form)


def test_a_new_format_is_used_once_every_node_knows_it(monkeypatch: pytest.MonkeyPatch) -> None:
    old = frames.NEWEST_FORMAT
    entrance = door()
    monkeypatch.setattr(frames, "NEWEST_FORMAT", old + 1)
    assert entrance.common_format() == old + 1, "nobody was heard who does not know it"
    assert knock(entrance, frame_of_release(old, old, 1, monkeypatch)) is not None
    assert entrance.common_format() == old
    assert knock(entrance, frame_of_release(old + 1, old, 2, monkeypatch)) is not None
    assert entrance.common_format() == old + 1
    assert knock(entrance, frame_of_release(old + 2, old + 1, 3, monkeypatch)) is not None
    assert entrance.common_format() == old + 1, "newer ones are for those who know them"


@pytest.mark.parametrize(("form", "age"), [(frames.OLDEST_FORMAT - 1, "old"), (frames.NEWEST_FORMAT + 1, "new")])
def test_a_node_of_a_release_too_old_or_too_new_is_named(form: int, age: str, monkeypatch: pytest.MonkeyPatch) -> None:
    config = cluster(2)
    watch = NodeWatch(config=config, me=config.nodes[0], key=KEY, stored=Stable(joined=True), now_ms=0)
    data = frame_of_release(max(form, frames.NEWEST_FORMAT), form, 1, monkeypatch)
    watch.step(ev.Datagram(now_ms=5, source="10.0.0.2", data=data))
    view = watch.view(5)
    told = f"n2 runs a release of hactl that is too {age} for the one on this node"
    assert view.nodes["n2"].why.startswith(told) and view.conflict[0].startswith(told)
    assert view.drops == {frames.OTHER_FORMAT: 1}
    assert "no heartbeat since" in watch.view(5 + CONFLICT_SHOWN_MS).nodes["n2"].why
