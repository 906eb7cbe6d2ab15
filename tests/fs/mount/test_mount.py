import errno
import os
import signal
import subprocess
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from fs.errors import FsError, NotPossible
from fs.health._local_users import end_local_users
from fs.model import Mounted, VolumeSpec
from fs.mount._file_system import FileSystem
from fs.mount._mount import MountPoint
from fs.mount.thin.space._allowance import limit


def test_unknown_file_system_is_refused_before_anything_is_touched(spec: VolumeSpec, tmp_path: Path) -> None:
    point = MountPoint(replace(spec, fstype="vfat"), tmp_path)
    with pytest.raises(NotPossible, match="use ext4 or xfs"):
        point.mount()
    assert not point.path.exists()


def test_what_is_no_disk_is_refused(spec: VolumeSpec, tmp_path: Path) -> None:
    point = MountPoint(replace(spec, device="/dev/zero"), tmp_path)
    with pytest.raises(FsError, match="cannot read /dev/zero"):
        point.mount()
    assert point.mounted() is Mounted.NO


@pytest.mark.parametrize(
    ("journal", "data", "damaged"),
    [
        (None, None, False),
        (errno.EIO, None, True),
        (None, errno.ENOLINK, True),
        (None, errno.ENODATA, True),
        (None, errno.ENOSPC, False),
        (errno.ENOTTY, None, False),
        (errno.ENOTTY, errno.EIO, True),
    ],
)
def test_an_aborted_journal_or_a_lost_write_stops_the_file_system(spec, tmp_path, monkeypatch, journal, data, damaged):
    point = MountPoint(replace(spec, fstype="ext4"), tmp_path)
    point.path, point.mounted, point._find = tmp_path, lambda: Mounted.OURS, lambda: Mock(options={"rw"})
    monkeypatch.setattr("fs.mount.durability._journal.ioctl", Mock(side_effect=journal and OSError(journal, "")))
    monkeypatch.setattr("fs.shared._libc.syncfs", Mock(side_effect=data and OSError(data, "")))
    monkeypatch.setattr("fs.kernel._device.try_ioctl", shutdown := Mock())
    point.check_writes()
    assert (point.damaged(), shutdown.called) == (damaged, damaged)


def test_a_mount_that_an_earlier_hactld_left_with_an_aborted_journal_is_refused(spec, tmp_path, monkeypatch):
    point = MountPoint(replace(spec, fstype="ext4"), tmp_path)
    point.path, point.mounted = tmp_path, lambda: Mounted.OURS
    monkeypatch.setattr("fs.mount.durability._journal.ioctl", Mock(side_effect=OSError(errno.EIO, "")))
    monkeypatch.setattr("fs.kernel._device.try_ioctl", Mock())
    monkeypatch.setattr("fs.shared._libc.mount", Mock(side_effect=AssertionError("it was used")))
    with pytest.raises(NotPossible, match="writes to its disk failed"):
        point.mount()


def test_a_check_for_failed_writes_that_could_not_run_is_no_success(spec, tmp_path, monkeypatch):
    point = MountPoint(replace(spec, fstype="ext4"), tmp_path)
    point.mounted = lambda: Mounted.OURS
    monkeypatch.setattr("fs.mount.durability._journal.ioctl", Mock(side_effect=OSError(errno.EMFILE, "no descriptor")))
    with pytest.raises(OSError, match="no descriptor"):
        point.check_writes()


@pytest.mark.parametrize("adopted", [False, True])
def test_a_backup_node_has_the_mount_point_before_its_root_disk_can_be_full(spec, tmp_path, monkeypatch, adopted):
    monkeypatch.setattr("fs.mount._mount.SRV", tmp_path / "srv")
    files = FileSystem(replace(spec, adopted=adopted), tmp_path)
    for _ in range(2):
        files.prepare()
        assert files.path.is_dir()


