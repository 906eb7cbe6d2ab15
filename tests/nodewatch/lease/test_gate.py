"""The gates' edge: netlink messages that somebody else prepared, and what the kernel answers."""

from __future__ import annotations

import errno
import os
import socket
import struct
import threading
from collections.abc import Iterator

import pytest

from nodewatch.lease._gate import BadGate, Gate
from tests.nodewatch.examples import ADMIT, CLOSE, MESSAGES, REFUSE, RENEW, Kernel, netlink

TWO_RENEWED = netlink(20, 5, 1, b"new.") + netlink(20, 5, 1, b"old.")
TWO_CLOSED = netlink(21, 5, 1, b"new.") + netlink(21, 5, 1, b"old.")


@pytest.fixture
def kernel() -> Iterator[Kernel]:
    fake = Kernel()
    yield fake
    fake.gate.release()


def test_the_prepared_bytes_are_sent_and_the_answer_read(kernel: Kernel) -> None:
    assert kernel.gate.renew() == 0
    assert kernel.gate.close() == 0
    assert kernel.seen == [RENEW, CLOSE]


def test_an_error_is_given_back(kernel: Kernel) -> None:
    kernel.errors = [errno.ENODEV, errno.EPERM]
    assert kernel.gate.renew() == errno.ENODEV
    assert kernel.gate.close() == errno.EPERM


def test_closing_what_is_away_already_is_closed(kernel: Kernel) -> None:
    kernel.errors = [errno.EADDRNOTAVAIL, errno.ENODEV]
    assert kernel.gate.close() == 0
    assert kernel.gate.close() == 0


def test_requests_are_admitted_again_once_before_a_renewal(kernel: Kernel) -> None:
    assert [kernel.gate.refuse(), kernel.gate.close(), kernel.gate.renew(), kernel.gate.renew()] == [0, 0, 0, 0]
    assert kernel.seen == [REFUSE, CLOSE, ADMIT, RENEW, RENEW]


def test_a_gate_that_takes_no_requests_is_not_renewed(kernel: Kernel) -> None:
    kernel.errors = [0, errno.ENOBUFS]
    kernel.gate.refuse()
    assert kernel.gate.renew() == errno.ENOBUFS
    assert kernel.gate.renew() == 0
    assert kernel.seen == [REFUSE, ADMIT, ADMIT, RENEW]


def test_whoever_takes_the_gate_over_finds_requests_admitted(kernel: Kernel) -> None:
    kernel.gate.refuse()
    kernel.gate.release()
    assert kernel.seen == [REFUSE, ADMIT]


def test_a_kernel_that_cannot_refuse_is_not_asked_to_admit(kernel: Kernel) -> None:
    kernel.errors = [errno.ENOENT]
    assert kernel.gate.refuse() == errno.ENOENT
    assert kernel.gate.renew() == 0
    assert kernel.seen == [REFUSE, RENEW]


def test_a_refusal_without_an_answer_is_undone_like_one_that_was_done(kernel: Kernel) -> None:
    kernel.errors = [errno.ETIMEDOUT]
    assert kernel.gate.refuse() == errno.ETIMEDOUT
    assert kernel.gate.renew() == 0
    assert kernel.seen == [REFUSE, ADMIT, RENEW]


@pytest.fixture
def two() -> Iterator[Kernel]:
    """A volume with two addresses."""
    fake = Kernel(TWO_RENEWED, TWO_CLOSED, REFUSE, ADMIT)
    yield fake
    fake.gate.release()


def test_two_addresses_are_renewed_and_closed_together(two: Kernel) -> None:
    assert [two.gate.renew(), two.gate.close()] == [0, 0]
    assert two.seen == [TWO_RENEWED, TWO_CLOSED]


@pytest.mark.parametrize("errors", [[0, errno.ENOBUFS], [errno.ENOBUFS, 0]])
def test_of_two_addresses_none_stays_open_when_one_could_not_be_renewed(two: Kernel, errors: list[int]) -> None:
    """What is not known to be renewed is taken for shut when its last lifetime is over."""
    two.errors = errors
    assert two.gate.renew() == errno.ENOBUFS
    assert two.seen == [TWO_RENEWED, TWO_CLOSED]


def test_two_addresses_are_closed_only_when_both_are(two: Kernel) -> None:
    two.errors = [errno.EADDRNOTAVAIL, 0, 0, errno.EPERM]
    assert [two.gate.close(), two.gate.close()] == [0, errno.EPERM]


def test_no_answer_is_an_error_and_does_not_block() -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    gate = Gate(ours.detach(), *MESSAGES)
    assert gate.renew() == errno.ETIMEDOUT
    theirs.close()
    assert gate.close() != 0
    gate.release()


@pytest.mark.parametrize("message", [b"", b"short", RENEW[:-1], RENEW + b"x"])
def test_what_is_not_one_whole_message_is_refused(message: bytes) -> None:
    with pytest.raises(BadGate):
        Gate(os.dup(0), message, CLOSE, REFUSE, ADMIT)


def test_what_is_no_socket_is_refused() -> None:
    with pytest.raises(BadGate, match="not a socket"):
        Gate(os.open("/dev/null", os.O_RDONLY), *MESSAGES)


@pytest.mark.skipif(os.geteuid() != 0, reason="adding an address needs root")
def test_a_real_address_is_opened_renewed_and_closed() -> None:
    """In a network namespace of this thread's own."""
    verdicts: list[object] = []

    def run() -> None:
        try:
            os_unshare_net()
            verdicts.extend(_address_round())
        except PermissionError as error:
            verdicts.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if isinstance(verdicts[0], PermissionError):
        pytest.skip(f"no network namespace here: {verdicts[0]}")
    assert verdicts == [0, [True, True], 0, 0, [False, False], 0, 0, [True, True]]


def os_unshare_net() -> None:
    import ctypes

    if ctypes.CDLL(None, use_errno=True).unshare(0x40000000) != 0:
        raise PermissionError(ctypes.get_errno(), "unshare(CLONE_NEWNET)")


ADDRESSES = "127.9.9.9", "127.9.9.10"
"""In one network: Linux takes the second one away with the first."""


def _address_messages(kind: int, flags: int, sequence: int) -> bytes:
    """Both on lo (interface 1), valid for 1 s."""
    return b"".join(_address_message(kind, flags, sequence, each) for each in ADDRESSES)


def _address_message(kind: int, flags: int, sequence: int, text: str) -> bytes:
    address = socket.inet_aton(text)
    payload = struct.pack("=BBBBL", socket.AF_INET, 24, 0, 0, 1)
    for attribute, data in ((1, address), (2, address), (6, struct.pack("=LLLL", 1, 1, 0, 0))):
        payload += struct.pack("=HH", 4 + len(data), attribute) + data
    return netlink(kind, flags, sequence, payload)


def _bindable(address: str) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def _address_round() -> list[object]:
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0)
    link.bind((0, 0))
    renew = _address_messages(20, 0x1 | 0x4 | 0x100 | 0x400, 1)  # NEWADDR: REQUEST ACK REPLACE CREATE
    gate = Gate(link.detach(), renew, _address_messages(21, 0x1 | 0x4, 2), REFUSE, ADMIT)
    there = lambda: [_bindable(each) for each in ADDRESSES]  # noqa: E731
    seen: list[object] = [gate.renew(), there(), gate.renew(), gate.close(), there(), gate.close()]
    seen += [gate.renew(), there()]
    gate.release()
    return seen
