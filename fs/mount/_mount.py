"""Mounts and unmounts the data partition, and proves that nothing uses it afterwards."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import math
import os
import shutil
import stat
import struct
import time
from dataclasses import replace
from pathlib import Path

from fs.errors import FsError, NotConfirmed, NotPossible, Tolerated
from fs.kernel import _device, _io_stats, mountinfo
from fs.kernel._directory import ensure_directory
from fs.model import Mounted, Usage, VolumeSpec
from fs.mount import superblock
from fs.mount._ext4_errors import CONTINUE, Ext4Errors
from fs.mount.durability import _flusher, journal, mount_options, policy
from fs.mount.durability._journal import Ext4Journal, XfsLog
from fs.rules.access import new_owner
from fs.shared import _libc

SRV = Path("/srv")

_BLKFLSBUF, _FITHAW = 0x1261, 0xC0045878
# XFS_IOC_GOINGDOWN, which ext4 understands as EXT4_IOC_SHUTDOWN: _IOR('X', 125, __u32)
_GOINGDOWN = 0x8004587D
_WITHOUT_LOG_FLUSH = struct.pack("=I", 2)
_STOPPED = {"ro", "shutdown", "emergency_ro"}
_SHORTAGE = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
_FULL = (errno.ENOSPC, errno.EDQUOT)
_NO_CHECKPOINT = (errno.ENOTTY, errno.ENODEV)
"""From kernels before 5.14, and from an ext4 without a journal."""
_THAW_POLL_S = 0.05

_log = logging.getLogger(__name__)


class MountPoint:
    """`/srv/VOLUME` with the data partition of the volume on it.

    An adopted file system is mounted on `/srv/VOLUME/export`, so that the node's own directory keeps local users
    out."""

    def __init__(self, spec: VolumeSpec, run: Path) -> None:
        self.spec = spec
        self.home = SRV / spec.name
        self.export = self.home / "export"
        self.path = self.export if spec.adopted else self.home
        self._flags = mount_options.flags(spec.mount_options)
        self._errors = Ext4Errors(spec.device, run)
        self._protection = policy.protection(spec.fstype, os.uname().release, spec.access)
        self._journal = (XfsLog if spec.fstype == "xfs" else Ext4Journal)(spec.name, spec.device, self.path)
        self._writes_failed = False
        self.risk = ""
        """Why a crash of this node could lose acknowledged writes of the present mount."""

    def mounted(self) -> Mounted:
        found = self._find()
        if found is None:
            return Mounted.NO
        return Mounted.OURS if found.device == _device.device_number(self.spec.device) else Mounted.FOREIGN

    def size_bytes(self) -> int:
        """Of the mounted file system."""
        found = os.statvfs(self.path)
        return found.f_blocks * found.f_frsize

    def uuid(self) -> bytes:
        if (found := read_superblock(self.spec.device)) is None:
            name = self.spec.name
            raise NotPossible(name, "its superblock cannot be read", f"run `hactl volume check {name}`")
        return found.uuid

    def usage(self) -> Usage | None:
        """None if it is not mounted. No disk I/O."""
        if self.mounted() is not Mounted.OURS:
            return None
        found = os.statvfs(self.path)
        return Usage(
            size_bytes=found.f_blocks * found.f_frsize,
            free_bytes=found.f_bavail * found.f_frsize,
            used_bytes=(found.f_blocks - found.f_bfree) * found.f_frsize,
            files_free=found.f_favail,
            errors=self._errors.count(),
            mirror=_device.mirror((self.spec.stack or self.spec).device),
            replay_ms=self._replay_ms(),
        )

    def _replay_ms(self) -> float | None:
        backlog_bytes, request_ms = self._journal.backlog_bytes(), _io_stats.request_ms(self.spec.device)
        if backlog_bytes is None or request_ms is None:
            return None
        return journal.replay_ms(self.spec.fstype, backlog_bytes, request_ms)

    def damaged(self) -> bool:
        """Whether the mounted file system turned read-only or shut itself down after an error. No disk I/O."""
        found = self._find()
        if found is None:
            return False
        options = found.options.union(self._errors.options())
        if self._writes_failed or options & _STOPPED or self._errors.stopped_file_system():
            return True
        if self._journal.was_aborted():
            return True
        try:
            os.close(os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        except OSError as error:
            return error.errno == errno.EIO  # how a file system that was shut down answers
        return False

    def check_writes(self) -> None:
        """Shuts the file system down if a write has failed, so that `damaged` reports it. It waits for the disk.

        Otherwise the kernel would keep the error for the next client that writes."""
        if self.mounted() is not Mounted.OURS or self.damaged():
            return
        for check, harmless in ((self._journal.probe, _NO_CHECKPOINT), (self._sync, _FULL)):
            try:
                check()
            except OSError as error:
                if error.errno in _SHORTAGE:
                    raise  # Nothing was checked, so the caller must try again.
                if error.errno not in harmless:
                    _log.warning("volume=%s writes failed while its disk was away: %s", self.spec.name, error)
                    self._writes_failed = True
                    self._shut_down()
                    return

    def _shut_down(self) -> None:
        """Ends all I/O at once, without writing the log. It does nothing if that was done already."""
        _device.try_ioctl(self.path, _GOINGDOWN, _WITHOUT_LOG_FLUSH)

    def thaw(self) -> None:
        _device.try_ioctl(self.path, _FITHAW, bytes(4))

    def _find(self) -> mountinfo.Mount | None:
        return mountinfo.at(_device.mounts(), str(self.path))

    def mount(self, *, expect_clean: bool = False) -> str:
        """Replays the journal; returns a note. The caller has fenced everybody else."""
        match self.mounted():
            case Mounted.OURS:
                self.check_writes()  # The disk may have been away before this process started.
                if self._writes_failed:
                    raise NotPossible(self.spec.name, "writes to its disk failed", "it must be mounted again")
                self._protect_holes()  # An earlier hactld may have ended after it had stored new client rules.
                self._journal.start()
                self._make_directories()
                return f"was mounted{self._report_unsafe_options()}"
            case Mounted.FOREIGN:
                raise NotPossible(
                    self.spec.name, f"something else is mounted on {self.path}", f"umount {self.path} first"
                )
        kind = superblock.FILE_SYSTEMS.get(self.spec.fstype)
        if kind is None:
            what = f"file system {self.spec.fstype!r} is not supported"
            raise NotPossible(self.spec.name, what, f"use {' or '.join(superblock.FILE_SYSTEMS)}")
        found, before = self._check_device(), _io_stats.bytes_read(self.spec.device)
        self.path.mkdir(parents=True, exist_ok=True)
        if self.spec.adopted:
            self.home.chmod(0o700)
        flags = self._flags | (_libc.MS_SYNCHRONOUS if self._protection.mount_sync else 0)
        overrides = mount_options.overrides(found.stored_options)
        data = ",".join((kind.options, *overrides, *mount_options.of_file_system(self.spec.mount_options)))
        if (replayed := self._journal.prepare(data, expect_clean=expect_clean)) is not None:
            found = replace(found, dirty=replayed)
        try:
            # The kernel may release the loop device of that replay a little later.
            _device.retry_busy(lambda: _libc.mount(self.spec.device, str(self.path), found.fstype, flags, data))
        except OSError as error:
            raise self._mount_failed(error) from error
        self._writes_failed = False
        if self._errors.note_mount():
            _libc.mount("none", str(self.path), "none", _libc.MS_REMOUNT | flags, CONTINUE)
        self._start_flusher()
        self._journal.start()
        note = found.describe(_io_stats.bytes_read(self.spec.device) - before)
        self._complete_restore()
        self._make_directories()
        return note + (self._report_unsafe_options() if found.stored_options else "")

    def _complete_restore(self) -> None:
        """Is called after each new mount, before missing directories get their default owner."""

    def _report_unsafe_options(self) -> str:
        """Reads the options back. A volume that an earlier hactl served with unsafe ones must stay in service."""
        if not (unsafe := ",".join(mount_options.unsafe(self._errors.options()))):
            return ""
        self.risk = (
            f"it is mounted with {unsafe}, so a crash can lose data; move the volume, and if that does not help, run "
            f"`tune2fs -E mount_opts= {self.spec.device}` on its primary and move it again"
        )
        _log.warning("volume=%s %s", self.spec.name, self.risk)
        return f"; UNSAFE with {unsafe}"

    def allow_options(self, wanted: tuple[str, ...]) -> None:
        """Raises NotPossible if the next mount would fail with these options, or would not enforce their quotas."""
        if needed := mount_options.features(self.spec.fstype, wanted):
            found = read_superblock(self.spec.device)
            if found is None or needed - found.quotas:
                stop = f"run `hactl volume stop {self.spec.name}`, repeat this command, and start the volume again"
                raise NotPossible(self.spec.name, "ext4 can get quotas only while it is not mounted", stop)

    def follow_exports(self, spec: VolumeSpec) -> None:
        """Prepares for other client rules, before they take effect."""
        self.spec = spec
        self._protection = policy.protection(spec.fstype, os.uname().release, spec.access)
        if self.mounted() is Mounted.OURS:
            self._protect_holes()
            self._make_directories()

    def _protect_holes(self) -> None:
        """A frozen file system refuses a remount, so this waits for the thaw. Until then, the old client rules hold."""
        if self._protection.mount_sync:
            _device.retry_busy(lambda: self.write_through(True), within_s=math.inf, poll_s=_THAW_POLL_S)
        self._start_flusher()

    def _start_flusher(self) -> None:
        if self._protection.flush_after and not self._protection.mount_sync:
            _flusher.start(self.spec.name, self._protection.flush_after, self._sync)

    def _sync(self) -> None:
        with self.open_root() as top:
            _libc.syncfs(top)

    def open_root(self) -> _libc.Descriptor:
        return _libc.Descriptor(os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))

    def _check_device(self) -> superblock.SuperBlock:
        """Nothing on this node may use it (an earlier mount of ours, say), and it must be what the label says."""
        device = self.spec.device
        _device.ensure_partition(device)
        try:
            found = superblock.parse(_read_head(device))
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise _device.busy(self.spec.name, device, self.path) from error
            raise FsError(
                self.spec.name, f"cannot read {device}: {error.strerror}", "check the paths to the disk"
            ) from error
        if found is None or found.fstype != self.spec.fstype:
            seen = found.fstype if found else "no file system"
            raise NotPossible(
                self.spec.name,
                f"{device} has {seen}, not {self.spec.fstype}",
                "check that it is the right disk; nothing was mounted",
            )
        return found

    def _mount_failed(self, error: OSError) -> FsError:
        if error.errno == errno.EBUSY:
            return _device.busy(self.spec.name, self.spec.device, self.path)
        advice = "see the kernel log (dmesg) and the paths to the disk"
        if error.errno == errno.EBADE:
            advice = "the disk refused to write the journal: this node must acquire the reservation again"
        return FsError(self.spec.name, f"mount of {self.spec.device} failed: {error.strerror}", advice)

    def _make_directories(self) -> None:
        """The volume's root is closed to local users: grace binds NFS clients only, and a local process could take a
        lock that a client is about to reclaim."""
        if self.spec.adopted:
            return
        with self.open_root() as top:
            os.fchmod(top, 0o700)
            if self.spec.exported:
                self._make_export(top)

    def _make_export(self, top: int) -> None:
        ensure_directory(top, self.export.name, new_owner(self.spec.access))
        if not stat.S_ISDIR(os.stat(self.export.name, dir_fd=top, follow_symlinks=False).st_mode):
            raise NotPossible(
                self.spec.name,
                f"{self.export} is not a directory: a client replaced it",
                f"mount the volume manually, find the original directory, and rename it to {self.export.name}",
            )

    def drop_names(self) -> None:
        """Empties the cache of file names while clients are served. Every remount does that, and so would `seal`."""
        if self.mounted() is Mounted.OURS and not self.damaged():
            with contextlib.suppress(OSError):  # That only costs time, and the flush must still follow.
                self._remount(0)

    def write_through(self, wanted: bool) -> None:
        """Makes each write wait for the disk, or ends that unless the exports need it. Any thread."""
        wanted = wanted or self._protection.mount_sync
        if self.mounted() is Mounted.OURS and not self.damaged() and wanted != self._is_synchronous():
            self._remount(0, synchronous=wanted)

    def _is_synchronous(self) -> bool:
        return (found := self._find()) is not None and "sync" in found.options

    def _remount(self, flags: int, *, synchronous: bool | None = None) -> None:
        synchronous = self._is_synchronous() if synchronous is None else synchronous
        kept = self._flags | (_libc.MS_SYNCHRONOUS if synchronous else 0)
        _libc.mount("none", str(self.path), "none", _libc.MS_REMOUNT | kept | flags)

    def seal(self) -> bool:
        """Leaves the disk as an unmount would, but frees no cached file, which takes seconds on a large server.

        Returns whether the file system is clean and shut down. If not, the unmount does the rest or names the obstacle.
        The shutdown is needed because XFS writes to its log even when it unmounts a read-only file system."""
        if self.mounted() is not Mounted.OURS or self.damaged():
            return False
        _flusher.stop(self.spec.name)
        self._journal.stop()
        try:
            if not self._unused():
                return False
            self._remount(_libc.MS_RDONLY)
            _device.ioctl(self.path, _GOINGDOWN, _WITHOUT_LOG_FLUSH)
        except OSError as error:
            _log.info("volume=%s the move waits for the unmount: %s", self.spec.name, error)
            return False
        return True

    def _unused(self) -> bool:
        """umount(2) with MNT_EXPIRE only marks an unused mount, and fails with EBUSY if a process uses it."""
        try:
            _libc.umount(str(self.path), _libc.MNT_EXPIRE)
        except OSError as error:
            return error.errno == errno.EAGAIN
        return False

    def unmount(self, force: bool) -> None:
        """Afterwards nothing on this node uses the device.

        `force` is for a disk that another node has taken over: it shuts the file system down first, so that no write
        and no stale read gets through any more, whoever still has files open.
        """
        users: tuple[str, ...] = ()
        if force and self.mounted() is not Mounted.NO:
            self._shut_down()
        _flusher.stop(self.spec.name)
        self._journal.stop()
        while self.mounted() is not Mounted.NO:
            users = self._unmount_once(force) or users
        self.risk = ""
        self._prove_free(force, users)

    def _unmount_once(self, force: bool) -> tuple[str, ...]:
        """Returns who still uses the file system if that could only be detached."""
        try:
            _device.retry_busy(lambda: _libc.umount(str(self.path)))
        except OSError as error:
            if error.errno == errno.EINVAL:  # somebody else unmounted it
                return ()
            if error.errno != errno.EBUSY:
                raise FsError(
                    self.spec.name, f"umount {self.path}: {error.strerror}", "see the kernel log (dmesg)"
                ) from error
            if not force:
                raise _device.busy(self.spec.name, self.spec.device, self.path) from error
            # Before it is detached: afterwards their files have no path in /srv any more, and a file of a file system
            # that was shut down cannot even be asked for its device.
            users = tuple(_device.users_of(self.spec.device, self.path).values())
            _libc.umount(str(self.path), _libc.MNT_DETACH)
            return users
        return ()

    def _prove_free(self, force: bool, users: tuple[str, ...]) -> None:
        try:
            _device.retry_busy(self._open_unused)
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise _device.busy(self.spec.name, self.spec.device, self.path, users) from error
            if not force and error.errno != errno.ENOENT:  # a mirror that is not assembled
                raise NotConfirmed(
                    self.spec.name,
                    f"cannot open {self.spec.device} to verify that it is unused: {error.strerror}",
                    "check the paths to the disk before this node takes the volume again",
                ) from error

    def _open_unused(self) -> None:
        """Raises EBUSY while the device is in use. Copies of the mount are detached for the next attempt."""
        with Tolerated(errno.EBUSY):
            _device.open_exclusive(self.spec.device).close()
            return
        with contextlib.suppress(OSError):  # the caller reports who still uses the device
            detach_copies(self.path)
        _device.open_exclusive(self.spec.device).close()


def detach_copies(mount_point: Path) -> None:
    """Replaces the directory by a new one with the same entries, which unmounts it in all other mount namespaces.

    A private mount namespace, such as a container's, keeps its copy of a mount after umount(2). Linux detaches these
    copies when the directory below them is removed (mount_namespaces(7), "Restrictions on mount namespaces")."""
    old = mount_point.with_name(f".{mount_point.name}.{time.time_ns()}")
    mount_point.rename(old)
    mount_point.mkdir()
    shutil.copystat(old, mount_point)
    for entry in old.iterdir():
        entry.rename(mount_point / entry.name)
    old.rmdir()


def read_superblock(device: str) -> superblock.SuperBlock | None:
    """Reads through the cache, so no other node may have written the device since this one last opened it."""
    with open(device, "rb", buffering=0) as disk:
        return superblock.parse(disk.read(superblock.BYTES_NEEDED))


def _read_head(device: str) -> bytes:
    """The first bytes as they are on the *disk* now. If anything here kept the partition open while another node had
    it, its buffers are stale, and mount(2) would read its superblock and journal from them."""
    # Another check may have it open for a moment.
    with _device.retry_busy(lambda: _device.open_exclusive(device)) as disk:
        fcntl.ioctl(disk, _BLKFLSBUF)
        return disk.read(superblock.BYTES_NEEDED)
