"""Puts the snapshot layer between the storage of a served volume and its mount point."""

from __future__ import annotations

import logging
from pathlib import Path

from fs.errors import FsError
from fs.kernel._device import ensure_partition
from fs.model import Mounted
from fs.mount import _udev
from fs.mount._mount import MountPoint, read_superblock
from fs.mount.thin._convert import build_pool, reserve_space
from fs.mount.thin._devices import PoolDevices, prepare_host
from fs.mount.thin._pool import ACTIVE, ThinPool, size_bytes
from fs.mount.thin._readers import Readers
from fs.mount.thin._snapshots import ThinSnapshots
from fs.mount.thin.layout import reserved_bytes
from fs.mount.thin.space._guard import GUARDS, Served, SpaceGuard

_log = logging.getLogger(__name__)


class NoLayer:
    """The file system lies directly on the storage."""

    has_restored = False
    """The last activation has returned to a snapshot."""

    def prepare(self) -> None:
        pass

    def activate(self) -> str:
        """Is called before the mount, and when a mount is adopted. Returns a note."""
        return ""

    def continue_io(self) -> None:
        """Releases the I/O that waits for an earlier hactld."""

    def on_shortage(self, served: Served) -> None:
        """Any thread will call its functions."""

    def limit_writes(self) -> None:
        """Is called after the mount, before anything can use it."""

    def after_grace(self) -> None:
        """Is called when clients have reclaimed their files, for which they needed writable exports."""

    def has_failed(self) -> bool:
        """No disk I/O. Any thread."""
        return False

    def is_overfull(self) -> bool:
        """Returns whether it has failed for lack of space. No disk I/O. Any thread."""
        return False

    def grow(self) -> None:
        pass

    def deactivate(self, *, force: bool) -> None:
        pass


class ThinLayer(NoLayer):
    """The mount point's device is a link. It leads to the storage itself until the volume has been converted."""

    def __init__(self, mount: MountPoint, devices: PoolDevices, snapshots: ThinSnapshots, run: Path) -> None:
        self._mount, self._devices, self._snapshots, self._run = mount, devices, snapshots, run
        self._link = Path(mount.spec.device)
        self._served = Served(mount.path)

    def on_shortage(self, served: Served) -> None:
        self._served = served

    def prepare(self) -> None:
        prepare_host(self._devices.volume)

    def activate(self) -> str:
        """Only a mount shows that a pool is current. Any other pool may have cached metadata of an earlier epoch."""
        self.has_restored = False
        if self._mount.mounted() is not Mounted.NO:
            self.continue_io()
            return ""
        self.deactivate(force=True)
        ensure_partition(self._devices.storage)
        _udev.pause()
        found = ThinPool.find(self._devices)
        if (pool := found or self._convert()) is None:
            return "NOT CONVERTED for snapshots"
        orders = self._mount.spec.snapshot_orders
        self._lead_to(pool.activate(orders))
        self._guard(pool)
        self.has_restored = pool.restores
        if pool.restores:
            self._replay_journal()
        pool.carry_out(orders)
        self._lead_to(self._devices.path("volume"))
        return "" if found else "converted for snapshots"

    def _guard(self, pool: ThinPool) -> None:
        pool.protect_days, pool.users = self._mount.spec.protect_days, Readers(self._run, self._devices)
        pool.mounted = self._snapshots.mounted
        SpaceGuard(pool, self._served).start()

    def _replay_journal(self) -> None:
        """The contents that a restore discards become a snapshot, which is mounted without a replay. They may be too
        damaged for that, which must not prevent the restore."""
        found = read_superblock(self._mount.spec.device)
        if found is not None and found.dirty is not False:
            try:
                self._mount.mount()
            except (OSError, FsError) as error:
                _log.warning("volume=%s the contents that the restore replaces: %s", self._devices.volume, error)
            self._mount.unmount(self._mount.damaged())

    def limit_writes(self) -> None:
        if guard := GUARDS.get(self._devices.storage):
            guard.limit_now()

    def after_grace(self) -> None:
        if guard := GUARDS.get(self._devices.storage):
            guard.reclaiming = False

    def _convert(self) -> ThinPool | None:
        """A volume that cannot be converted is served without snapshots."""
        mount, storage = self._mount, self._devices.storage
        self._lead_to(storage)
        mount.mount()
        try:
            conversion = reserve_space(mount.path, storage)
            mount.unmount(False)
            pool = build_pool(self._devices, conversion, mount.spec.fstype)
        except (OSError, ValueError, FsError) as error:
            needed = f"it needs about {(reserved_bytes(size_bytes(storage)) >> 20) + 1} MiB of free space"
            self._snapshots.obstacle = f"{error} ({needed})"
            _log.error("volume=%s cannot be converted for snapshots: %s", mount.spec.name, self._snapshots.obstacle)
            return None
        pool.establish()
        return pool

    def _lead_to(self, device: str) -> None:
        self._link.parent.mkdir(exist_ok=True)
        self._link.unlink(missing_ok=True)
        self._link.symlink_to(device)

    def continue_io(self) -> None:
        if self._mount.mounted() is not Mounted.OURS or not self._devices.path("volume"):
            return
        if guard := GUARDS.get(self._devices.storage):
            guard.served = self._served
            guard.pool.release_waiting_writes()
        self._devices.resume()
        if guard is None:
            try:
                if pool := ThinPool.find(self._devices):
                    self._guard(pool)
            except (OSError, FsError):
                self._devices.fail_writes()  # Nothing would make room for them.
                raise

    def has_failed(self) -> bool:
        return (pool := ACTIVE.get(self._devices.storage)) is not None and pool.failed

    def is_overfull(self) -> bool:
        return (guard := GUARDS.get(self._devices.storage)) is not None and guard.is_overfull

    def grow(self) -> None:
        if pool := ACTIVE.get(self._devices.storage):
            pool.grow()

    def deactivate(self, *, force: bool) -> None:
        """The link goes first, because its target's number is reused."""
        self._link.unlink(missing_ok=True)
        if guard := GUARDS.get(self._devices.storage):
            if force:  # The end of a reader of the metadata would commit the pool.
                self._devices.fail_writes()
            guard.stop()
        self._devices.remove(force=force or guard is None)
