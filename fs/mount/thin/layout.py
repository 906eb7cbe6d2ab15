"""Where the parts of the snapshot layer lie on a volume's device. Pure.

Places and sizes count pool blocks. Block 0 has the marker, which leads to the catalog. The pool always has more data
blocks than the file system can write, so it cannot run full once its snapshots are gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

Extent = tuple[int, int]
"""The first block, and the number of blocks."""

BLOCK_BYTES_MIN = 64 << 10
NEW_BLOCKS_MAX, BLOCKS_MAX = 1 << 24, 1 << 28
"""The metadata has a fixed maximum, and a snapshot that differs everywhere takes about 20 bytes of it for each block. A
new pool has so few blocks that the default schedule fits. It can grow, but not without limit."""
_RESERVE_BYTES_MIN, _METADATA_BYTES_MAX = 4 << 20, 15 << 30
_PIECES_MAX = 256
"""The catalog has room for so many pieces of metadata, and for the data between them."""


def block_bytes_for(size_bytes: int) -> int:
    return max(BLOCK_BYTES_MIN, 1 << ((size_bytes - 1) // NEW_BLOCKS_MAX).bit_length())


def slack_blocks(blocks: int, block_bytes: int) -> int:
    """dm-thin needs a fresh block to overwrite one that was ever shared, even after the last snapshot is gone."""
    return max(blocks // 100, _RESERVE_BYTES_MIN // block_bytes)


def metadata_blocks(blocks: int, block_bytes: int) -> int:
    return min(slack_blocks(blocks, block_bytes), _METADATA_BYTES_MAX // block_bytes)


def reserved_blocks(blocks: int, block_bytes: int) -> int:
    """The marker and the catalog take one block each."""
    return 2 + metadata_blocks(blocks, block_bytes) + slack_blocks(blocks, block_bytes)


def reserved_bytes(size_bytes: int) -> int:
    block_bytes = block_bytes_for(size_bytes)
    return reserved_blocks(size_bytes // block_bytes, block_bytes) * block_bytes


def head_bytes(size_bytes: int) -> int:
    """Returns how much of a new pool lies in front of its data."""
    layout = PoolLayout.new(size_bytes)
    return layout.data[0][0] * layout.block_bytes


def length(extents: Iterable[Extent]) -> int:
    return sum(count for _, count in extents)


def index_in(extents: Iterable[Extent], block: int) -> int | None:
    """Returns which block this is on a device that consists of the extents."""
    before = 0
    for first, count in extents:
        if first <= block < first + count:
            return before + block - first
        before += count
    return None


def whole_blocks(byte_ranges: Iterable[Extent], block_bytes: int) -> list[Extent]:
    """Returns the blocks that these ranges cover completely."""
    joined: list[list[int]] = []
    for start, count in sorted(byte_ranges):
        if joined and joined[-1][1] == start:
            joined[-1][1] += count
        else:
            joined.append([start, start + count])
    inner = ((-(-start // block_bytes), end // block_bytes) for start, end in joined)
    return [(first, end - first) for first, end in inner if end > first]


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolLayout:
    block_bytes: int
    catalog: int
    metadata: tuple[Extent, ...]
    data: tuple[Extent, ...]
    volume_blocks: int

    @classmethod
    def new(cls, size_bytes: int) -> PoolLayout:
        block_bytes = block_bytes_for(size_bytes)
        blocks = size_bytes // block_bytes
        start = 2 + metadata_blocks(blocks, block_bytes)
        return cls(
            block_bytes=block_bytes,
            catalog=1,
            metadata=((2, start - 2),),
            data=((start, blocks - start),),
            volume_blocks=blocks - reserved_blocks(blocks, block_bytes),
        )

    @property
    def blocks(self) -> int:
        return 2 + length(self.metadata) + length(self.data)

    def sectors(self, blocks: int) -> int:
        return blocks * self.block_bytes >> 9

    def spread(self, data_flags: bytes) -> bytes:
        """Takes a byte for each data block, and returns one for each block of the storage. Missing ones are 0, and
        the blocks outside of the data get 1."""
        flags, done = bytearray(b"\1") * self.blocks, 0
        for first, count in self.data:
            flags[first : first + count] = data_flags[done : done + count].ljust(count, b"\0")
            done += count
        return bytes(flags)

    def grown(self, size_bytes: int) -> PoolLayout:
        """Appends to the metadata and the data, so no block moves. Raises ValueError."""
        old, new = self.blocks, size_bytes // self.block_bytes
        if new > BLOCKS_MAX:
            raise ValueError(f"its snapshot layer cannot exceed {BLOCKS_MAX * self.block_bytes >> 40} TiB")
        gained = new - old - reserved_blocks(new, self.block_bytes) + reserved_blocks(old, self.block_bytes)
        if new <= old or gained <= 0:
            return self
        more = metadata_blocks(new, self.block_bytes) - length(self.metadata)
        metadata = (*self.metadata, (old, more)) if more else self.metadata
        data = (*self.data, (old + more, new - old - more))
        return replace(self, metadata=metadata, data=data, volume_blocks=self.volume_blocks + gained)


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversion:
    """Puts a pool around a file system, of which only the `copies` move."""

    layout: PoolLayout
    copies: dict[int, int]
    """The new places of the first block, and of a last one that the device holds only in part."""
    mappings: tuple[tuple[int, int, int], ...]
    """Each has a block of the file system, its data block in the pool, and the number of blocks."""

    @staticmethod
    def needed_blocks(size_bytes: int) -> int:
        return reserved_bytes(size_bytes) // block_bytes_for(size_bytes) + 1

    @classmethod
    def plan(cls, size_bytes: int, unused: Sequence[Extent]) -> Conversion:
        """The file system must never write the `unused` blocks. Raises ValueError if they do not suffice."""
        block_bytes = block_bytes_for(size_bytes)
        blocks, rest = divmod(size_bytes, block_bytes)
        if length(unused) < cls.needed_blocks(size_bytes):
            raise ValueError("its free space is too fragmented")
        left = sorted(unused, key=lambda extent: extent[1])
        metadata, [catalog] = _take(left, metadata_blocks(blocks, block_bytes)), _take(left, 1)
        if len(metadata) > _PIECES_MAX:
            raise ValueError("its free space is too fragmented")
        copies = {block: _take(left, 1)[0][0] for block in ((0, blocks) if rest else (0,))}
        data = tuple(_between([catalog, *metadata], blocks))
        places = [(old, new, 1) for old, new in copies.items()]
        places += [(first, first, count) for first, count in _between(unused, blocks)]
        mappings = tuple((old, index_in(data, new) or 0, count) for old, new, count in sorted(places))
        layout = PoolLayout(
            block_bytes=block_bytes, catalog=catalog[0], metadata=metadata, data=data, volume_blocks=blocks + bool(rest)
        )
        return cls(layout=layout, copies=copies, mappings=mappings)

    def xml(self) -> str:
        """Returns the input of thin_restore(8)."""
        sizes = f'data_block_size="{self.layout.sectors(1)}" nr_data_blocks="{length(self.layout.data)}"'
        mapped = sum(count for _, _, count in self.mappings)
        line = '<range_mapping origin_begin="{}" data_begin="{}" length="{}" time="0"/>\n'
        return (
            f'<superblock uuid="" time="0" transaction="0" version="2" {sizes}>\n'
            f'<device dev_id="0" mapped_blocks="{mapped}" transaction="0" creation_time="0" snap_time="0">\n'
            f"{''.join(line.format(*mapping) for mapping in self.mappings)}</device>\n</superblock>\n"
        )


def _take(extents: list[Extent], wanted: int) -> tuple[Extent, ...]:
    """Removes so many blocks from the end of the list."""
    taken = []
    while wanted:
        first, count = extents.pop()
        if count > wanted:
            extents.append((first + wanted, count - wanted))
        taken.append((first, min(count, wanted)))
        wanted -= taken[-1][1]
    return tuple(taken)


def _between(extents: Iterable[Extent], end: int) -> Iterator[Extent]:
    """Yields all other blocks behind the marker."""
    start = 1
    for first, count in (*sorted(extents), (end, 0)):
        if first > start:
            yield start, first - start
        start = first + count
