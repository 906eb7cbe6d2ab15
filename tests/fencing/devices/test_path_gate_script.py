"""The script that udev runs for each new SCSI disk, on a host whose Python cannot start."""

import subprocess
from pathlib import Path

import pytest

from fencing.devices import _scsi_paths

SCRIPT = Path(__file__).parents[3] / "deploy/bin/path-gate"
OWN = ("naa.6001405a", "t10.IET     00010001\\0\\0 ", "iqn.2026-01.example:größe/[1]*")


@pytest.fixture
def is_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(_scsi_paths, "RUN", tmp_path / "run/hactl")
    for wwid in OWN:
        _scsi_paths.note_key(" ".join(wwid.split()), 1)
    script = SCRIPT.read_text()
    for path in ("/sys/class", "/run/hactl", "/usr/bin/python3"):
        script = script.replace(path, f"{tmp_path}{path}")

    def run(wwid, transport="session1"):
        device, disk = tmp_path / "sys/devices" / transport, tmp_path / "sys/class/block/sdb"
        for folder in (device, disk):
            folder.mkdir(parents=True)
        (disk / "device").symlink_to(device)
        if wwid is not None:
            (device / "wwid").write_text(f"{wwid}\n")
        return subprocess.run(["sh", "-c", script, "path-gate", "sdb"], check=False).returncode != 0

    return run


@pytest.mark.parametrize("wwid", OWN)
def test_a_path_to_a_reserved_lun_is_never_used_unregistered(is_deleted, wwid):
    assert is_deleted(wwid)


@pytest.mark.parametrize("wwid", ["naa.6001405b", "naa.6001405", "naa.6001405a0", "t10.ATA     disk $(x) ?"])
def test_any_other_disk_stays(is_deleted, wwid):
    assert not is_deleted(wwid)


@pytest.mark.parametrize(("transport", "deleted"), [("usb1", False), ("session1", True), ("rport-1:0-0", True)])
def test_a_disk_without_a_wwid_stays_unless_it_could_be_a_reserved_lun(is_deleted, transport, deleted):
    assert is_deleted(None, transport) is deleted
