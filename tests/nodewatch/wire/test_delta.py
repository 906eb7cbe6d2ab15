"""Any one heartbeat gives its reader the whole status, whatever was lost before it."""

from __future__ import annotations

import contextlib
import random

import pytest

from nodewatch.wire.delta import ReceivedTable, SentTable
from nodewatch.wire.frames import HEADER_BYTES, MAX_DATAGRAM, TAG_BYTES
from nodewatch.wire.heartbeat import Malformed, NodeStatus, PeerEntry, Pulse, RevocationOrder, decode_status

READER, PULSE = PeerEntry(1, 2, 77, 0, 0, 3, 4, 1), Pulse(9, 5, 0)


def status(marks: dict[int, int], term: int = 1) -> NodeStatus:
    entries = (READER, *(PeerEntry(number, 4, 0, mark, mark // 3, 0, 0) for number, mark in sorted(marks.items())))
    orders = tuple(RevocationOrder(number, kind, 0, mark // kind) for number, mark in marks.items() for kind in (1, 2))
    return NodeStatus(0, 0, 0, bytes(8), 1, bytes(8), 0, 0, bytes(8), term, 0, 0, 0, 0, 0, entries, orders)


def heartbeat(table: SentTable, whole: NodeStatus, since: int) -> bytes:
    table.update(whole, [PULSE] * len(whole.entries))
    return table.encode(READER, PULSE, since=since, has=0, number=1, ping=False)


def read(table: ReceivedTable, body: bytes) -> NodeStatus:
    found = decode_status(*table.read(body, READER.number, READER.generation))
    return found._replace(entries=tuple(sorted(found.entries)))


def test_heartbeats_and_their_answers_may_get_lost() -> None:
    dice, sent, received, marks, reported = random.Random(1), SentTable(), ReceivedTable(), {}, 0
    for _ in range(2000):
        marks[dice.randint(2, 6)] = dice.randint(1, 2)
        marks.pop(dice.randint(2, 20), None)
        whole = status(marks, dice.randint(1, 2))
        body = heartbeat(sent, whole, reported)
        if dice.random() < 0.5:
            assert read(received, body) == whole
        if dice.random() < 0.3:
            reported = received.version


def test_the_most_that_a_leader_can_know_fits_and_is_not_repeated() -> None:
    dice, sent = random.Random(1), SentTable()
    whole = status({number: dice.getrandbits(64) for number in range(2, 65)})
    assert HEADER_BYTES + len(heartbeat(sent, whole, 0)) + TAG_BYTES <= MAX_DATAGRAM
    assert len(heartbeat(sent, whole, sent.version)) < 80


def test_changes_to_another_status_are_refused_and_the_whole_is_asked_for() -> None:
    sent, received = SentTable(), ReceivedTable()
    read(received, heartbeat(sent, status({2: 1}), 0))
    heartbeat(sent, status({2: 2}), 1)
    with pytest.raises(Malformed):
        read(received, heartbeat(sent, status({2: 2}, term=2), 2))
    assert received.version == 0


def test_damage_is_malformed_and_nothing_worse() -> None:
    body = heartbeat(SentTable(), status({2: 1}), 0)
    for at in range(len(body)):
        with pytest.raises(Malformed):
            read(ReceivedTable(), body[:at])
        with contextlib.suppress(Malformed):
            read(ReceivedTable(), body[:at] + b"\xff" + body[at + 1 :])
