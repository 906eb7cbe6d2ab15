"""The device-mapper devices of one pool. Failure raises OSError or FsError.

volume, snapN       thin: the file system, and each snapshot that is mounted
pool                thin-pool
meta, data          linear: their extents of the volume's storage
"""

from __future__ import annotations

import errno
import os
import struct
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from fs.errors import FsError, NotPossible, Tolerated
from fs.kernel._device import device_number, kernel_name, retry_busy
from fs.kernel._host_settings import HOST
from fs.kernel._io_stats import io_done
from fs.kernel._tools import installed, load_modules, run
from fs.kernel.host_settings import THIN_TIMEOUT
from fs.kernel.record import BLOCK_BYTES
from fs.kernel.threads._pool import alongside
from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.thin.catalog import PoolState
from fs.mount.thin.layout import Extent, PoolLayout, length
from fs.mount.thin.space.advice import REPAIR
from fs.shared import _dm
from fs.shared._libc import try_read_text

_PARTS = ("meta", "data", "pool", "volume")
_SUPERBLOCK = struct.Struct("<4xI24xQ")
"""The flags and the magic number in `struct thin_disk_superblock`."""
_NEEDS_CHECK, _MAGIC = 1, 27022010
_FILLED_AT_ONCE_BYTES = 8 << 20


def prepare_host(volume: str) -> None:
    if not installed("thin_check"):
        raise NotPossible(volume, "its snapshots need thin_check", "install thin-provisioning-tools")
    load_modules(volume, ["dm_thin_pool"])
    HOST.set(THIN_TIMEOUT)


