"""What a volume's service remembers. Its steps on a real kernel are in tests/lab/test_fs_volume.py."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs import _service
from fs._service import VolumeService
from fs.address import _floating_ip
from fs.kernel.record import Room
from fs.model import Mounted, VolumeSpec
from fs.nfs.clients import Client
from fs.peers import NfsClient, Seen, TcpPeer

BEFORE, LAST = TcpPeer("10.77.1.21", 936), TcpPeer("10.77.1.21", 894)


@pytest.fixture
def served(tmp_path, monkeypatch):
    """A service with real records, whose kernel has the floating IP and the mount."""
    (tmp_path / "sda1").write_bytes(bytes(1920 << 10))
    room = Room((str(tmp_path / "sda1"),), 0, 1920 << 10)
    service = VolumeService(
        VolumeSpec(name="v0", device="/dev/null", fstype="ext4", address_cidr="10.77.1.50/24", clients=(), room=room)
    )
    monkeypatch.setattr(service.file_system, "mounted", lambda: Mounted.OURS)
    monkeypatch.setattr(service.address, "left_s", lambda: 1)
    monkeypatch.setattr(service.address, "network", Mock())
    return service


def test_after_a_lapse_of_the_address_the_present_clients_are_woken(served, monkeypatch):
    """Each reconnection has a new port, so those of the failover are no longer in use."""
    woken = []
    monkeypatch.setattr(served.address, "_background", SimpleNamespace(later=lambda _, act: act(), soon=lambda _: None))
    monkeypatch.setattr(served.address, "tickle", woken.append)
    for seen in ({BEFORE}, {LAST}, set()):  # nfsd has closed the connection at the last look.
        monkeypatch.setattr(_floating_ip, "connected", lambda seen=seen: frozenset(seen))
        served.save_peers()
    served.wake_clients()
    assert set(woken) == {frozenset({LAST})}


def test_a_new_server_replaces_the_previous_clock_on_the_record_without_waiting_for_the_sweep(served, monkeypatch):
    """With the wrong clock, a crash would make old files look new to the relay, or new ones old."""
    served.address.peer_file.save(Seen(frozenset(), {b"awaited": NfsClient("10.77.1.22", 1, 1)}, clock_ms=1000))
    monkeypatch.setattr(served.address, "_background", Mock())
    monkeypatch.setattr(served.nfs, "count_clients", lambda: (True, ()))
    monkeypatch.setattr(served.nfs, "status", lambda *_: served.nfs.clients.status(False, ()))
    monkeypatch.setattr(served.nfs.nfsd, "clock_ms", lambda: 2000)
    monkeypatch.setattr("fs._service._FIRST_RECORD_S", 0)
    served.wake_clients()
    served.call_clients(())
    assert served.address.peer_file.load().clock_ms == 2000


def test_a_dormant_client_stays_on_the_record_after_the_grace_period_until_it_could_have_returned(served, monkeypatch):
    known = {b"dormant": NfsClient("10.77.1.22", 0, 0), b"missing": NfsClient("10.77.1.23", 1, 1)}
    served.nfs.recall(Seen(clients=known))
    served.nfs.dormant = frozenset({b"dormant"})
    assert served.nfs.for_next_server((), None).clients.keys() == {b"dormant"}
    monkeypatch.setattr("fs.nfs._server._DORMANT_KEPT_S", 0)
    assert not served.nfs.for_next_server((), None).clients


@pytest.mark.parametrize("in_grace", [True, False])
def test_the_clients_of_the_previous_server_stay_on_record_until_the_grace_period_ends(served, monkeypatch, in_grace):
    earlier = {b"awaited": NfsClient("10.77.1.22", 1, 1)}
    served.address.peer_file.save(Seen(frozenset({BEFORE}), earlier))
    present = Mock(Client, address="10.77.1.21", opens=2, locks=0, confirmed=True, delegated=frozenset())
    present.name = b"present"
    monkeypatch.setattr(served.nfs, "count_clients", lambda: (in_grace, (present,)))
    monkeypatch.setattr(served.nfs, "status", lambda *_: served.nfs.clients.status(False, ()))
    monkeypatch.setattr(_floating_ip, "connected", lambda: frozenset({LAST}))
    served.save_peers()
    saved = served.address.peer_file.load()
    assert saved.peers == ({BEFORE, LAST} if in_grace else {LAST})
    assert saved.clients == {b"present": NfsClient("10.77.1.21", 2, 0), **(earlier if in_grace else {})}
    assert served.nfs.clients.previous == (earlier if in_grace else {})


@pytest.mark.parametrize(("after_s", "closed", "again"), [(2, False, False), (3, False, True), (0, True, True)])
def test_a_failover_trusts_only_a_recent_preparation_that_nothing_undid(spec, monkeypatch, after_s, closed, again):
    service, clock = VolumeService(spec), Mock(**{"monotonic.return_value": 100})
    for name in ("namespace", "file_system", "address", "nfs"):
        monkeypatch.setattr(service, name, Mock(**{"network.no_parent": None}))
    monkeypatch.setattr(_service, "time", clock)
    service.prepare()
    if closed:
        service.remove_address()
    clock.monotonic.return_value += after_s
    service.ensure_prepared()
    assert service.address.prepare.call_count == 1 + again


def test_a_preparation_that_found_the_floating_ip_still_there_is_repeated(spec, monkeypatch):
    service = VolumeService(spec)
    for name in ("namespace", "file_system", "address", "nfs"):
        monkeypatch.setattr(service, name, Mock(**{"network.no_parent": None}))
    service.address.prepare.return_value = False
    service.prepare()
    service.ensure_prepared()
    assert service.address.prepare.call_count == 2
