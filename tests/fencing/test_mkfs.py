"""What a new file system is like. It is made in a sparse file."""

import os
from dataclasses import replace

import pytest

from fencing import _format
from fencing.label import VolumeSettings
from fs.mount._check import Checker
from fs.mount._mount import read_superblock
from fs.mount.durability.mount_options import features

MIB = 1 << 20


def made(tmp_path, monkeypatch, size, mount_options=(), thin=False):
    disk = tmp_path / "disk"
    disk.touch()
    os.truncate(disk, size)
    monkeypatch.setattr(_format, "size_bytes", os.path.getsize)
    monkeypatch.setattr(_format, "SMALL_BYTES", 0)
    new = VolumeSettings(volume="v1", cluster_name="demo", fstype="ext4", lease_s=10, grace_s=10)
    _format._mkfs(replace(new, mount_options=mount_options, thin=thin), str(disk), print)
    return read_superblock(str(disk))


@pytest.mark.parametrize(("size", "reserved"), [(200 * MIB, MIB), (16_000 * MIB, 64 * MIB)])
def test_ext4_reserves_little_for_root(tmp_path, monkeypatch, size, reserved):
    assert made(tmp_path, monkeypatch, size).root_bytes == pytest.approx(reserved, abs=4096)


@pytest.mark.parametrize(
    ("size", "thin", "journal"), [(64_000, True, 32), (64_000, False, 256), (500, True, 8), (2048, True, 32)]
)
def test_the_journal_that_snapshots_share_stays_small(tmp_path, monkeypatch, size, thin, journal):
    assert made(tmp_path, monkeypatch, size * MIB, thin=thin).journal_bytes == journal * MIB


@pytest.mark.parametrize("has_module", [True, False])
def test_ext4_counts_only_projects_from_the_start_if_the_kernel_can_mount_that(tmp_path, monkeypatch, has_module):
    run_tool = _format.run_tool
    monkeypatch.setattr(
        _format, "run_tool", lambda argv: run_tool([str(has_module).lower()] if argv[0] == "modprobe" else argv)
    )
    assert made(tmp_path, monkeypatch, 16 * MIB).quotas == ({"prjquota"} if has_module else set())


def test_ext4_counts_all_quotas_if_one_is_requested(tmp_path, monkeypatch):
    assert made(tmp_path, monkeypatch, 16 * MIB, ("usrquota",)).quotas == {"usrquota", "grpquota", "prjquota"}


def test_the_quotas_of_users_and_groups_can_be_added_later(tmp_path, monkeypatch):
    monkeypatch.setattr(_format, "_kernel_has_quotas", lambda: True)
    made(tmp_path, monkeypatch, 16 * MIB)
    checker = Checker(volume="v1", fstype="ext4", device=str(tmp_path / "disk"), say=print)
    checker.enable(features("ext4", ["usrquota"]), lambda: None)
    assert read_superblock(checker.device).quotas == {"usrquota", "grpquota", "prjquota"}
