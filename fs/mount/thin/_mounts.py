"""Mounts the snapshots of a served volume that has the snapshot layer."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from fs.errors import NotPossible, Tolerated
from fs.kernel import _device, mountinfo
from fs.model import VolumeSpec
from fs.mount._snapshots import Snapshots
from fs.mount.thin import _directories
from fs.mount.thin._pool import ACTIVE, ThinPool
from fs.shared import _dm, _libc
from fs.stack import Stack

T = TypeVar("T")
_RELEASING_THREADS = 16
"""The kernel sleeps while it removes a mount or a device, and these waits can overlap."""


class MountedSnapshots(Snapshots):
    """Each snapshot is mounted below the volume's run directory, and bound from there."""

    def __init__(self, spec: VolumeSpec, stack: Stack, run: Path) -> None:
        super().__init__(spec, stack)
        self.obstacle = "hactld was interrupted"
        """Why the volume has not been converted, if it has no pool."""
        self._home = run / "snapshots"
        self._unmountable: dict[str, str] = {}
        self._mounting = threading.RLock()
        self._still_open: list[str] = []
        """The devices that `release_unused` had to leave."""

    @property
    def has_pool(self) -> bool:
        return self._stack.device in ACTIVE

    @property
    def _pool(self) -> ThinPool:
        if (pool := ACTIVE.get(self._stack.device)) is None:
            retry = f"`hactl volume move {self._spec.name}` tries again"
            raise NotPossible(self._spec.name, f"it is not converted for snapshots yet: {self.obstacle}", retry)
        return pool

    def _mounts(self) -> dict[str, mountinfo.Mount]:
        prefix = f"{self._home}/"
        return {mount.path.removeprefix(prefix): mount for mount in _device.mounts() if mount.path.startswith(prefix)}

    def names(self) -> tuple[str, ...]:
        """Returns the snapshots that clients may read, the oldest first. Any thread."""
        pool = ACTIVE.get(self._stack.device)
        return tuple(name for name in (pool.catalog.devices if pool else ()) if name not in self._unmountable)

    @contextmanager
    def opened(self, name: str) -> Iterator[Path | None]:
        """Yields the mount point of a snapshot, which stays mounted meanwhile, or None if it cannot be. Any thread."""
        with self._mounting:
            if not os.path.ismount(self._home / name):
                self._try_to_mount(name)
                self._pool.watch_reads()  # A client is about to read it, which protects it.
            yield None if name in self._unmountable else self._home / name

    def may_be_entered(self, name: str) -> bool:
        """Returns whether a client may have a file handle from within the snapshot. Any thread."""
        pool = self._pool
        return pool.notes.may_be_entered(pool.catalog.devices.get(name, 0))

    def note_entered(self, name: str) -> None:
        """Stores that for the next primary. Any thread."""
        if not self.may_be_entered(name):
            pool = self._pool
            pool.note(lambda notes: notes.entering(pool.catalog.devices.get(name, 0)))

    def copy_missing(self, top: Path, directories: Iterable[str]) -> None:
        """Takes their owners and permissions from the contents that the last restore has replaced."""
        pool = ACTIVE.get(self._stack.device)
        discarded = pool and [each.name for each in pool.catalog.snapshots if each.device in pool.notes.discarded]
        for directory in directories:
            if discarded and _directories.is_missing(top, directory):
                with self.opened(discarded[-1]) as model:
                    if model:
                        _directories.copy_empty(model, top, directory)

    def _try_to_mount(self, name: str) -> None:
        try:
            self._mount_inside(name)
        except OSError as error:
            self._unmountable[name] = f"snapshot {name} cannot be mounted ({error.strerror}); see the kernel log"

    def mount_next(self) -> None:
        """Mounts the newest snapshot that no client has needed yet, and unmounts those that were removed.

        udev forks a worker for each new device. Dozens of them at once would starve a small node after a failover."""
        names, mounts = self._pool.catalog.devices, self._mounts()
        for name in mounts.keys() - names.keys() - {self.mounted()}:
            with self._mounting:
                self._detach(name)
        if missing := [name for name in names if name not in mounts and name not in self._unmountable]:
            with self._mounting:
                self._try_to_mount(missing[-1])

    def _mount_inside(self, name: str) -> None:
        if not os.path.ismount(self._home / name):
            self._home.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self._home / name).mkdir(exist_ok=True)
            self._mount_device(self._pool.device_of(name), self._home / name)

    def _mount_at_path(self, name: str) -> None:
        with self._mounting:
            self._mount_inside(name)
            _libc.mount(str(self._home / name), str(self.path), "none", _libc.MS_BIND)

    def _device(self, name: str) -> str:
        return self._mounts()[name].source

    def mounted(self) -> str:
        found = mountinfo.at(_device.mounts(), str(self.path))
        return next((name for name, mount in self._mounts().items() if found and mount.device == found.device), "")

    def release_unused(self, within_s: float) -> str:
        """Does as much of `release` as it can while clients are served, so that they do not wait for that later."""
        ended = super().release(within_s)
        with self._mounting:
            mounts = self._mounts()
            devices = [_libc.try_read_text(f"/sys/dev/block/{each.device}/dm/name").strip() for each in mounts.values()]
            _in_parallel(self._detach, mounts)
            self._still_open = _remove_unused(filter(None, devices))
        return ended

    def release(self, within_s: float) -> str:
        ended = super().release(within_s)
        with self._mounting:
            for name in os.listdir(self._home) if self._home.exists() else ():
                self._detach(name)
            _remove_unused(self._still_open)
            if self.has_pool:
                self._pool.devices.drop_snapshots()
            self._unmountable, self._still_open = {}, []
        return ended

    def _detach(self, name: str) -> None:
        with Tolerated(errno.EINVAL):  # Nothing is mounted there.
            _libc.umount(str(self._home / name), _libc.MNT_DETACH)
        (self._home / name).rmdir()


def _remove_unused(devices: Iterable[str]) -> list[str]:
    """Returns the devices that are still open."""

    def remove(device: str) -> str | None:
        with Tolerated(errno.EBUSY):
            with Tolerated(errno.ENXIO):
                _dm.remove(device)
            return None
        return device

    return list(filter(None, _in_parallel(remove, devices)))


def _in_parallel(call: Callable[[str], T], items: Iterable[str]) -> list[T]:
    with ThreadPoolExecutor(_RELEASING_THREADS, "release") as threads:
        return list(threads.map(call, items))