@pytest.mark.parametrize(
    ("tuning", "mode"),
    [
        ("-o journal_data_writeback,nobarrier", "data=ordered"),
        ("-E mount_opts=data=writeback", "data=ordered"),
        ("-o journal_data -E mount_opts=barrier=0", "data=journal"),
        ("-o journal_data_writeback,nobarrier -E mount_opts=journal_async_commit", "data=writeback"),
    ],
)
def test_unsafe_options_of_the_superblock_are_overridden_or_else_reported(
    spec, loop_device, tmp_path, monkeypatch, tuning, mode
):
    subprocess.run(["tune2fs", *tuning.split(), loop_device], check=True, capture_output=True)
    monkeypatch.setattr("fs.mount._mount.SRV", tmp_path / "srv")
    point = MountPoint(replace(spec, device=loop_device), tmp_path)
    try:
        notes = point.mount(), point.mount()
        assert (f"mount_opts= {loop_device}`" in point.risk) == (mode == "data=writeback")
        point.drop_names()
        options = Path("/proc/fs/ext4", Path(loop_device).name, "options").read_text().split()
    finally:
        point.unmount(force=False)
    assert {"barrier", mode} <= set(options) and not point.risk
    assert ["UNSAFE with data=writeback" in note for note in notes] == [mode == "data=writeback"] * 2


@pytest.fixture
def unprotected(spec, loop_device, tmp_path, monkeypatch):
    """A mount whose clients need no `sync`, and the settings with which they do."""
    monkeypatch.setattr("fs.mount._mount.SRV", tmp_path / "srv")
    monkeypatch.setattr("fs.mount.durability.policy._LAST_ORDERED_EXT4", (0, 0))
    spec = replace(spec, device=loop_device, adopted=True)
    point = MountPoint(replace(spec, clients=("10.0.0.0/24,ro",)), tmp_path)
    point.mount()
    assert not is_synchronous(point)
    yield point, replace(spec, clients=("10.0.0.0/24",))
    point.thaw()
    point.unmount(force=False)


def is_synchronous(point):
    return bool(os.statvfs(point.path).f_flag & os.ST_SYNCHRONOUS)


def test_rules_that_need_sync_wait_until_a_frozen_file_system_has_been_remounted(unprotected, monkeypatch):
    point, writable = unprotected
    subprocess.run(["fsfreeze", "--freeze", point.path], check=True)
    monkeypatch.setattr("fs.kernel._device.time.sleep", thaw := Mock(side_effect=lambda _: point.thaw()))
    point.follow_exports(writable)
    assert thaw.called and is_synchronous(point)


def test_the_next_hactld_adds_the_sync_that_the_stored_rules_need(unprotected, tmp_path):
    point, writable = unprotected
    MountPoint(writable, tmp_path).mount()
    assert is_synchronous(point)


@pytest.mark.parametrize("percent", [0, 5])
def test_the_space_guard_learns_what_ext4_reserves_for_root(spec, loop_device, tmp_path, monkeypatch, percent):
    subprocess.run(["tune2fs", "-m", str(percent), loop_device], check=True, capture_output=True)
    monkeypatch.setattr("fs.mount._mount.SRV", tmp_path / "srv")
    point = MountPoint(replace(spec, device=loop_device), tmp_path)
    point.mount()
    try:
        found = limit(point.path, loop_device, "ext4", lambda unused: unused)
    finally:
        point.unmount(force=False)
    assert (found.available, found.for_root) == (0, pytest.approx((16 << 20) * percent / 100, abs=4096))


def test_only_the_processes_that_use_the_volume_are_ended(spec, loop_device, tmp_path, monkeypatch):
    monkeypatch.setattr("fs.mount._mount.SRV", tmp_path / "srv")
    monkeypatch.setattr("fs.health._local_users.TERMINATE_S", 1.0)
    files = FileSystem(replace(spec, device=loop_device), tmp_path)
    files.mount()
    Path(f"{files.path}0").mkdir()
    scripts = {
        'cd "$1"': -signal.SIGTERM,
        'trap "" TERM; exec 3>"$1/file"; rm "$1/file"': -signal.SIGKILL,
        'cd "$1"0': 0,
        'exec 3<"$2"': 0,
        'exec unshare -m sh -c \'umount -l "$0" && cd "$0" && echo && exec cat\' "$1"': 0,
    }
    processes = [
        subprocess.Popen(
            ["sh", "-ec", f"{script}; echo; exec cat", "sh", files.path, loop_device],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        for script in scripts
    ]
    try:
        assert all(process.stdout.readline() for process in processes)
        end_local_users("v1", files.path, 30)
    finally:
        for process in processes:
            process.communicate()
        files.unmount(force=False)
    assert [process.returncode for process in processes] == list(scripts.values())
