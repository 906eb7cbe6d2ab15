"""Changes a pool and its catalog together, by the rules of `catalog.py`. Failure raises OSError or FsError.

A write to a full pool waits, and so does every thread that uses the file system. The *evictor* therefore is a thread of
its own, and no lock that it needs is held while the file system is used.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from functools import partial

from fs.errors import FsError, NotPossible, Tolerated
from fs.kernel._host_settings import HOST
from fs.kernel._record import Record
from fs.kernel.host_settings import THIN_TIMEOUT
from fs.kernel.record import BLOCK_BYTES, COPIES, Room
from fs.mount.durability import _threads
from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.thin._devices import REPAIR, PoolDevices
from fs.mount.thin.catalog import CATALOG_BYTES, RESTORE, Catalog, PoolState, ThinSnapshot, catalog_offset, marker
from fs.mount.thin.layout import PoolLayout

_log = logging.getLogger(__name__)

POLL_S = 0.25
ACTIVE: dict[str, ThinPool] = {}
"""The pools that this process has started, by their storage. They outlive the service that started them."""


def size_bytes(device: str) -> int:
    with open(device, "rb", buffering=0) as opened:
        return opened.seek(0, os.SEEK_END)


class ThinPool:
    def __init__(self, devices: PoolDevices, catalog: Catalog, stored: Record | None = None) -> None:
        self.devices, self.catalog = devices, catalog
        self.failed = False
        """The pool accepts no more writes, so the volume must be mounted again."""
        self.readers: list[Callable[[], None]] = []
        """Each ends a process that may have one of the devices open."""
        self._record = stored or _record_at(devices.storage, catalog.layout.catalog * catalog.layout.block_bytes)
        self._lock = threading.RLock()
        self._making: int | None = None

    @classmethod
    def find(cls, devices: PoolDevices) -> ThinPool | None:
        """Only reads. Returns None if the storage has no snapshot layer."""
        if (offset := catalog_offset(read_direct(devices.storage, 0, BLOCK_BYTES))) is None:
            return None
        stored = _record_at(devices.storage, offset)
        try:
            return cls(devices, Catalog.decode(stored.read()), stored)
        except ValueError as error:
            raise FsError(devices.volume, f"its list of snapshots is damaged ({error})", REPAIR) from error

    @classmethod
    def create(cls, devices: PoolDevices, fstype: str) -> ThinPool:
        """Erases the storage. The pool is not active afterwards."""
        layout = PoolLayout.new(size_bytes(devices.storage))
        devices.erase_superblock(layout)
        try:
            devices.load_metadata(layout)
            devices.load_pool(layout)
            devices.send("create_thin 0")
        finally:
            devices.remove(force=False)
        pool = cls(devices, Catalog(layout=layout, fstype=fstype))
        pool.establish()
        return pool

    def establish(self) -> None:
        """Only the last write touches a file system that is being converted, and it changes one sector."""
        self._change(lambda catalog: catalog)
        first, storage = marker(self.catalog.layout), self.devices.storage
        write_direct(storage, 0, first + read_direct(storage, 0, BLOCK_BYTES)[len(first) :])

    def activate(self, orders: Iterable[str] = (), *, writable: bool = True, check: bool = False) -> str:
        """Returns the device for the file system. None of the pool's devices may exist."""
        devices, layout = self.devices, self.catalog.layout
        needs_check = devices.settle_superblock(layout, writable=writable)
        if writable:
            self._record.write(self.catalog.encode())  # Its copies or the legs may differ after a crash.
            head = marker(layout).ljust(BLOCK_BYTES, b"\0")
            if read_direct(devices.storage, 0, BLOCK_BYTES) != head:  # The former superblock must not stay usable.
                write_direct(devices.storage, 0, head)
        devices.load_metadata(layout, writable=writable)
        if check or needs_check:
            devices.run_tool("thin_check", *["--clear-needs-check-flag"] * writable)
        devices.load_pool(layout, writable=writable)
        self._carry_out(orders)
        return devices.load_volume(layout, self.catalog.live, writable=writable)

    def _carry_out(self, orders: Iterable[str]) -> None:
        for order in self.catalog.pending(orders):
            if order.verb == RESTORE:
                if order.name not in self.catalog.devices:
                    way_out = f"stop it, and run `hactl volume snapshot cancel {self.devices.volume}`"
                    raise NotPossible(self.devices.volume, f"the snapshot {order.name} to restore is gone", way_out)
                new = self._change(Catalog.with_new_device).last_device
                self.devices.send(f"create_snap {new} {self.catalog.devices[order.name]}")
            self._change(partial(Catalog.after, order=order, unix_s=time.time()))
            _log.info("volume=%s snapshot=%s: the order to %s it is done", self.devices.volume, order.name, order.verb)

    def start(self) -> None:
        """Must be called BEFORE the file system is written, because even its journal replay needs new blocks."""
        if (self.devices.state() or PoolState()).holds_metadata_snapshot:  # Its reader has ended.
            self.devices.send("release_metadata_snap")
        ACTIVE[self.devices.storage] = self
        HOST.watch(THIN_TIMEOUT, self.devices.volume)
        _threads.start(f"evict-{self.devices.volume}", self._run_evictor)

    def stop(self) -> None:
        while self.readers:
            self.readers.pop()()
        _threads.stop(f"evict-{self.devices.volume}")
        HOST.release(THIN_TIMEOUT, self.devices.volume)
        ACTIVE.pop(self.devices.storage, None)

    def make(self, unix_s: float, *, scheduled: bool) -> str:
        """Returns the name of the new snapshot. Only one thread may call it."""
        try:
            with self._lock:
                self._making = new = self._change(Catalog.with_new_device).last_device
            with self.devices.frozen():
                self.devices.send(f"create_snap {new} {self.catalog.live}")
            snapshot = ThinSnapshot(self.catalog.new_name(unix_s), new, scheduled)
            self._change(lambda catalog: catalog.listing(snapshot, unix_s))
        finally:
            self._making = None
        return snapshot.name

    def remove(self, names: Collection[str]) -> None:
        if names:
            self._change(lambda catalog: catalog.without(names))
            self._delete_unlisted()

    def device_of(self, name: str) -> str:
        """Returns a read-only device, which fails once the snapshot is removed."""
        with self._lock:
            if name not in self.catalog.devices:
                raise FileNotFoundError(errno.ENOENT, "the snapshot has been removed", name)
            return self.devices.load_snapshot(self.catalog.layout, self.catalog.devices[name])

    def grow(self) -> None:
        """The catalog has the new size BEFORE the pool does, because the kernel refuses a pool that has shrunk."""
        try:
            layout = self.catalog.layout.grown(size_bytes(self.devices.storage))
        except ValueError as error:
            raise NotPossible(self.devices.volume, str(error), "copy the files to a new volume") from error
        with self._lock:
            self._change(lambda catalog: replace(catalog, layout=layout))
            self.devices.load_metadata(layout)
            self.devices.load_pool(layout)
        self.devices.load_volume(layout, self.catalog.live)

    def _change(self, change: Callable[[Catalog], Catalog]) -> Catalog:
        """Writes both copies, so that losing one cannot undo the change. A write that has failed may still have reached
        the disk, so nothing is changed after it until the catalog has been read again."""
        with self._lock:
            if self.failed:
                raise OSError(errno.EIO, "the snapshot pool has failed")
            changed = change(self.catalog)
            if not self._record.fits(changed.encode()):
                raise OSError(errno.ENOSPC, "the list of snapshots is full")
            try:
                for _ in range(COPIES):
                    self._record.write(changed.encode())
            except OSError:
                self.failed = True
                raise
            self.catalog = changed
            return changed

    def _delete_unlisted(self) -> None:
        with self._lock:
            for device in () if self.failed else sorted(set(self.catalog.unlisted) - {self._making}):
                self.devices.drop_snapshots(device)
                with Tolerated(errno.ENODATA):  # It was never created, or is deleted already.
                    self.devices.send(f"delete {device}")
                self._change(partial(Catalog.forgetting, device=device))

    def make_room(self) -> None:
        """Removes the oldest snapshots while the pool is low. A commit alone may free enough blocks."""
        self._delete_unlisted()
        while self._is_low() and self._is_low(commit=True) and self.catalog.snapshots:
            self._change(self._without_oldest)
            self._delete_unlisted()

    def _without_oldest(self, catalog: Catalog) -> Catalog:
        oldest = list(catalog.devices)[:1]
        _log.warning("volume=%s snapshot=%s is removed for lack of space", self.devices.volume, "".join(oldest))
        return replace(catalog.without(oldest), evicted_unix_s=int(time.time()))

    def _is_low(self, *, commit: bool = False) -> bool:
        if (state := self.devices.state(commit=commit)) is not None and not state.works:
            self.failed = True
        return state is not None and state.is_low(self.catalog.layout)

    def _run_evictor(self, stopping: threading.Event) -> None:
        failing = False
        while not stopping.wait(POLL_S):
            try:
                if not self.failed:
                    self.make_room()
                elif (self.devices.state() or PoolState()).is_full:  # nfsd could never be stopped otherwise.
                    self.devices.fail_writes()
                failing = False
            except OSError as error:
                if not failing:
                    _log.error("volume=%s cannot remove snapshots: %s", self.devices.volume, error)
                failing = True


def _record_at(storage: str, offset: int) -> Record:
    return Record(Room((storage,), offset, CATALOG_BYTES))
