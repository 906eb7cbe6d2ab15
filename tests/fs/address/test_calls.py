"""Which clients a floating IP calls again, and when."""

import errno
from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs.address import _floating_ip
from fs.model import VolumeSpec
from fs.peers import NfsClient, TcpPeer

ONE, TWO = TcpPeer("192.0.2.1", 700), TcpPeer("192.0.2.2", 800)
KNOWN = {b"one": NfsClient(ONE.host, 1, 1), b"two": NfsClient(TWO.host, 1, 1)}
SILENCE = (0, set())


class Primary:
    """It has woken both clients at the time 0."""

    def __init__(self, monkeypatch):
        self.now_s, self.connected = 0.0, set()
        monkeypatch.setattr(_floating_ip, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        monkeypatch.setattr(_floating_ip, "connected", lambda: frozenset(self.connected))
        spec = VolumeSpec(name="v1", device="", fstype="ext4", address_cidr="192.0.2.50/24", clients=())
        background = Mock(later=lambda _, act: act(), soon=lambda act: act())
        address = self.address = _floating_ip.FloatingAddress(spec, Mock(), background)
        self.has_lease = True
        address.is_here, address.prove_lease = lambda: True, self.prove_lease
        address.network, address.announce, address.tickle, address.left_s = Mock(), Mock(), Mock(), lambda: 1
        address.recall({ONE, TWO})
        address.wake_clients(KNOWN, ())

    def prove_lease(self, claimed):
        proof = Future()
        proof.set_result(self.has_lease)
        return proof

    def calls(self, now_s, *awaited):
        """Returns the number of announcements, and the connections that were tickled."""
        self.now_s, tickled = now_s, set()
        self.address.announce.reset_mock()
        self.address.tickle = tickled.update
        self.address.call_again(KNOWN, (), awaited)
        return self.address.announce.call_count, tickled


@pytest.fixture
def primary(monkeypatch):
    return Primary(monkeypatch)


def test_each_client_is_called_every_second_until_it_is_back(primary):
    assert primary.calls(0.9, b"one", b"two") == SILENCE
    assert primary.calls(1, b"one", b"two") == (1, {ONE, TWO})
    assert primary.calls(1.9, b"one", b"two") == SILENCE
    primary.connected = {ONE._replace(port=701)}
    assert primary.calls(2, b"two") == (1, {TWO})
    primary.connected = {TWO}
    assert primary.calls(3) == SILENCE


def test_only_awaited_clients_are_called_for_more_than_a_minute(primary):
    assert primary.calls(59, b"two") == (1, {ONE, TWO})
    assert primary.calls(60, b"two") == (1, {TWO})
    assert primary.calls(61) == SILENCE


def test_an_awaited_client_is_called_although_another_one_is_back_from_its_address(primary):
    primary.connected = {ONE._replace(port=701), TWO}
    assert primary.calls(1, b"one", b"two") == (1, {ONE})


def test_an_awaited_client_without_a_recorded_connection_gets_announcements(primary):
    primary.connected = {ONE, TWO}
    assert primary.calls(1, b"three") == primary.calls(2, b"three") == (1, set())


def test_a_call_does_not_begin_before_the_last_wave_of_the_previous_one(primary):
    primary.address.recall(TcpPeer(f"192.0.2.{number}", 700) for number in range(176))
    primary.address.wake_clients({}, ())
    assert [len(primary.calls(now_s)[1]) for now_s in (1, 2, 3, 4)] == [0, 176, 0, 176]


def test_no_client_is_called_without_the_floating_ip(primary):
    primary.address.left_s = lambda: None
    assert primary.calls(1, b"one") == SILENCE


def test_no_announcement_is_repeated_without_a_proof_of_the_node_lease(primary):
    assert primary.address.announce.call_count == 3
    primary.has_lease = False
    assert primary.calls(1, b"one")[0] == 0
    primary.address.wake_clients(KNOWN, ())
    assert primary.address.announce.call_count == 1


def test_a_link_that_is_down_does_not_fail_the_grace_period(primary):
    primary.address.announce.side_effect = OSError(errno.ENETDOWN, "down")
    assert primary.calls(1, b"one") == (1, {ONE, TWO})
