from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodewatch.wire import frames
from nodewatch.wire.heartbeat import (
    HEARTBEAT,
    SEGMENT,
    Malformed,
    Pulse,
    Segment,
    decode_segment,
    decode_status,
    encode_heartbeat,
    encode_segment,
    encode_status,
    kind_of,
    pulse_at,
    split_heartbeat,
)
from tests.nodewatch.cluster_sim import KEY, UUID
from tests.nodewatch.examples import STATUS

PULSES = [Pulse(5, 65535, 1 << 31), Pulse(0, 0, 0)]


def test_a_frame_opens_with_its_own_key_only() -> None:
    cipher = frames.Cipher(KEY, UUID, 1, 10)
    datagram = cipher.seal(3, b"body")
    assert frames.parse_header(datagram) == frames.Header(frames.NEWEST_FORMAT, 0, 1, 10, 3)
    assert cipher.open(datagram) == b"body"
    for other in (
        frames.Cipher(bytes(32), UUID, 1, 10),
        frames.Cipher(KEY, UUID.replace("5", "6"), 1, 10),
        frames.Cipher(KEY, UUID, 2, 10),
        frames.Cipher(KEY, UUID, 1, 11),
    ):
        assert other.open(datagram) is None


def test_a_process_that_went_back_repeats_no_nonce_for_another_body() -> None:
    """As after a snapshot of a virtual machine: the same generation and seq once more."""

    def nonce(datagram: bytes) -> bytes:
        return datagram[frames.HEADER_BYTES - 12 : frames.HEADER_BYTES]

    one, other = (frames.Cipher(KEY, UUID, 1, 10).seal(3, body) for body in (b"before", b"behind"))
    assert nonce(one) != nonce(other)
    assert nonce(one) != nonce(frames.Cipher(KEY, UUID, 1, 10).seal(4, b"before"))


def test_no_bit_of_a_frame_can_be_changed() -> None:
    cipher = frames.Cipher(KEY, UUID, 1, 10)
    datagram = cipher.seal(3, b"body")
    for place in range(len(datagram) * 8):
        changed = bytearray(datagram)
        changed[place // 8] ^= 1 << place % 8
        refused = isinstance(frames.parse_header(bytes(changed)), str) or not frames.Stamp(KEY, UUID).fits(
            bytes(changed)
        )
        assert refused and (cipher.open(bytes(changed)) is None or place >= (len(datagram) - 8) * 8)


@pytest.mark.parametrize(
    ("datagram", "reason"),
    [
        (b"", frames.TOO_SHORT),
        (b"hN\x01", frames.TOO_SHORT),
        (b"GET / HTTP/1.0", frames.NOT_OURS),
        (bytes(100), frames.NOT_OURS),
        (b"hN\x02\x00" + bytes(frames.MAX_DATAGRAM), frames.TOO_LONG),
    ],
)
def test_each_bad_header_has_its_reason(datagram: bytes, reason: str) -> None:
    assert frames.parse_header(datagram) == reason


@given(st.lists(st.integers(1, 700), max_size=300))
def test_the_replay_window_accepts_nothing_twice_and_everything_recent_once(seqs: list[int]) -> None:
    window, seen = frames.ReplayWindow(), set[int]()
    for seq in seqs:
        newest = max(seen, default=0)
        expected = seq not in seen and seq > newest - frames.WINDOW
        assert window.accept(seq) == expected
        if expected:
            seen.add(seq)


def test_a_heartbeat_survives_the_wire() -> None:
    body = encode_heartbeat(encode_status(STATUS), PULSES)
    status, pulses = split_heartbeat(body)
    assert kind_of(body) == HEARTBEAT
    assert decode_status(status, pulses) == STATUS
    assert [pulse_at(pulses, place) for place in range(2)] == PULSES


def test_a_segment_survives_the_wire() -> None:
    segment = Segment(1 << 60, 3, 4, 1, b"content")
    assert kind_of(encode_segment(segment)) == SEGMENT
    assert decode_segment(encode_segment(segment)) == segment


@given(st.binary(max_size=400))
def test_any_body_is_understood_or_malformed(body: bytes) -> None:
    whole = encode_heartbeat(encode_status(STATUS), PULSES)
    for candidate in (body, b"\x01" + body, b"\x02" + body, whole[: len(body)], whole + body, body[:40] + whole[40:]):
        try:
            if kind_of(candidate) == SEGMENT:
                decode_segment(candidate)
            else:
                decode_status(*split_heartbeat(candidate))
        except Malformed as error:
            assert str(error)
