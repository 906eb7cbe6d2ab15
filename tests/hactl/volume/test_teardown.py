"""The last resort at a shutdown ends held writes, but only after clients and services are cut off."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs.errors import FsError
from fs.mount.mirror.model import LegCondition
from hactl.volume.steps import teardown


@pytest.fixture
def host(monkeypatch):
    """Records the calls to the service, the device and the records in one sequence."""
    host = Mock()
    host.records.held.return_value = {"v1": SimpleNamespace(label=Mock(wwids=("a", "b")))}
    host.device.legs.return_value = {"a": LegCondition.WORKING, "b": LegCondition.FAILED}
    monkeypatch.setattr(teardown, "device_of", lambda label: host.device)
    monkeypatch.setattr(teardown, "VolumeService", lambda spec: host.service)
    return host


def test_a_working_mirror_is_unmounted_without_cutting_its_legs(host):
    assert teardown.remove_mirrors(host.records) == {}
    assert host.device.disassemble.called and host.records.forget.called and not host.device.cut.called


def test_held_writes_end_on_all_legs_at_once_after_the_address_is_gone(host, monkeypatch):
    monkeypatch.setattr(teardown, "ORDERLY_S", 0)
    cut = threading.Event()
    host.service.nfs.stop_nfsd.side_effect, host.device.cut.side_effect = cut.wait, lambda legs: cut.set()
    assert teardown.remove_mirrors(host.records) == {}
    order = [call[0] for call in host.mock_calls].index
    assert order("service.remove_address") < order("service.units.kill") < order("device.cut")
    assert order("service.units.kill") < order("device.shield.cut")
    host.device.cut.assert_called_with(["a", "b"])


def test_no_write_is_released_while_clients_could_get_a_reply(host, monkeypatch):
    monkeypatch.setattr(teardown, "FORCED_S", 0)
    host.service.remove_address.side_effect = FsError("v1", "netlink fails", "try again")
    assert "netlink fails" in teardown.remove_mirrors(host.records)["v1"]
    assert not host.device.cut.called and not host.records.forget.called