class PoolDevices:
    """`storage` is the device below the pool."""

    def __init__(self, volume: str, uuid: str, storage: str) -> None:
        self.volume, self.storage = volume, storage
        self._prefix = f"hactl_thin_{uuid.replace('-', '')[:16]}-"
        self._suspending = threading.Lock()

    def path(self, part: str) -> str:
        """Returns "" if the device does not exist."""
        return (_dm.status(self._prefix + part) or ("",))[0]

    def settle_superblock(self, layout: PoolLayout, *, writable: bool) -> bool:
        """Returns whether the kernel has asked for a check.

        After a crash, the legs of a mirror may have different superblocks. They must be equal BEFORE the pool reuses a
        block that only one of them calls free."""
        offset = layout.metadata[0][0] * layout.block_bytes
        block = read_direct(self.storage, offset, BLOCK_BYTES)
        flags, magic = _SUPERBLOCK.unpack_from(block)
        if magic != _MAGIC:  # The kernel would format a pool that begins with zeros.
            raise FsError(self.volume, "the superblock of its snapshot pool is damaged", REPAIR)
        if writable:
            write_direct(self.storage, offset, block)
        return bool(flags & _NEEDS_CHECK)

    def erase_superblock(self, layout: PoolLayout) -> None:
        write_direct(self.storage, layout.metadata[0][0] * layout.block_bytes, bytes(BLOCK_BYTES))

    def load_metadata(self, layout: PoolLayout, *, writable: bool = True) -> str:
        return self._load("meta", self._linear(layout, layout.metadata), writable)

    def run_tool(self, *command: str) -> str:
        """Runs one of thin-provisioning-tools, with the metadata device as its last argument."""
        argv = (*command, self.path("meta"))
        return run(self.volume, *argv, next_action=REPAIR, progress=lambda: io_done([self.storage]))

    def load_pool(self, layout: PoolLayout, *, writable: bool = True) -> None:
        """A mirror's guard does not hold a failed discard, so none is passed down. The pool zeroes each new block,
        because the legs of a mirror may differ in unused ones."""
        data = self._load("data", self._linear(layout, layout.data), writable)
        features = ["no_discard_passdown", *["read_only"] * (not writable)]
        table = f"thin-pool {self.path('meta')} {data} {layout.sectors(1)} 0 {len(features)} {' '.join(features)}"
        self._load("pool", [(layout.sectors(length(layout.data)), table)], True)  # Its table cannot be read-only.

    def zeroes_new_blocks(self) -> bool:
        """A pool that 0.5.0 has activated does not, until the volume moves."""
        return "skip_block_zeroing" not in _dm.first_target(self._prefix + "pool")[1]

    def load_volume(self, layout: PoolLayout, device: int, *, writable: bool = True) -> str:
        path = self._load("volume", self._thin(layout, device), writable)
        _inherit_page_cache_settings(path, self.storage)
        return path

    def replace_volume(self, layout: PoolLayout, device: int) -> None:
        """The page cache of the previous contents ends with their device."""
        retry_busy(partial(_dm.remove, self._prefix + "volume"))
        self.load_volume(layout, device)

    def fill(self, layout: PoolLayout, device: int, blocks: Iterable[int], cancelled: threading.Event) -> None:
        """Makes the pool give these blocks to the thin device. One write of a page suffices for each.

        The pool zeroes the rest of each block, and clients' writes wait behind that, so few are requested at a time."""
        part = f"snap{device}-{time.monotonic_ns()}"
        with open(self._load(part, self._thin(layout, device), True), "r+b", buffering=0) as opened:
            _dm.remove(self._prefix + part, deferred=True)
            for number, block in enumerate(blocks, 1):
                if cancelled.is_set():
                    raise OSError(errno.ECANCELED, "the volume is being stopped")
                os.pwrite(opened.fileno(), bytes(BLOCK_BYTES), block * layout.block_bytes)
                if number * layout.block_bytes % _FILLED_AT_ONCE_BYTES == 0:
                    os.fsync(opened)
            os.fsync(opened)

    def load_snapshot(self, layout: PoolLayout, device: int) -> str:
        """Each gets a new name, because an earlier one may be cut off and still open."""
        for name in self._snapshots(device):
            return self.path(name.removeprefix(self._prefix))
        return self._load(f"snap{device}-{time.monotonic_ns()}", self._thin(layout, device), False)

    def _linear(self, layout: PoolLayout, extents: Iterable[Extent]) -> list[tuple[int, str]]:
        return [(layout.sectors(count), f"linear {self.storage} {layout.sectors(first)}") for first, count in extents]

    def _thin(self, layout: PoolLayout, device: int) -> list[tuple[int, str]]:
        return [(layout.sectors(layout.volume_blocks), f"thin {self.path('pool')} {device}")]

    def _load(self, part: str, targets: list[tuple[int, str]], writable: bool) -> str:
        return (_dm.load if self.path(part) else _dm.create)(self._prefix + part, *targets, read_only=not writable)

    def state(self, *, commit: bool = False) -> PoolState | None:
        """Returns None while the pool is being reloaded. It waits for a commit in progress."""
        found = _dm.status(self._prefix + "pool", flush=commit)
        return PoolState.parse(found[2]) if found and found[2] else None

    def volume_blocks(self, layout: PoolLayout) -> int | None:
        """Returns how many blocks of the pool the file system has."""
        words = (_dm.status(self._prefix + "volume") or ("", 0, ""))[2].split()
        return int(words[1]) // layout.sectors(1) if words[1:] and words[1].isdecimal() else None

    def send(self, message: str) -> None:
        """The kernel does not report the failure of the commit that follows, so the state is read back."""
        _dm.message(self._prefix + "pool", message)
        if not (self.state() or PoolState()).works:
            raise OSError(errno.EIO, f"the snapshot pool has not committed `{message}`")

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """The file system is clean meanwhile, and all its I/O waits."""
        with self._suspending:
            try:
                _dm.suspend(self._prefix + "volume", freeze=True)
                yield
            finally:
                _dm.resume(self._prefix + "volume")

    def resume(self) -> None:
        """Ends a freeze that a killed process has left."""
        if self._suspending.acquire(blocking=False):
            try:
                with Tolerated(errno.ENXIO):
                    _dm.resume(self._prefix + "volume")
            finally:
                self._suspending.release()

    def fail_writes(self) -> None:
        """Makes the pool fail its I/O and its commits, also the writes that wait for space."""
        for part in ("meta", "data"):
            _cut(self._prefix + part)
        with suppress(OSError):  # The failure of this commit is what releases them.
            self.state(commit=True)

    def _snapshots(self, device: int | None) -> Iterator[str]:
        for name in _dm.names(f"{self._prefix}snap{'' if device is None else f'{device}-'}"):
            with Tolerated(errno.ENXIO):
                if _dm.first_target(name)[1].startswith("thin "):
                    yield name

    def loaded_snapshots(self) -> dict[str, int]:
        """Returns the thin device of each, by the part that `path` takes."""
        parts = (name.removeprefix(self._prefix) for name in _dm.names(f"{self._prefix}snap"))
        return {part: int(part.removeprefix("snap").partition("-")[0]) for part in parts}

    def drop_snapshots(self, device: int | None = None) -> None:
        """Takes one or all of them away from their readers, who get errors."""
        for name in self._snapshots(device):
            with Tolerated(errno.ENXIO):
                _dm.remove(name, deferred=True)
            _cut(name)

    def remove_when_closed(self) -> None:
        """The caller must have the volume's device open."""
        for part in _PARTS:
            _dm.remove(self._prefix + part, deferred=True)

    def remove(self, *, force: bool) -> None:
        """Closing a pool commits it. `force` prevents that, because another node may have used the disks since."""
        if force:
            for part in ("meta", "data"):
                _cut(self._prefix + part)
        self.drop_snapshots()
        self._remove("volume")
        self._remove("pool")
        with alongside(partial(self._remove, "data")):  # Each removal waits for the kernel's RCU.
            self._remove("meta")

    def _remove(self, part: str) -> None:
        with Tolerated(errno.ENXIO):
            retry_busy(partial(_dm.remove, self._prefix + part))


def _cut(name: str) -> None:
    with Tolerated(errno.ENXIO):
        if (found := _dm.status(name)) and found[2] != "error":
            _dm.suspend(name)
            _dm.load(name, (found[1] or 1, "error"))


def _inherit_page_cache_settings(device: str, storage: str) -> None:
    """A mirror needs stable pages and a limit for dirty ones, but the file system looks only at its own device."""

    def settings(path: str) -> list[str]:
        limits = (f"/sys/class/bdi/{device_number(path)}/{name}" for name in ("strict_limit", "min_ratio"))
        return [f"/sys/block/{kernel_name(path)}/queue/stable_writes", *limits]

    for source, target in zip(settings(storage), settings(device), strict=True):
        if (value := try_read_text(source).strip()) not in ("", "0"):
            with Tolerated(errno.EINVAL):  # Other devices have reserved the whole limit.
                Path(target).write_text(value)
