"""Mounts the snapshots of a served volume that has the snapshot layer."""

from __future__ import annotations

import errno
import os
import time
from pathlib import Path

from fs.errors import NotPossible, Tolerated
from fs.kernel import _device, _libc, mountinfo
from fs.model import VolumeSpec
from fs.mount._quotas import STEP_S
from fs.mount._snapshots import Snapshots
from fs.mount.thin._pool import ACTIVE, ThinPool
from fs.stack import Stack


class MountedSnapshots(Snapshots):
    """Each snapshot is mounted below the volume's run directory, and bound from there."""

    def __init__(self, spec: VolumeSpec, stack: Stack, run: Path) -> None:
        super().__init__(spec, stack)
        self.obstacle = "hactld was interrupted"
        """Why the volume has not been converted, if it has no pool."""
        self._home = run / "snapshots"
        self._unmountable: dict[str, str] = {}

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

    def mount_points(self) -> dict[str, Path]:
        listed = self._pool.catalog.devices if self.has_pool else {}
        return {name: self._home / name for name in self._mounts() if name in listed}

    def mount_all(self) -> bool:
        """Returns whether all are mounted. The newest ones come first."""
        names, mounts, until_s = self._pool.catalog.devices, self._mounts(), time.monotonic() + STEP_S
        for name in mounts.keys() - names.keys() - {self.mounted()}:
            self._detach(name)
        missing = [name for name in names if name not in mounts and name not in self._unmountable]
        while missing and time.monotonic() < until_s:
            try:
                self._mount_inside(name := missing.pop())
            except OSError as error:
                self._unmountable[name] = f"snapshot {name} cannot be mounted ({error.strerror}); see the kernel log"
        return not missing

    def _mount_inside(self, name: str) -> None:
        if name not in self._mounts():
            self._home.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self._home / name).mkdir(exist_ok=True)
            self._mount_device(self._pool.device_of(name), self._home / name)

    def _mount_at_path(self, name: str) -> None:
        self._mount_inside(name)
        _libc.mount(str(self._home / name), str(self.path), "none", _libc.MS_BIND)

    def _device(self, name: str) -> str:
        return self._mounts()[name].source

    def mounted(self) -> str:
        found = mountinfo.at(_device.mounts(), str(self.path))
        return next((name for name, mount in self._mounts().items() if found and mount.device == found.device), "")

    def release(self, within_s: float) -> str:
        ended = super().release(within_s)
        for name in os.listdir(self._home) if self._home.exists() else ():
            self._detach(name)
        if self.has_pool:
            self._pool.devices.drop_snapshots()
        self._unmountable = {}
        return ended

    def _detach(self, name: str) -> None:
        with Tolerated(errno.EINVAL):  # Nothing is mounted there.
            _libc.umount(str(self._home / name), _libc.MNT_DETACH)
        (self._home / name).rmdir()
