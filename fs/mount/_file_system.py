"""FileSystem, the entrance of this package. The other exported names work on a volume that is not mounted."""

from __future__ import annotations

import errno
import logging
import os
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

from fs.errors import FsError, Tolerated
from fs.kernel._io_stats import enable_io_stats, io_done, own_io
from fs.kernel._tools import load_modules, run
from fs.model import Mounted, Usage, VolumeSpec
from fs.mount import superblock
from fs.mount._assemble import Assembly, md_superblock
from fs.mount._check import Checker
from fs.mount._mount import MountPoint, read_superblock
from fs.mount._quotas import ExportQuotas, count_directory, limit_user, user_quotas
from fs.mount._snapshots import MAKE_WITHIN_S, Snapshots
from fs.mount._udev import udev_pauses
from fs.mount.durability import mount_options
from fs.mount.durability._journal import Journal
from fs.mount.mirror._bad_blocks import BadBlocks
from fs.mount.mirror._device import MirrorDevice
from fs.mount.mirror._new_legs import both_legs
from fs.mount.mirror._watch import DeviceWatch, connection_states
from fs.mount.thin._devices import PoolDevices, prepare_host
from fs.mount.thin._layer import NoLayer, ThinLayer
from fs.mount.thin._offline import checked_layer, new_layer, read_pool
from fs.mount.thin._snapshots import ThinSnapshots
from fs.mount.thin.space._guard import Served
from fs.rules.syntax import table_of
from fs.stack import Stack

__all__ = [
    "MAKE_WITHIN_S", "Assembly", "BadBlocks", "Checker", "DeviceWatch", "FileSystem", "MirrorDevice", "Served",
    "Snapshots", "ThinSnapshots", "both_legs", "checked_layer", "connection_states", "count_directory",
    "md_superblock", "new_layer", "own_io", "prepare_host", "read_pool", "udev_pauses", "user_quotas",
]  # fmt: skip

_log = logging.getLogger(__name__)

_GROW_WITHIN_S = 600.0
BACKUP_JOBS = ("restic", "offsite")
"""`deploy/bin/backup` touches a file for each of them after a success."""


@cache
def _load_quota_module() -> None:
    """Saves the first mount that time. A volume without the quota feature does not need the module."""
    with suppress(FsError):
        load_modules("", ["quota_v2"])


