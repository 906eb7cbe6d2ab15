"""The snapshot layer of a volume that no node serves, for mkfs and for checks. The caller owns the disks."""

from __future__ import annotations

import os
import tempfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from fs.mount.thin._devices import PoolDevices, prepare_host
from fs.mount.thin._pool import ThinPool
from fs.mount.thin.catalog import Catalog
from fs.mount.thin.protection import Notes
from fs.mount.thin.space._guard import SpaceGuard


def read_pool(volume: str, storage: str) -> tuple[Catalog, Notes] | None:
    pool = ThinPool.find(PoolDevices(volume, "", storage))
    return (pool.catalog, pool.notes) if pool else None


@contextmanager
def new_layer(volume: str, fstype: str, storage: str) -> Iterator[str]:
    """Erases the storage, and yields the device for the file system."""
    prepare_host(volume)
    with _active(ThinPool.create(PoolDevices(volume, uuid.uuid4().hex, storage), fstype), writable=True) as device:
        yield device


@contextmanager
def checked_layer(
    volume: str, volume_uuid: str, protect_days: int, storage: str, before_write: Callable[[], None]
) -> Iterator[tuple[str, Callable[[], None]]]:
    """Checks the pool. Yields the device of the file system, which is read-only until the function has been called."""
    devices = PoolDevices(volume, volume_uuid, storage)
    if (pool := ThinPool.find(devices)) is None:
        yield storage, before_write
        return
    prepare_host(volume)
    devices.remove(force=True)
    catalog, notes = pool.catalog, pool.notes
    with tempfile.TemporaryDirectory(dir="/run") as directory, ExitStack() as active:
        link = Path(directory, volume)

        def make_writable() -> None:
            before_write()
            active.close()
            link.unlink()
            writable = ThinPool(devices, catalog, notes)
            writable.protect_days = protect_days
            link.symlink_to(active.enter_context(_active(writable, writable=True)))

        link.symlink_to(active.enter_context(_active(pool, writable=False)))
        yield str(link), make_writable


@contextmanager
def _active(pool: ThinPool, *, writable: bool) -> Iterator[str]:
    """The devices disappear even if this process is killed."""
    guard = SpaceGuard(pool)
    try:
        with open(device := pool.activate(writable=writable, check=not writable), "rb", buffering=0) as opened:
            pool.devices.remove_when_closed()
            if writable:
                guard.start()
            yield device
            if writable:
                os.fsync(opened)
    finally:
        guard.stop()
        pool.devices.remove(force=False)
