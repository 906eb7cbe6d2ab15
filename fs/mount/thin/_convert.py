"""Puts the snapshot layer below an existing file system, without moving its data or shrinking it.

A file that is allocated but never written takes the space that the pool needs. Everything is built in the blocks of
that file, so the file system stays intact until the marker replaces its first sector.
"""

from __future__ import annotations

import errno
import os
import struct
import tempfile
from collections.abc import Iterator
from pathlib import Path

from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.thin._devices import PoolDevices
from fs.mount.thin._pool import ThinPool, size_bytes
from fs.mount.thin.catalog import Catalog
from fs.mount.thin.layout import Conversion, Extent, block_bytes_for, length, whole_blocks
from fs.shared._libc import IMMUTABLE, Descriptor, ioctl_in_place, set_attributes

RESERVE = ".hactl-snapshot-reserve"
_ATTEMPTS = 8
_FIEMAP, _EXTENTS_MAX = 0xC020660B, 1024
_REQUEST, _EXTENT = struct.Struct("=QQIII4x"), struct.Struct("=QQQ16xI12x")
_LAST, _UNWRITTEN = 0x1, 0x800


def reserve_space(root: Path, storage: str) -> Conversion:
    """The file system is mounted on `root`. Raises OSError or ValueError, and then gives the space back."""
    size = size_bytes(storage)
    block_bytes, needed = block_bytes_for(size), Conversion.needed_blocks(size)
    with Descriptor(os.open(root / RESERVE, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)) as earlier:
        set_attributes(earlier, without=IMMUTABLE)
    try:
        with Descriptor(os.open(root / RESERVE, os.O_RDWR | os.O_TRUNC | os.O_NOFOLLOW)) as file:
            unused: list[Extent] = []
            for _ in range(_ATTEMPTS):  # The ends of an extent may cover only a part of a block.
                if (missing := needed - length(unused)) > 0:
                    os.posix_fallocate(file, os.fstat(file).st_size, (missing + missing // 64 + 2) * block_bytes)
                    unused = whole_blocks(_unwritten(file), block_bytes)
            conversion = Conversion.plan(size, unused)
            set_attributes(file, flags=IMMUTABLE)
            os.fsync(file)
    except (OSError, ValueError):
        (root / RESERVE).unlink()
        raise
    return conversion


def _unwritten(file: int) -> Iterator[Extent]:
    """Yields the bytes of the device that belong to the file (Linux's Documentation/filesystems/fiemap.rst)."""
    offset, size = 0, os.fstat(file).st_size
    while offset < size:
        buffer = bytearray(
            _REQUEST.pack(offset, size - offset, 0, 0, _EXTENTS_MAX) + bytes(_EXTENTS_MAX * _EXTENT.size)
        )
        ioctl_in_place(file, _FIEMAP, buffer)
        count = max(1, _REQUEST.unpack_from(buffer)[3])
        for logical, physical, extent_bytes, flags in list(_EXTENT.iter_unpack(buffer[_REQUEST.size :]))[:count]:
            if logical != offset or flags & ~_LAST != _UNWRITTEN:
                raise OSError(errno.EOPNOTSUPP, "the file system cannot reserve blocks without writing them")
            offset += extent_bytes
            yield physical, extent_bytes


def build_pool(devices: PoolDevices, conversion: Conversion, fstype: str) -> ThinPool:
    """The file system must be unmounted, and stays usable until `ThinPool.establish`. Raises OSError or FsError."""
    layout, storage = conversion.layout, devices.storage
    for old, new in conversion.copies.items():
        count = min(layout.block_bytes, size_bytes(storage) - old * layout.block_bytes)
        write_direct(storage, new * layout.block_bytes, read_direct(storage, old * layout.block_bytes, count))
    devices.erase_superblock(layout)
    try:
        with tempfile.NamedTemporaryFile("w", dir="/run") as xml, open(devices.load_metadata(layout), "rb") as metadata:
            xml.write(conversion.xml())
            xml.flush()
            devices.run_tool("thin_restore", "--quiet", "--input", xml.name, "--output")
            os.fsync(metadata)
            devices.run_tool("thin_check")
    finally:
        devices.remove(force=False)
    return ThinPool(devices, Catalog(layout=layout, fstype=fstype))