class FileSystem(MountPoint):
    """A mount point together with the stack of devices below it, and their snapshots."""

    def __init__(self, spec: VolumeSpec, run_directory: Path) -> None:
        super().__init__(spec, run_directory)
        self.stack = spec.stack or Stack.of("", spec.name, "", (spec.device,))
        self.snapshots = Snapshots(spec, self.stack)
        self._assembly = Assembly(self.stack)
        self.quotas = ExportQuotas(spec.device, self.export)
        self.layer = NoLayer()
        if spec.pool_uuid:
            self.snapshots = ThinSnapshots(spec, self.stack, run_directory, self._synced_journal)
            devices = PoolDevices(spec.name, spec.pool_uuid, self.stack.device)
            self.layer = ThinLayer(self, devices, self.snapshots, run_directory)

    def prepare(self) -> None:
        self.layer.prepare()
        self._assembly.prepare()
        self._journal.stand_by()
        if self.spec.fstype == "ext4":
            _load_quota_module()
        with suppress(FileExistsError):  # The root disk may be full by the time of a failover.
            self.path.mkdir(parents=True)

    def count_io(self) -> None:
        """Switches on the statistics that `io_done` needs. It may wait for a disk that hangs."""
        enable_io_stats(self.spec.name, self.stack.members)

    def io_done(self) -> int:
        """Grows while the disks complete I/O, which shows that a long step makes progress. No disk I/O. Any thread."""
        return io_done(self.stack.members)

    def activate(self, *, expect_clean: bool = False) -> str:
        """Assembles and mounts the volume, and returns a note. The caller holds the reservation of every disk.

        `expect_clean` skips the preparations for a fast replay of the journal. If it is wrong, that only costs time."""
        self.count_io()
        notes = self._assembly.assemble(), self.layer.activate()
        enable_io_stats(self.spec.name, [self.spec.device])
        lacking = self._enable_quotas() if self.spec.pool_uuid and self.mounted() is Mounted.NO else ""
        mounted = self.mount(expect_clean=expect_clean)
        self.risk = self.risk or lacking
        if self.layer.has_restored:
            self._fill_device()
        self.layer.limit_writes()
        return "; ".join(filter(None, (*notes, mounted)))

    def _enable_quotas(self) -> str:
        """A restored snapshot may be older than they are. Returns what is wrong if the volume must start without."""
        spec, say = self.spec, partial(_log.info, "volume=%s %s", self.spec.name)
        try:
            if features := mount_options.features(spec.fstype, spec.mount_options):
                checker = Checker(volume=spec.name, fstype=spec.fstype, device=spec.device, say=say)
                checker.enable(features, lambda: None)
        except FsError as error:
            _log.error("volume=%s %s", spec.name, error)
            return f"its quotas are off; run `hactl volume check {spec.name} --repair` while it is stopped"
        return ""

    def _fill_device(self) -> None:
        """The volume may have grown since the snapshot."""
        try:
            self._grow_file_system()
        except FsError as error:
            _log.error("volume=%s keeps the size of its snapshot until `hactl volume grow`: %s", self.spec.name, error)

    def _complete_restore(self) -> None:
        if isinstance(self.snapshots, ThinSnapshots) and self.spec.exported:
            exports = table_of(self.spec.clients, self.spec.exports).exports
            directories = [f"/{self.export.name}{each.directory}".rstrip("/") for each in exports if each.directory]
            with Tolerated(errno.ENOSPC, errno.EDQUOT, errno.EPERM):  # The export then reports that it is missing.
                self.snapshots.copy_missing(self.path, directories)

    def counts_projects(self) -> bool:
        """Returns whether limits of projects can be switched on while it is mounted."""
        found = read_superblock(self.spec.device) if self.spec.fstype == "ext4" else None
        return found is not None and mount_options.features("ext4", ("prjquota",)) <= found.quotas

    def usage(self) -> Usage | None:
        found = super().usage()
        return found and replace(found, files=os.statvfs(self.path).f_files)

    def limit_user(self, uid: int, size_bytes: int | None, files: int | None) -> bool:
        """Returns whether that was a change. The limits are on the disk BEFORE it returns, also if it was none."""
        changed = limit_user(self.spec.device, uid, size_bytes, files)
        self._sync()
        if self.damaged():  # Linux 6.1 reports no error when it syncs an ext4 that has shut itself down.
            raise OSError(errno.EIO, "the file system has failed")
        return changed

    def damaged(self) -> bool:
        return self.layer.has_failed() or super().damaged()

    def is_overfull(self) -> bool:
        """Returns whether it is `damaged` only because its snapshot pool has run out of space."""
        return self.layer.is_overfull()

    def last_backups(self) -> dict[str, int]:
        """Returns the time of each job's last success, which is 0 if it has only failed so far."""
        found = {}
        for job in BACKUP_JOBS:
            with suppress(OSError):
                found[job] = max(0, int(os.lstat(self.home / f".hactl-{job}").st_mtime))
        return found

    def deactivate(self, force: bool = False) -> None:
        """Afterwards nothing on this node uses the partitions."""
        self.snapshots.release(0)
        if self._assembly.assembled() or self.mounted() is not Mounted.NO:
            self.unmount(force)
        self.quotas.forget()
        self.layer.deactivate(force=force)
        self._assembly.disassemble()

    def grow(self, kept_percent: int | None = None) -> tuple[int, int]:
        """Grows the mounted file system to the size of its disks, less the space for snapshots. Returns its bytes
        before and afterwards. It can be repeated after an interruption. Any thread."""
        before = self.size_bytes()
        self._assembly.grow(kept_percent)
        self.layer.grow()
        self._grow_file_system()
        return before, self.size_bytes()

    def _grow_file_system(self) -> None:
        run(self.spec.name, superblock.FILE_SYSTEMS[self.spec.fstype].grow, self.spec.device, within_s=_GROW_WITHIN_S)

    def settle(self) -> str:
        """Moves some data while LUNs join or leave. Returns the progress, or "" when it is done. A LUN that replaces no
        other one enlarges the file system. Any thread."""
        left = self._assembly.settle()
        if not left and not self.stack.leaving and self.stack.lvm:
            self.grow()
        return left

    def flush(self) -> None:
        """Runs while clients are still served, so that the unmount has little left to write."""
        if not self.stack.kind:
            self.drop_names()
        self._synced_journal().empty()

    def _synced_journal(self) -> Journal:
        """Without the mount, it returns one that does nothing, because a call would reach another file system."""
        if self.mounted() is not Mounted.OURS:
            return Journal(self.spec.name, self.spec.device, self.path)
        self._sync()
        return self._journal

    def write_back(self) -> None:
        """Keeps the result of `flush` while a move waits. Any thread."""
        if self.mounted() is Mounted.OURS:
            self._sync()

    @property
    def can_seal(self) -> bool:
        """LVM, md and the snapshot layer have metadata of their own, which is settled only by their disassembly."""
        return not (self.stack.kind or self.spec.pool_uuid)

    def seal(self) -> bool:
        """Returns whether another node may mount the volume before the unmount here."""
        return self.can_seal and super().seal()
