"""The settings of the host: they are restored while a volume depends on them, and the manual lists them all."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from fs._service import VolumeService
from fs.kernel import host_settings
from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import LEASES, LOCALIO, HostSetting
from fs.model import Mounted
from fs.nfs import _server
from fs.nfs._clients import ClientRoster

TOP = Path(__file__).parents[3]


@pytest.fixture
def adopted(spec, monkeypatch):
    """A service whose nfsd was started by an earlier hactld."""
    service = VolumeService(replace(spec, clients=("10.77.1.0/24",)))
    kernel = MagicMock(**{"mounted.return_value": Mounted.OURS, "threads.return_value": 8})
    kernel.failed.return_value = kernel.trouble.return_value = ""
    for name in ("_files", "nfsd", "exports", "governor", "_notices", "_owners"):
        monkeypatch.setattr(service.nfs, name, kernel)
    for name in ("_inspector", "units"):
        monkeypatch.setattr(service, name, kernel)
    monkeypatch.setattr(_server, "_exportd", kernel)
    return service


@pytest.mark.parametrize("served", [True, False])
def test_the_health_check_restores_a_setting_for_as_long_as_nfsd_runs(adopted, host, caplog, served):
    leases = host / LEASES.path
    adopted.start_nfsd()
    assert leases.read_text() == "0\n"
    caplog.clear()
    leases.write_text("1\n")
    for _ in range(2):
        adopted.check(served)
    assert leases.read_text() == "0\n"
    [message] = caplog.messages
    assert message.startswith("fs.leases-enable was 1; set it back to 0, because NFS delegations")
    adopted.nfs.stop_nfsd()
    leases.write_text("1\n")
    adopted.check(served)
    assert leases.read_text() == "1\n"


def test_a_setting_that_cannot_be_restored_is_reported_and_nfsd_keeps_running(adopted, host, caplog):
    leases = host / LEASES.path
    leases.unlink()
    adopted.start_nfsd()
    adopted.check(True)
    assert adopted.trouble().startswith("fs.leases-enable cannot be set to 0 (No such file or directory)")
    assert (len(caplog.messages), HOST.trouble("another")) == (1, "")
    adopted.nfs.nfsd.set_threads.assert_not_called()
    leases.write_text("1\n")
    adopted.check(True)
    assert (adopted.trouble(), leases.read_text()) == ("", "0\n")


def test_localio_is_switched_off_once_the_nfs_client_is_loaded_and_only_while_nfsd_runs(adopted, host):
    localio = host / LOCALIO.path
    localio.unlink()
    adopted.start_nfsd()
    assert (adopted.trouble(), localio.exists()) == ("", False)
    for found, left in (("Y\n", "0\n"), ("N\n", "N\n")):
        localio.write_text(found)
        adopted.check(True)
        assert localio.read_text() == left
    adopted.nfs.stop_nfsd()
    localio.write_text("Y\n")
    adopted.check(True)
    assert localio.read_text() == "Y\n"


def test_a_setting_is_watched_until_its_last_user_releases_it(host):
    for volume in ("v1", "v2"):
        HOST.watch(LEASES, volume)
    HOST.release(LEASES, "v1")
    (host / LEASES.path).write_text("1\n")
    HOST.restore()
    assert HOST.read(LEASES) == 0


@pytest.mark.parametrize("notice", [HOST.restore, lambda: HOST.set(LEASES)], ids=["check", "start"])
def test_clients_are_counted_again_as_soon_as_a_setting_was_restored(host, monkeypatch, notice):
    monkeypatch.setattr("fs.nfs._clients._REST_FACTOR", 1e12)
    server = MagicMock()
    roster = ClientRoster(server, MagicMock(), grace_s=10)
    HOST.watch(LEASES, "v1")
    for _ in range(2):
        roster.count(False)
    assert server.clients.call_count == 1
    (host / LEASES.path).write_text("1\n")
    notice()
    roster.count(False)
    assert server.clients.call_count == 2


def test_the_manual_lists_exactly_the_settings_that_are_set():
    page = (TOP / "docs/reference/host-settings.md").read_text()
    rows = re.findall(r"^\| `(\S+)` \| ([^|]+) \| Set ", page, re.MULTILINE)
    table = [each for each in vars(host_settings).values() if isinstance(each, HostSetting)]
    assert {name: int(value) if value.isdecimal() else None for name, value in rows} == {
        setting.name: setting.value for setting in table
    }


def test_an_unsafe_mount_is_among_the_troubles_of_a_volume(adopted):
    adopted.file_system.risk = "a crash can lose data"
    assert adopted.trouble() == "a crash can lose data"


def test_no_other_module_names_a_host_wide_setting():
    """Network settings belong to hactl's own namespaces and links. `hactl doctor` only reads `nsm_use_hostnames`.
    The other exceptions are not settings."""
    allowed = ("/proc/sys/net", "nsm_use_hostnames", "random/boot_id", "nsm_local_state", "md_mod/parameters/new_array")
    found = [
        f"{path.relative_to(TOP)}: {name}"
        for package in ("fencing", "fs", "hactl", "nodewatch")
        for path in (TOP / package).rglob("*.py")
        for name in re.findall(r"/proc/sys\b[\w/-]*|/sys/module/\w+/parameters[\w/]*", path.read_text())
        if not any(each in name for each in allowed)
    ]
    assert found == []
