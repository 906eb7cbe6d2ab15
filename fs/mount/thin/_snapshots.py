"""The snapshots of a served volume with the snapshot layer. One thread calls the methods, unless they say otherwise."""

from __future__ import annotations

import errno
import struct
import time
from collections.abc import Callable
from pathlib import Path

from fs.errors import NotPossible, Tolerated
from fs.kernel import _device
from fs.model import VolumeSpec
from fs.mount._mount import SRV
from fs.mount._quotas import STEP_S
from fs.mount.snapshots import PoolUsage, Snapshot, made_unix_s
from fs.mount.thin._mounts import MountedSnapshots
from fs.mount.thin.catalog import PoolState
from fs.mount.thin.schedule import SnapshotSchedule
from fs.stack import Stack

_FITRIM, _TRIM_BYTES = 0xC0185879, 1 << 30


class ThinSnapshots(MountedSnapshots):
    """`flush` leaves a freeze little to write."""

    def __init__(self, spec: VolumeSpec, stack: Stack, run: Path, flush: Callable[[], None]) -> None:
        super().__init__(spec, stack, run)
        self._flush = flush
        self._most_free = 0
        """The most free blocks that the pool has had since the last trim."""

    def listed(self) -> tuple[Snapshot, ...]:
        """All snapshots share the space that the file system does not use."""
        catalog, usage = self._pool.catalog, self.usage()
        used, size = (usage.used_bytes, usage.used_bytes + usage.free_bytes) if usage else (0, 0)
        return tuple(
            Snapshot(name=name, size_bytes=size, used_percent=100 * used / max(size, 1)) for name in catalog.devices
        )

    def usage(self) -> PoolUsage | None:
        if not self.has_pool:
            return None
        catalog, devices = self._pool.catalog, self._pool.devices
        state, own = devices.state(), devices.volume_blocks(catalog.layout)
        if state is None or own is None:
            return None
        return PoolUsage(
            count=len(catalog.snapshots),
            used_bytes=max(0, state.used_blocks - own) * catalog.layout.block_bytes if catalog.snapshots else 0,
            free_bytes=state.free_blocks * catalog.layout.block_bytes,
            evicted_unix_s=catalog.evicted_unix_s or None,
        )

    def watch(self) -> tuple[int, str]:
        try:
            names = self._pool.catalog.devices
        except NotPossible as error:
            return 0, str(error)
        troubles = (why for name, why in self._unmountable.items() if name in names)
        return made_unix_s([*names][-1]) if names else 0, next(troubles, "")

    def make(self, name: str, keep: int) -> tuple[str, tuple[str, ...]]:
        """`keep` counts only the snapshots that a command has made."""
        new = self._make(made_unix_s(name), scheduled=False)
        older = [snapshot.name for snapshot in self._pool.catalog.snapshots if not snapshot.scheduled][: -max(keep, 1)]
        return new, self._expire(older)

    def is_due(self, schedule: SnapshotSchedule, unix_s: int) -> bool:
        return schedule.is_due(self._pool.catalog.scheduled_unix_s, unix_s)

    def make_scheduled(self, schedule: SnapshotSchedule, unix_s: int) -> None:
        self._make(unix_s, scheduled=True)
        self._expire(schedule.expired(snapshot.name for snapshot in self._pool.catalog.snapshots if snapshot.scheduled))

    def _make(self, unix_s: int, *, scheduled: bool) -> str:
        pool = self._pool
        pool.make_room()
        self._flush()
        return pool.make(unix_s, scheduled=scheduled)

    def _expire(self, names: list[str]) -> tuple[str, ...]:
        """A backup may be reading the mounted one."""
        mounted = self.mounted()
        self._pool.remove(gone := tuple(name for name in names if name != mounted))
        return gone

    def _delete(self, names: tuple[str, ...]) -> None:
        self._pool.remove(names)

    def needs_trim(self) -> bool:
        """The blocks of deleted files must return to the pool before snapshots have to make room."""
        free = (self._pool.devices.state() or PoolState()).free_blocks
        self._most_free = max(self._most_free, free)
        return bool(self._pool.catalog.snapshots) and free < self._most_free // 2

    def trim(self, start: int) -> int | None:
        """Returns where to continue, or None at the end."""
        layout, until_s = self._pool.catalog.layout, time.monotonic() + STEP_S
        for offset in range(start, layout.volume_blocks * layout.block_bytes, _TRIM_BYTES):
            if offset > start and time.monotonic() > until_s:
                return offset
            with Tolerated(errno.EINVAL):  # The file system ends earlier.
                _device.ioctl(
                    SRV / self._spec.name, _FITRIM, struct.pack("=3Q", offset, _TRIM_BYTES, layout.block_bytes)
                )
        self._most_free = 0
        return None

    def refuse_growth(self, kept_percent: int | None = None) -> None:
        if kept_percent:
            raise NotPossible(self._spec.name, "its snapshots use its free space", "leave out --snapshot-space")
