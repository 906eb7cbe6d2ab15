"""What a volume's service remembers. Its steps on a real kernel are in tests/lab/test_fs_volume.py."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs import _service
from fs._service import VolumeService
from fs.address.peers import TcpPeer
from fs.model import Mounted, VolumeSpec


def test_after_a_lapse_of_the_address_the_present_clients_are_woken(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each reconnection has a new port: those of the takeover are no longer in use."""
    woken: list[frozenset[TcpPeer]] = []
    service = VolumeService(spec)
    parts = {
        "_namespace": SimpleNamespace(enter=lambda: None),
        "_address": SimpleNamespace(left_s=lambda: 1, announce=lambda: None, tickle=woken.append),
        "_network": Mock(),
        "_background": SimpleNamespace(later=lambda delay_ms, act: act()),
        "_mount": SimpleNamespace(mounted=lambda: Mounted.OURS),
        "_server": SimpleNamespace(in_grace=lambda: False),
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


@pytest.mark.parametrize(("after_s", "closed", "again"), [(2, False, False), (3, False, True), (0, True, True)])
def test_a_takeover_trusts_only_a_recent_preparation_that_nothing_undid(
    spec: VolumeSpec, monkeypatch: pytest.MonkeyPatch, after_s: int, closed: bool, again: bool
) -> None:
    service, parts = VolumeService(spec), Mock()
    for name in ("_namespace", "_assembly", "_address", "_network", "_requests", "_server", "_tracker"):
        monkeypatch.setattr(service, name, parts)
    monkeypatch.setattr(_service, "time", parts)
    parts.left_s.return_value, parts.monotonic.return_value = None, 100
    service.prepare()
    if closed:
        service.remove_address()
    parts.monotonic.return_value += after_s
    service.ensure_prepared()
    assert parts.make_links.call_count == 1 + again
