"""What a volume's service remembers. Its steps on a real kernel are in tests/lab/test_fs_volume.py."""

from __future__ import annotations

from itertools import pairwise
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from fs import _service
from fs._service import VolumeService
from fs.address.peers import TcpPeer
from fs.model import Mounted, VolumeSpec
from fs.nfs.clients import Client, parse_client
from fs.nfs.recorded import Recorded


def test_after_a_lapse_of_the_address_the_present_clients_are_woken(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each reconnection has a new port: those of the takeover are no longer in use."""
    woken: list[frozenset[TcpPeer]] = []
    service = VolumeService(spec)
    parts = {
        "_namespace": SimpleNamespace(enter=lambda: None),
        "_address": SimpleNamespace(
            left_s=lambda: 1, set_default_route=lambda: None, announce=lambda: None, tickle=woken.append
        ),
        "_background": SimpleNamespace(later=lambda delay_ms, act: act()),
        "_mount": SimpleNamespace(mounted=lambda: Mounted.OURS),
        "_server": SimpleNamespace(in_grace=lambda: False, clients=lambda: ()),
        "_peer_file": SimpleNamespace(save=lambda peers: None),
    }
    for name, part in parts.items():
        monkeypatch.setattr(service, name, part)
    before, last = TcpPeer("10.77.1.21", 936), TcpPeer("10.77.1.21", 894)
    for seen in ({before}, {last}, set()):  # nfsd has closed it at the last look
        monkeypatch.setattr(_service, "connected", lambda seen=seen: frozenset(seen))
        service.save_peers()
    service.wake_clients()
    assert set(woken) == {frozenset({last})}


def evicting(spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch, silent_s: int, *, in_grace: bool) -> Any:
    """A service whose client c sent nothing for so long."""
    expired: list[Client] = []
    info = f'name: "c"\nstatus: confirmed\nseconds from last renew: {silent_s}\n'
    server = SimpleNamespace(
        clients=lambda: () if expired else (parse_client("3", info, ""),),
        in_grace=lambda: in_grace,
        expire=expired.append,
    )
    recorded = Recorded(done={b"d": b""}, before={b"c": b"", b"d": b""})
    service = VolumeService(spec)
    parts = {
        "_namespace": SimpleNamespace(enter=lambda: None),
        "_server": server,
        "_tracker": SimpleNamespace(read=lambda: recorded),
    }
    for name, part in parts.items():
        monkeypatch.setattr(service, name, part)
    return service, expired


def test_a_client_that_was_heard_since_it_was_called_dead_is_not_evicted(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel counts whole seconds: it may have been 2.1."""
    service, expired = evicting(spec, monkeypatch, 3, in_grace=False)
    assert not service.evict(b"c", 2.5) and not expired
    assert service.evict(b"c", 1.9) and len(expired) == 1


def test_in_grace_nobody_waits_for_an_evicted_client_unless_it_comes_back(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    service, expired = evicting(spec, monkeypatch, 9, in_grace=True)
    assert not service.grace_status().all_done
    assert service.evict(b"c", 0)
    assert service.grace_status().all_done
    expired.clear()  # it was alive
    assert (service.grace_status().known, service.grace_status().all_done) == (2, False)


def counts(spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch, took_s: float, *, in_grace: bool) -> list[float]:
    """When clients are counted, which takes so long, if somebody wants to know five times a second for 30 s."""
    now_s, counted = [1000.0], list[float]()
    service = VolumeService(spec)

    def count() -> tuple[Client, ...]:
        counted.append(round(now_s[0] - 1000, 1))
        now_s[0] += took_s
        return ()

    monkeypatch.setattr(_service, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    monkeypatch.setattr(service, "_namespace", SimpleNamespace(enter=lambda: None))
    monkeypatch.setattr(service, "_tracker", SimpleNamespace(read=lambda: None))
    monkeypatch.setattr(service, "_server", SimpleNamespace(in_grace=lambda: in_grace, clients=count))
    monkeypatch.setattr(service, "_grace_since_s", 1000.0)
    while now_s[0] < 1030:
        service.grace_status()
        now_s[0] += 0.2
    return counted


def test_much_that_is_open_is_counted_often_only_when_the_end_of_grace_depends_on_it(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Grace lasts 10 s, and goes on if there was progress in the last 3 s."""
    found = counts(spec, monkeypatch, 0.5, in_grace=True)
    early, late, last = ([at_s for at_s in found if begin <= at_s < end] for begin, end in ((0, 4), (4, 9), (9, 30)))
    assert len(early) == 1 and 3 <= len(late) <= 5
    assert max(after - before for before, after in pairwise(last)) < 0.8
    assert len(counts(spec, monkeypatch, 0.5, in_grace=False)) < 5
    assert len(counts(spec, monkeypatch, 0.001, in_grace=False)) > 100


@pytest.mark.parametrize(("after_s", "closed", "again"), [(2, False, False), (3, False, True), (0, True, True)])
def test_a_takeover_trusts_only_a_recent_preparation_that_nothing_undid(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch, after_s: int, closed: bool, again: bool
) -> None:
    service, parts = VolumeService(spec), Mock()
    for name in ("_namespace", "_assembly", "_address", "_requests", "_server", "_tracker"):
        monkeypatch.setattr(service, name, parts)
    monkeypatch.setattr(_service, "time", parts)
    parts.left_s.return_value, parts.monotonic.return_value = None, 100
    service.prepare()
    if closed:
        service.remove_address()
    parts.monotonic.return_value += after_s
    service.ensure_prepared()
    assert parts.make_links.call_count == 1 + again
