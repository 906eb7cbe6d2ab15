"""A process that reads which devices have which blocks: `python -m ... VERB METADATA SUPERBLOCK DEVICE...`.

The verb `count` counts what the snapshots share, and takes the live device first. The verb `mapped` marks the blocks of
all devices but the named ones.

thin_ls(8) says only what each snapshot has alone, and it reads a shared tree once for each. This reads the leaves only
where the trees differ. The format is that of Linux's drivers/md/dm-thin-metadata.c and persistent-data/dm-btree.c.
"""

from __future__ import annotations

import json
import mmap
import os
import struct
import sys
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

_BLOCK_BYTES, _MAPPING_ROOT, _LEAF = 4096, 320, 2
_HEADER = struct.Struct("<4xIQIII4x")
"""The flags, the node's own place, its entries, its capacity, and the size of a value."""
_WINDOW, _DEPTH_MAX, _LIVE = 1 << 14, 8, 1
_TIME_BITS = 24
"""The value of a leaf has the data block above these bits."""


class TreeNode(NamedTuple):
    is_leaf: bool
    keys: Sequence[int]
    values: Sequence[int]


def parse(block: bytes, place: int) -> TreeNode:
    flags, own, count, capacity, value_bytes = _HEADER.unpack_from(block)
    if own != place or value_bytes != 8 or count > capacity or _HEADER.size + 16 * capacity > _BLOCK_BYTES:
        raise ValueError(f"block {place} is not a node of a mapping tree")
    keys, values = (struct.unpack_from(f"<{count}Q", block, _HEADER.size + skip) for skip in (0, 8 * capacity))
    return TreeNode(flags == _LEAF, keys, values)


def _leaves(node: Callable[[int], TreeNode], root: int) -> Iterator[tuple[int, int]]:
    """Yields the lowest key and the place of each leaf. All leaves have the same depth, so only the first is read."""

    def below(key: int, place: int, depth: int) -> Iterator[tuple[int, int]]:
        if not depth:
            yield key, place
            return
        for entry in zip(*node(place)[1:], strict=True):
            yield from below(*entry, depth - 1)

    first = root
    for depth in range(_DEPTH_MAX):
        if node(first).is_leaf:
            return below(0, root, depth)
        first = node(first).values[0]
    raise ValueError("a mapping tree is too deep")


def _roots(node: Callable[[int], TreeNode], top: int) -> dict[int, int]:
    return {key: root for _, leaf in _leaves(node, top) for key, root in zip(*node(leaf)[1:], strict=True)}


def mapped(node: Callable[[int], TreeNode], top: int, ignored: Sequence[int]) -> bytearray:
    """Returns a byte for each data block up to the last mapped one. A shared leaf is read once."""
    roots = (root for device, root in _roots(node, top).items() if device not in ignored)
    flags = bytearray()
    for leaf in sorted({leaf for root in roots for _, leaf in _leaves(node, root)}):
        values = node(leaf).values
        flags += bytes(max((max(values, default=-1) >> _TIME_BITS) + 1 - len(flags), 0))
        for value in values:
            flags[value >> _TIME_BITS] = 1
    return flags


def count(node: Callable[[int], TreeNode], top: int, devices: Sequence[int]) -> tuple[Counter[int], Counter[int]]:
    """Returns the numbers of data blocks and of leaves that the first device lacks, by a bit mask of their devices.

    Devices share a block only at the same key, so the keys are taken in windows, which bounds the memory."""
    roots = _roots(node, top)
    trees = {1 << number: _leaves(node, roots[device]) for number, device in enumerate(devices) if device in roots}
    ahead, last = {bit: next(tree, None) for bit, tree in trees.items()}, dict[int, int]()
    data, metadata, start = Counter[int](), Counter[int](), 0
    while any(ahead.values()) or any(key >= start for leaf in last.values() for key in node(leaf).keys[-1:]):
        masks, earlier = defaultdict[int, int](int), set(last.values())
        for bit, tree in trees.items():
            if bit in last:
                masks[last[bit]] |= bit
            while (entry := ahead[bit]) and entry[0] < start + _WINDOW:
                last[bit], ahead[bit] = entry[1], next(tree, None)
                masks[last[bit]] |= bit
        metadata.update(mask for leaf, mask in masks.items() if not mask & _LIVE and leaf not in earlier)
        if not all(mask & _LIVE for mask in masks.values()):
            data.update(_owners(node, masks, start))
        start += _WINDOW
    return data, metadata


def _owners(node: Callable[[int], TreeNode], masks: dict[int, int], start: int) -> Iterator[int]:
    def blocks(leaf: int) -> Sequence[int]:
        _, keys, values = node(leaf)
        return values[bisect_left(keys, start) : bisect_left(keys, start + _WINDOW)]

    live, owners = set[int](), defaultdict[int, int](int)
    for leaf, mask in sorted(masks.items(), key=lambda entry: not entry[1] & _LIVE):
        if mask & _LIVE:
            live.update(blocks(leaf))
        else:
            for block in set(blocks(leaf)) - live:
                owners[block] |= mask
    return iter(owners.values())


def main(verb: str, metadata: str, superblock: str, *devices: str) -> None:
    disk, buffer = os.open(metadata, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, _BLOCK_BYTES)

    def read(place: int) -> bytes:
        if os.preadv(disk, [buffer], place * _BLOCK_BYTES) != _BLOCK_BYTES:
            raise ValueError(f"block {place} is outside the metadata")
        return buffer[:]

    (top,) = struct.unpack_from("<Q", read(int(superblock)), _MAPPING_ROOT)
    node = lru_cache(1024)(lambda place: parse(read(place), place))
    numbers = [int(device) for device in devices]
    if verb == "mapped":
        sys.stdout.buffer.write(mapped(node, top, numbers))
    else:
        json.dump(count(node, top, numbers), sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
