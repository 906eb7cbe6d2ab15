"""Messages of any length over datagrams that get lost."""

from __future__ import annotations

import random

import pytest

from nodewatch.config.timing import Timing
from nodewatch.transport.streams import GIVE_UP_MS, MAX_MESSAGE, RESEND_MS, Inbox, Outbox

TIMING = Timing(heartbeat_ms=200, overdue_ms=800, gate_lifetime_s=1, gate_slack_ms=250)


def exchange(messages: list[bytes], *, loss: float, seed: int = 1, until_ms: int = 4000) -> list[bytes]:
    """Both ends over a network that loses and reorders; acknowledgements come with every heartbeat."""
    draw, received, now = random.Random(seed), list[bytes](), 0
    outbox, inbox = Outbox(), Inbox()
    outbox.open(9)
    assert all(outbox.put(message, 0) for message in messages)
    while now < until_ms:
        segments, _ = outbox.due(now)
        draw.shuffle(segments)
        for segment in segments:
            if draw.random() >= loss:
                received += inbox.receive(segment)
        if draw.random() >= loss:
            outbox.acked(inbox.stream, inbox.expected)
        now += 100
    return received


@pytest.mark.parametrize("loss", [0.0, 0.3])
def test_messages_arrive_once_and_in_order(loss: float) -> None:
    messages = [b"x" * size for size in (0, 1, 1199, 1200, 1201, 5000)] + [str(n).encode() for n in range(20)]
    for seed in range(20):
        assert exchange(messages, loss=loss, seed=seed) == messages


def test_a_message_of_the_largest_size_arrives() -> None:
    message = random.Random(1).randbytes(MAX_MESSAGE)
    assert exchange([message], loss=0.0) == [message]


def test_what_is_never_acknowledged_is_given_up_and_a_new_stream_begins() -> None:
    outbox, inbox = Outbox(), Inbox()
    outbox.open(9)
    outbox.put(b"one", 0)
    assert len(outbox.due(0)[0]) == 1
    assert len(outbox.due(RESEND_MS)[0]) == 1
    assert outbox.due(GIVE_UP_MS) == ([], 1)
    outbox.put(b"two", GIVE_UP_MS)
    [segment] = outbox.due(GIVE_UP_MS)[0]
    assert inbox.receive(segment) == [b"two"]
    assert segment.place == 0


def test_segments_to_a_process_that_ended_are_dropped() -> None:
    outbox = Outbox()
    assert not outbox.put(b"nobody is there yet", 0)
    outbox.open(9)
    outbox.put(b"one", 0)
    assert outbox.open(10) == 1
    assert outbox.due(1)[0] == []


def test_an_acknowledgement_of_another_stream_means_nothing() -> None:
    outbox = Outbox()
    outbox.open(9)
    outbox.put(b"one", 0)
    outbox.due(0)
    outbox.acked(99, 5)
    assert outbox.deadline_ms() is not None
    outbox.acked(1, 1)
    assert outbox.deadline_ms() is None
