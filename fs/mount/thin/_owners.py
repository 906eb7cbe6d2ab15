"""Says what the blocks of a mirror belong to, if the snapshot layer may lie on it."""

from __future__ import annotations

import errno
import re
from bisect import bisect_left
from collections.abc import Callable, Collection
from contextlib import suppress

from fs.mount.mirror._bitmaps import flush
from fs.mount.mirror._block_owners import BlockOwners
from fs.mount.mirror.used import UsedBlocks
from fs.mount.thin._pool import ACTIVE, ThinPool, size_bytes
from fs.mount.thin.layout import PoolLayout, index_in

_MAPPING = re.compile(rb'origin_\w+="(\d+)" data_\w+="(\d+)"(?: length="(\d+)")?')


class LayeredOwners(BlockOwners):
    def free(self, offsets: Collection[int]) -> set[int] | None:
        """A pool can allocate a block while its metadata is being read, so only an administrator gives one up."""
        return set() if self.device in ACTIVE else super().free(offsets)

    def namer(self, offsets: Collection[int]) -> Callable[[], dict[int, str]]:
        pool = ACTIVE.get(self.device)
        return (lambda: _names(pool, offsets)) if pool else super().namer(offsets)

    def unused_finder(self, offsets: Collection[int]) -> Callable[[], set[int]] | None:
        pool = ACTIVE.get(self.device)
        return (lambda: _unmapped(pool, offsets)) if pool else super().unused_finder(offsets)

    def zeroes_new_blocks(self) -> bool | None:
        if pool := ACTIVE.get(self.device):
            return pool.devices.zeroes_new_blocks()
        return None if self._mount() is None else False

    def used_blocks(self, start: int) -> UsedBlocks:
        """The storage begins at `start`. The flush makes the pool map each block that it has written."""
        if (pool := ACTIVE.get(self.device)) is None:
            raise OSError(errno.ECANCELED, "the snapshot pool has been stopped")
        flush(pool.devices.path("volume"))
        mapped = pool.metadata.mapped()
        layout = _filling(pool.catalog.layout, size_bytes(self.device))  # Both may have grown meanwhile.
        return UsedBlocks(start=start, block_bytes=layout.block_bytes, flags=layout.spread(mapped))

    def added_blocks(self, start: int, new_bytes: int) -> UsedBlocks:
        """Returns what the pool will use at once if its storage grows to this size."""
        if (pool := ACTIVE.get(self.device)) is None:
            return UsedBlocks()
        old = pool.catalog.layout
        flags = bytes(old.blocks) + _filling(old, new_bytes).spread(b"")[old.blocks :]
        return UsedBlocks(start=start, block_bytes=old.block_bytes, flags=flags)


def _filling(layout: PoolLayout, storage_bytes: int) -> PoolLayout:
    """A pool grows only after its storage."""
    with suppress(ValueError):
        return layout.grown(storage_bytes)
    return layout


def _data_blocks(pool: ThinPool, offsets: Collection[int]) -> dict[int, int]:
    layout = pool.catalog.layout
    return {at: block for at in offsets if (block := index_in(layout.data, at // layout.block_bytes)) is not None}


def _unmapped(pool: ThinPool, offsets: Collection[int]) -> set[int]:
    blocks = _data_blocks(pool, offsets)
    mapped = {block for block, _ in _users(pool, set(blocks.values()))}
    return {at for at, block in blocks.items() if block not in mapped}


def _names(pool: ThinPool, offsets: Collection[int]) -> dict[int, str]:
    catalog, size = pool.catalog, pool.catalog.layout.block_bytes
    blocks = _data_blocks(pool, offsets)
    names = dict.fromkeys(offsets, "the metadata of the snapshot pool, which all files need")
    try:
        users = _users(pool, set(blocks.values()))
    except OSError:
        return names | dict.fromkeys(blocks, "an unknown file or snapshot")
    live = {
        at: users[key] * size + at % size for at, block in blocks.items() if (key := (block, catalog.live)) in users
    }
    pool.readers.append((owners := BlockOwners(pool.devices.path("volume"))).stop)
    files = owners.namer(live.values())() if live else {}
    for at, block in blocks.items():
        snapshots = [name for name, device in catalog.devices.items() if (block, device) in users]
        parts = [files[live[at]]] if at in live else []
        parts += [f"snapshot {' to '.join(dict.fromkeys((snapshots[0], snapshots[-1])))}"] if snapshots else []
        names[at] = " and ".join(parts) or "unused space of the snapshot pool"
    return names


def _users(pool: ThinPool, blocks: set[int]) -> dict[tuple[int, int], int]:
    """Returns the block of the file system, by data block and thin device."""
    users, catalog, ordered = dict[tuple[int, int], int](), pool.catalog, sorted(blocks)
    with pool.metadata.reserved():
        for device in (catalog.live, *catalog.devices.values()):
            argv = ("/usr/sbin/thin_dump", "--metadata-snap", "--dev-id", str(device), pool.devices.path("meta"))
            with pool.metadata.output(*argv) as dump:
                for found in filter(None, map(_MAPPING.search, dump)):
                    origin, first, count = map(int, found.groups(b"1"))
                    inside = ordered[bisect_left(ordered, first) : bisect_left(ordered, first + count)]
                    users |= {(at, device): origin + at - first for at in inside}
    return users
