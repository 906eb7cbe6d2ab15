"""Changes a pool and its catalog together, by the rules of `catalog.py`. Failure raises OSError or FsError.

Nothing here holds the pool's lock while it uses the file system, because the evictor of `space/` needs it.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import compress

from fs.errors import FsError, NotPossible, Tolerated
from fs.kernel._host_settings import HOST
from fs.kernel._record import Record
from fs.kernel.host_settings import THIN_TIMEOUT
from fs.kernel.record import BLOCK_BYTES, COPIES, Room
from fs.kernel.threads._pool import alongside
from fs.mount import superblock
from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.thin._devices import PoolDevices
from fs.mount.thin._readers import Readers
from fs.mount.thin.catalog import (
    CATALOG_BYTES,
    FILLERS,
    REMOVE,
    RESTORE,
    Catalog,
    PoolState,
    ThinSnapshot,
    catalog_offset,
    marker,
)
from fs.mount.thin.layout import PoolLayout
from fs.mount.thin.protection import NOTES_BYTES, NOTES_OFFSET, Notes, Reason
from fs.mount.thin.space._metadata import MetadataReader
from fs.mount.thin.space.advice import REPAIR
from fs.mount.thin.stored import decode_catalog, decode_notes

_log = logging.getLogger(__name__)

ACTIVE: dict[str, ThinPool] = {}
"""The pools that this process has started, by their storage. They outlive the service that started them."""


def size_bytes(device: str) -> int:
    with open(device, "rb", buffering=0) as opened:
        return opened.seek(0, os.SEEK_END)


class ThinPool:
    def __init__(self, devices: PoolDevices, catalog: Catalog, notes: Notes | None = None) -> None:
        self.devices, self.catalog, self.notes = devices, catalog, notes or Notes()
        self.failed = False
        """The pool accepts no more writes, so the volume must be mounted again."""
        self.readers: list[Callable[[], None]] = []
        """Each ends a process that may have one of the devices open."""
        self.metadata = MetadataReader(devices)
        self.protect_days = 0
        self.users: Readers | None = None
        self.mounted: Callable[[], str] = lambda: ""
        """Returns the snapshot that an administrator has mounted."""
        self.protections: dict[str, tuple[Reason, ...]] = {}
        """The result of `update_protections`. A snapshot that it lacks is new, and counts as protected."""
        self._record = _record_at(devices.storage, catalog.layout.catalog * catalog.layout.block_bytes, CATALOG_BYTES)
        self._notes_record = _record_at(devices.storage, NOTES_OFFSET, NOTES_BYTES)
        self._lock = threading.RLock()
        self._making: int | None = None
        self._restoring: Collection[str] = ()
        self._filling: int | None = None
        self._stopped = False
        self.ending = threading.Event()
        """It cancels the growth of a filler, for which the clients would wait in a planned move."""

    @classmethod
    def find(cls, devices: PoolDevices) -> ThinPool | None:
        """Only reads. Returns None if the storage begins with a file system.

        Any other storage is refused: a repair of a converted one would find the former file system's superblocks."""
        head = read_direct(devices.storage, 0, BLOCK_BYTES)
        if (offset := catalog_offset(head)) is None and superblock.parse(head):
            return None
        try:
            notes = Notes()
            with Tolerated(errno.ENODATA):  # No release that knows the notes has served the pool yet.
                notes = decode_notes(_record_at(devices.storage, NOTES_OFFSET, NOTES_BYTES).read())
            if not (offset := offset or notes.catalog_offset):
                raise FsError(devices.volume, "it begins with neither a snapshot pool nor a file system", REPAIR)
            catalog = decode_catalog(_record_at(devices.storage, offset, CATALOG_BYTES).read())
        except ValueError as error:
            raise FsError(devices.volume, f"its list of snapshots is damaged ({error})", REPAIR) from error
        return cls(devices, catalog, notes)

    @classmethod
    def create(cls, devices: PoolDevices, fstype: str) -> ThinPool:
        """Erases the storage. The pool is not active afterwards."""
        layout = PoolLayout.new(size_bytes(devices.storage))
        devices.erase_superblock(layout)
        if rest := size_bytes(devices.storage) % layout.block_bytes:  # The legs of a mirror must be equal there too.
            write_direct(devices.storage, layout.blocks * layout.block_bytes, bytes(rest))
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
        """The marker commits a conversion. It changes one sector, and no earlier write touches the file system."""
        self._change(lambda catalog: catalog)
        first, storage = marker(self.catalog.layout), self.devices.storage
        write_direct(storage, 0, first + read_direct(storage, 0, BLOCK_BYTES)[len(first) :])
        self.note(lambda notes: notes, always=True)

    def activate(self, orders: Iterable[str] = (), *, writable: bool = True, check: bool = False) -> str:
        """Returns the device for the file system. None of the pool's devices may exist. `restore` must follow if one
        of the orders asks for that."""
        devices, layout = self.devices, self.catalog.layout
        needs_check = devices.settle_superblock(layout, writable=writable)
        with alongside(*[self._settle_records] * writable):  # Clients wait for both.
            devices.load_metadata(layout, writable=writable)
            if check or needs_check:
                devices.run_tool("thin_check", *["--clear-needs-check-flag"] * writable)
            devices.load_pool(layout, writable=writable)
        pending = self.catalog.pending(orders)
        self._restoring = [order.name for order in pending if order.verb == RESTORE]
        self.remove([order.name for order in pending if order.verb == REMOVE and order.name not in self._restoring])
        for place in reversed(range(len(FILLERS))) if writable else ():  # The journal's replay needs room.
            if (devices.state() or PoolState()).free_blocks < min(self.fillers[place], max(self.fillers) // 8):
                self.drop_filler(place)
        return devices.load_volume(layout, self.catalog.live, writable=writable)

    def _settle_records(self) -> None:
        """Their copies, or the legs of a mirror, may differ after a crash."""
        storage, head = self.devices.storage, marker(self.catalog.layout).ljust(BLOCK_BYTES, b"\0")
        self._record.write(self.catalog.encode())
        self._notes_record.write(self.notes.of(self.catalog).encode())
        if read_direct(storage, 0, BLOCK_BYTES) != head:  # The former superblock must not stay usable.
            write_direct(storage, 0, head)

    @property
    def restores(self) -> bool:
        return bool(self._restoring)

    def carry_out(self, orders: Iterable[str]) -> None:
        """The file system must not be mounted."""
        for order in self.catalog.pending(orders):
            with self._lock:
                if order.verb == RESTORE:
                    self._copy_for_restore(order.name)
                self._change(partial(Catalog.after, order=order, unix_s=time.time()))
                if order.verb == RESTORE:
                    self.devices.replace_volume(self.catalog.layout, self.catalog.live)
            _log.info("volume=%s snapshot=%s: the order to %s it is done", self.devices.volume, order.name, order.verb)
        self._restoring = ()

    def _copy_for_restore(self, name: str) -> None:
        if name not in self.catalog.devices:
            way_out = f"stop it, and run `hactl volume snapshot cancel {self.devices.volume}`"
            raise NotPossible(self.devices.volume, f"the snapshot {name} to restore is gone", way_out)
        self.note(lambda notes: replace(notes, discarded=(*{*notes.discarded, self.catalog.live},)))
        new = self._change(Catalog.with_new_device).last_device
        self.devices.send(f"create_snap {new} {self.catalog.devices[name]}")

    def start(self) -> None:
        self.metadata.release()  # Its reader has ended.
        self.update_protections()
        ACTIVE[self.devices.storage] = self
        HOST.watch(THIN_TIMEOUT, self.devices.volume)

    def stop(self) -> None:
        while self.readers:
            self.readers.pop()()
        self.metadata.cancel(close=True)
        with self._lock:
            self._stopped = True
        HOST.release(THIN_TIMEOUT, self.devices.volume)
        ACTIVE.pop(self.devices.storage, None)

    def release_waiting_writes(self) -> None:
        """A failed pool that is full would keep nfsd from ever stopping."""
        if self.failed and (self.devices.state() or PoolState()).is_full:
            self.devices.fail_writes()

    def update_protections(self, locked: Collection[str] | None = None) -> dict[str, tuple[Reason, ...]]:
        """A read is stored, so that the next primary also protects a snapshot from which a client is copying."""
        with self._lock:
            now_s, (touched, copied) = time.time(), self.users.read() if self.users else (set(), set())
            self.note(lambda notes: notes.reading(copied & set(self.catalog.devices.values()), int(now_s)))
            notes = self.notes.reading(touched, int(now_s))
            if locked is None:
                locked = self.users.locked() if self.users else ()
            in_use = {*locked, *self._restoring, self.mounted()}
            self.protections = notes.protections(self.catalog, self.protect_days, in_use, now_s)
            return self.protections

    def watch_reads(self) -> None:
        with self._lock:
            if self.users:
                self.users.watch()

    def hold(self, name: str, tag: str, *, held: bool) -> None:
        with self._lock:
            device = self._device_number(name)
            self.note(lambda notes: notes.holding(device, tag, held=held))
            self.update_protections()

    def make(self, unix_s: float, *, scheduled: bool) -> str:
        """Returns the name of the new snapshot. Only one thread may call it."""
        try:
            with self._lock:
                self._making = new = self._change(Catalog.with_new_device).last_device
                self.note(lambda notes: replace(notes, entered_known_from=notes.entered_known_from or new))
            with self.devices.frozen():
                self.devices.send(f"create_snap {new} {self.catalog.live}")
            snapshot = ThinSnapshot(self.catalog.new_name(unix_s), new, scheduled)
            self._change(lambda catalog: catalog.listing(snapshot, unix_s))
        finally:
            self._making = None
        self.update_protections()
        return snapshot.name

    def remove(self, names: Collection[str]) -> None:
        """Removes them whether they are protected or not."""
        if set(names) & self.catalog.devices.keys():
            self._change(lambda catalog: catalog.without(names))
            self.delete_unlisted()

    def remove_if(self, names: Collection[str], allows: Callable[[Collection[Reason]], bool]) -> tuple[str, ...]:
        """Removes those whose protection allows it at this moment, and returns them."""
        with self._lock, self.users.excluded(names) if self.users else nullcontext(set[str]()) as locked:
            reasons = self.update_protections(locked)
            gone = tuple(name for name in names if name in reasons and allows(reasons[name]))
            if gone:
                self._change(lambda catalog: catalog.without(gone))
            if self.users:
                self.users.forget(gone)
        self.update_protections()
        self.delete_unlisted()
        return gone

    def evict(self, devices: Collection[int]) -> None:
        names = [name for name, device in self.catalog.devices.items() if device in devices]
        for name in (gone := self.remove_if(names, lambda reasons: not reasons)):
            _log.warning("volume=%s snapshot=%s is removed for lack of space", self.devices.volume, name)
        if gone:
            self._change(lambda catalog: replace(catalog, evicted_unix_s=int(time.time())))

    @property
    def fillers(self) -> tuple[int, ...]:
        """The blocks of each of `FILLERS`."""
        noted = zip(FILLERS, (self.notes.ballast_blocks, *self.notes.cushion_blocks), strict=True)
        return tuple(blocks if device in self.catalog.unlisted else 0 for device, blocks in noted)

    def grow_filler(self, place: int, blocks: int) -> None:
        """Its writes wait if the pool is full, so they are made without the lock."""
        try:
            with self._lock:
                self._filling = device = FILLERS[place]
                if device not in self.catalog.unlisted:
                    self._note_filler(place, 0)
                    self._change(lambda catalog: replace(catalog, unlisted=(*catalog.unlisted, device)))
                with Tolerated(errno.EEXIST):
                    self.devices.send(f"create_thin {device}")
            self.devices.fill(self.catalog.layout, device, range(self.fillers[place], blocks), self.ending)
            self._note_filler(place, blocks)
        finally:
            self._filling = None

    def drop_filler(self, place: int) -> None:
        with self._lock:
            if self._filling != FILLERS[place]:
                self._note_filler(place, 0)
                self.delete_unlisted()

    def _note_filler(self, place: int, blocks: int) -> None:
        with self._lock:
            ballast, first, second = (blocks if other == place else old for other, old in enumerate(self.fillers))
            self.note(lambda notes: replace(notes, ballast_blocks=ballast, cushion_blocks=(first, second)))

    def _device_number(self, name: str) -> int:
        if name not in self.catalog.devices:
            raise FileNotFoundError(errno.ENOENT, "the snapshot has been removed", name)
        return self.catalog.devices[name]

    def device_of(self, name: str) -> str:
        """Returns a read-only device, which fails once the snapshot is removed."""
        with self._lock:
            return self.devices.load_snapshot(self.catalog.layout, self._device_number(name))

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
        with self._lock:
            changed = change(self.catalog)
            self._store(self._record, changed.encode())
            self.catalog = changed
            return changed

    def note(self, change: Callable[[Notes], Notes], *, always: bool = False) -> None:
        with self._lock:
            if (changed := change(self.notes)) != self.notes or always:
                self._store(self._notes_record, (changed := changed.of(self.catalog)).encode())
                self.notes = changed

    def _store(self, record: Record, content: bytes) -> None:
        """Writes both copies, so that losing one cannot undo the change. A write that has failed may still have reached
        the disk, so nothing is changed after it until the records have been read again."""
        if self.failed or self._stopped:
            raise OSError(errno.EIO, "the snapshot pool has failed" if self.failed else "the volume has left this node")
        if not record.fits(content):
            raise OSError(errno.ENOSPC, "the list of snapshots is full")
        try:
            for _ in range(COPIES):
                record.write(content)
        except OSError:
            self.failed = True
            raise

    def delete_unlisted(self) -> None:
        """One device that cannot be deleted does not keep the others."""
        with self._lock:
            kept, errors = {self._making, self._filling, *compress(FILLERS, self.fillers)}, []
            for device in () if self.failed else sorted(set(self.catalog.unlisted).difference(kept)):
                try:
                    self.devices.drop_snapshots(device)
                    with Tolerated(errno.ENODATA):  # It was never created, or is deleted already.
                        self.devices.send(f"delete {device}")
                    self._change(partial(Catalog.forgetting, device=device))
                except OSError as error:
                    errors.append(error)
            if errors:
                raise errors[0]


def _record_at(storage: str, offset: int, size: int) -> Record:
    return Record(Room((storage,), offset, size))
