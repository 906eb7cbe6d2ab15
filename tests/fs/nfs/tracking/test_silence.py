"""The recorder renews the NFS leases of silent clients, and still knows how long they have been silent."""

import errno
import os
import socket
from unittest.mock import Mock

import pytest

from fs.nfs import clients
from fs.nfs.load import _connections
from fs.nfs.tracking._kernel import KernelNfsd
from fs.nfs.tracking.entries import ClientInfo, Holding
from fs.nfs.tracking.keeper import IdleClients
from fs.nfs.tracking.silence import Renewed, renewal_call
from tests.fs.nfs.load.test_requests import connection
from tests.fs.nfs.tracking.test_keeper import ADDRESSES, OTHER, A, B, Server


class Expiring(Server):
    """As nfsd does, it counts whole seconds, and ends a lease only after it has run out."""

    lease = 10

    def lease_s(self):
        return self.lease

    def seconds_until_expiry(self, name, limit_s=200):
        began_s = self.time_s
        while int(self.time_s) - int(self.stamps[name]) <= self.lease and self.time_s < began_s + limit_s:
            self.wait(0.1, busy=[B])
        self.status[name] = "courtesy"
        return self.time_s - began_s


@pytest.mark.parametrize("lease", [10, 11, 20, 30, 44, 45, 60, 80, 85])
@pytest.mark.parametrize("holding", [Holding.LOCKS, Holding.UNWRITABLE_OPENS, Holding.NOTHING])
def test_a_silent_client_keeps_its_state_for_a_minute_and_loses_it_within_90_seconds(lease, holding):
    server = Expiring({A: holding, B: Holding.NOTHING})
    server.lease = lease
    assert 80 <= server.seconds_until_expiry(A) <= 88


def test_the_time_begins_again_when_the_client_is_heard():
    server = Expiring({A: Holding.LOCKS, B: Holding.NOTHING})
    for _ in range(3):
        server.wait(60, busy=[B])
        assert server.time_s - server.stamps[A] < 10
        assert 59 <= server.time_s - server.keeper.idle_clients.renewed[A].heard_s <= 61
        server.wait(10, busy=[A, B])
        assert not server.keeper.idle_clients.renewed
    assert server.seconds_until_expiry(A) >= 80


def test_a_renewal_does_not_stand_in_for_the_proof_that_no_lock_request_is_running():
    server = Expiring({A: Holding.OPENS, B: Holding.NOTHING})
    server.wait(30, busy=[B])
    assert A in server.disk.may_reclaim and server.time_s - server.stamps[A] > 29
    server.status[A] = "courtesy"
    server.wait(3, busy=[B])
    assert A not in server.disk.may_reclaim and server.status[A] == "confirmed"


def test_a_request_in_the_moment_of_a_renewal_counts():
    server = Expiring({A: Holding.LOCKS, B: Holding.NOTHING})
    server.wait(60, busy=[B])
    while server.stamps[A] < server.time_s:
        server.wait(0.1, busy=[B])
    server.received[ADDRESSES[A]] = server.time_s
    assert 80 <= server.seconds_until_expiry(A) <= 88


def test_another_client_at_its_address_does_not_keep_the_locks_of_a_dead_one(monkeypatch):
    monkeypatch.setitem(ADDRESSES, OTHER, ADDRESSES[A])
    server = Expiring({A: Holding.LOCKS, B: Holding.NOTHING, OTHER: Holding.NOTHING})
    server.received_s = lambda: {ADDRESSES[A]: server.stamps[A]}
    assert server.seconds_until_expiry(A) <= 88


@pytest.mark.parametrize(("is_connected", "recorded_s"), [(True, 125), (False, 190)])
def test_a_dead_holder_leaves_the_record_after_two_minutes_of_proven_silence(is_connected, recorded_s):
    server = Expiring({A: Holding.LOCKS, B: Holding.NOTHING})
    if not is_connected:
        del server.received[ADDRESSES[A]]
    server.wait(recorded_s - server.seconds_until_expiry(A), busy=[B])
    assert A in server.disk.may_reclaim
    server.wait(10, busy=[B])
    assert A not in server.disk.may_reclaim


def test_the_recorder_sees_when_a_client_last_sent_data(channel_file, tmp_path, monkeypatch):
    nfsd = KernelNfsd(str(tmp_path), "", print)
    with connection(socket.AF_INET) as (client, server):
        monkeypatch.setattr(_connections, "NFS_PORT", server.getsockname()[1])
        before_s = nfsd.now_s()
        client.sendall(b"x")
        server.recv(1)
        assert before_s - 0.02 <= nfsd.received_s()["127.0.0.1"] <= nfsd.now_s()


def test_each_new_failure_to_read_the_connections_is_logged_once(channel_file, tmp_path, monkeypatch):
    missing, shortage, warnings = OSError(errno.ENOENT, "no module"), OSError(errno.EMFILE, "no descriptor"), []
    monkeypatch.setattr(_connections, "dump", Mock(side_effect=[missing, missing, shortage, [], shortage]))
    nfsd = KernelNfsd(str(tmp_path), "", warnings.append)
    assert [nfsd.received_s() for _ in range(5)] == [{}] * 5
    assert [text.rpartition("] ")[2] for text in warnings] == ["no module", "no descriptor", "no descriptor"]


def test_the_list_of_clients_shows_the_true_silence():
    listed = clients.Client("1", A, "10.0.0.1", "confirmed", "4.2", 1, opens=1, locks=1)
    idle = IdleClients.decode(IdleClients(renewed={A: Renewed(100.0, 141.0)}).encode())
    [row] = clients.rows(False, None, clients.with_true_silence(idle, [listed], 142.0), {})
    assert (row.silent_s, row.state) == (42, "idle")
    assert clients.with_true_silence(idle, [listed], 145.0) == (listed,)


def test_the_renewal_is_a_lone_destroy_clientid():
    call = renewal_call(ClientInfo("1", A, "10.0.0.1", "confirmed", "4.2", 9, 0x0102030405060708))
    assert call[-24:].hex(" ", 4) == "00000000 00000001 00000001 00000039 08070605 04030201"


@pytest.mark.skipif(os.geteuid() != 0, reason="opening a file by its inode needs root")
@pytest.mark.parametrize(
    ("access", "mode", "expected"),
    [
        ("-w", 0o644, Holding.OPENS),
        ("-w", 0o444, Holding.UNWRITABLE_OPENS),
        ("rw", 0o200, Holding.UNWRITABLE_OPENS),
        ("r-", 0o444, Holding.OPENS),
    ],
)
def test_a_client_that_could_not_reopen_its_file_stays_on_the_record(channel_file, tmp_path, access, mode, expected):
    (file := tmp_path / "file").touch(mode)
    (entry := tmp_path / "nfsd/clients/1").mkdir(parents=True)
    state = f'type: open, access: {access}, deny: --, superblock: "fd:10:{file.stat().st_ino}", filename: "file"'
    (entry / "states").write_text(f"- 0x01: {{ {state} }}\n")
    nfsd = KernelNfsd(str(tmp_path), str(tmp_path), print, fstype="ext4")
    assert nfsd.holding("1") is expected
    assert expected.must_reclaim(ClientInfo("1", A, "", "confirmed", "4.2", 0)) == (expected is not Holding.OPENS)
