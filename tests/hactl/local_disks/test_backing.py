"""A node never exports another device than the one that the administrator named. Files stand in for devices."""

from dataclasses import replace

import pytest

from fencing.devices._disk import LABEL_OFFSETS, MIB
from fencing.label import Disk, encode
from hactl.config.local_disks import is_well_formed
from hactl.errors import HaError, RequestRefused
from hactl.local_disks import _backing
from hactl.local_disks._backing import Backing
from hactl.local_disks.requests import ClaimDisk
from hactl.volume.storage.erasure.rules import NeededDisks
from hactl.volume.storage.sets import gather
from tests.fencing.conftest import label_for as example_label


@pytest.fixture
def host(tmp_path, monkeypatch):
    (tmp_path / "dev").mkdir()
    for name in ("sdb", "sdc"):
        (tmp_path / "dev" / name).write_bytes(bytes(8 * MIB))
    monkeypatch.setattr(_backing, "_block_device", str)
    monkeypatch.setattr(_backing, "_devices", lambda: sorted(map(str, (tmp_path / "dev").iterdir())))
    monkeypatch.setattr(_backing, "is_called", lambda name, wwid: False)
    return tmp_path


def claim(host, device="", volume="v1", *, boot="first", avoid=(), overwrite=False, dry_run=False):
    backing = Backing(directory=host / "disks", boot=boot)
    path = device and str(host / "dev" / device)
    request = ClaimDisk(node="", volume=volume, device=path, avoid=avoid, overwrite=overwrite, dry_run=dry_run)
    return backing.claim(request, NeededDisks(cluster_uuid=""))[0]


def locate(host, wwid, boot):
    return Backing(directory=host / "disks", boot=boot).locate(wwid)


def label_for(wwid):
    return replace(example_label(wwid), sizes=(8 * MIB,), member=0)


def write_label(path, wwid):
    with open(path, "r+b") as device:
        for offset in LABEL_OFFSETS:
            device.seek(offset)
            device.write(encode(label_for(wwid)))


def test_a_repeated_claim_gets_the_same_wwid_and_a_replacement_gets_another(host):
    for device in ("sdb", ""):
        wwid = claim(host, device)
        assert is_well_formed(wwid) and claim(host, device) == wwid != claim(host, device, avoid=[wwid])


def test_a_check_or_a_refusal_changes_nothing(host):
    (host / "dev/sdc").write_bytes(data := b"data" * (2 * MIB))
    claim(host, "sdc", overwrite=True, dry_run=True)
    claim(host, dry_run=True)
    with pytest.raises(RequestRefused, match="not empty"):
        claim(host, "sdc")
    assert not (host / "disks").exists() and (host / "dev/sdc").read_bytes() == data


def test_after_a_reboot_a_disk_is_found_by_its_label_and_not_by_its_name(host):
    wwid, sdb, sdc = claim(host, "sdb"), host / "dev/sdb", host / "dev/sdc"
    assert locate(host, wwid, "first") == str(sdb)
    with pytest.raises(HaError, match="no device carries its label"):
        locate(host, wwid, "second")
    write_label(sdc, wwid)
    assert locate(host, wwid, "second") == str(sdc)
    (host / "dev/sdd").write_bytes(sdc.read_bytes())
    with pytest.raises(HaError, match="both carry its label"):
        locate(host, wwid, "second")


def test_a_lost_mirror_witness_is_not_created_again(host):
    wwid = claim(host)
    (host / "disks" / f"{wwid}.img").unlink()
    with pytest.raises(HaError, match="is missing"):
        Backing(directory=host / "disks", boot="first").witness_file(wwid)


def test_a_reinstalled_host_finds_its_leg_by_the_label(host):
    write_label(host / "dev/sdc", wwid := claim(host, "sdc", dry_run=True))
    assert locate(host, wwid, "new") == str(host / "dev/sdc")
    assert Backing(directory=host / "disks", boot="new").notes()[wwid].volume == "v1"


def test_a_new_disk_with_the_former_name_of_a_leg_is_another_disk(host):
    write_label(host / "dev/sdc", wwid := claim(host, "sdb"))
    assert claim(host, "sdb", boot="second") != wwid


def test_a_former_lvm_disk_is_found_after_udev_has_removed_its_link(host, monkeypatch):
    monkeypatch.setattr(_backing, "STABLE_NAMES", host)
    for name in ("lvm-pv-uuid-Abc", "scsi-0QEMU"):
        (host / name).symlink_to("dev/sdb")
    wwid = claim(host, "sdb")
    (host / "lvm-pv-uuid-Abc").unlink()
    assert locate(host, wwid, "first") == str(host / "scsi-0QEMU")


def test_forgetting_a_disk_leaves_no_file_and_keeps_the_device(host):
    wwids = claim(host, "sdb"), claim(host)
    write_label(host / "dev/sdb", wwids[0])
    for wwid in wwids:
        Backing(directory=host / "disks", boot="first").forget(wwid)
    assert not list((host / "disks").iterdir()) and _backing.label_wwid(str(host / "dev/sdb")) == wwids[0]


def test_the_device_behind_a_local_disk_is_neither_used_nor_reported(host):
    label = label_for(wwid := claim(host, "sdb"))
    disks = [
        Disk(device=device, wwid=name, size_bytes=8 * MIB, label=label)
        for device, name in (("/dev/sdb", "t10.ATA"), ("/dev/sdx", wwid))
    ]
    found, unusable = gather(disks, label.cluster_uuid)
    assert [dict(luns.devices) for luns in found.values()] == [{wwid: "/dev/sdx"}] and not unusable
