"""Which blocks of a mirror a copy or a comparison must cover (pure)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from fs.mount.mirror.model import BLOCK_BYTES, Bitmap, Extent

UNUSED, USED = b"\0", b"\1"


@dataclass(frozen=True, slots=True, kw_only=True)
class UsedBlocks:
    """`flags` has one byte for each block from the offset `start` on. Everything outside of them counts as used."""

    start: int = 0
    block_bytes: int = BLOCK_BYTES
    flags: bytes = b""

    def extents(self, start: int, end: int) -> Iterator[Extent]:
        """Yields the used ranges between these offsets."""
        while (start := self._next_used(start)) < end:
            unused = self.flags.find(UNUSED, max(self._block(start), 0), max(self._block(end - 1) + 1, 0))
            yield start, (start := end if unused < 0 else self._offset(unused))

    def bytes_in(self, start: int, end: int) -> int:
        """An unused block counts as used if it lies only in part between the offsets."""
        first, last = (max(block, 0) for block in (self._block(start - 1) + 1, self._block(end)))
        return max(end - start, 0) - self.flags.count(UNUSED, first, last) * self.block_bytes

    def chunks(self, bitmap: Bitmap) -> int:
        """Returns the chunks that have a used block."""
        if not self.flags:
            return bitmap.everything
        size, at = bitmap.chunk_bytes, 0
        bits = bytearray(bitmap.size // size // 8 + 1)
        while (at := self._next_used(at)) < bitmap.size:
            chunk = at // size
            bits[chunk >> 3] |= 1 << (chunk & 7)
            at = (chunk + 1) * size
        return int.from_bytes(bits, "little")

    def _next_used(self, offset: int) -> int:
        if not 0 <= (block := self._block(offset)) < len(self.flags):
            return offset
        used = self.flags.find(USED, block)
        return max(offset, self._offset(len(self.flags) if used < 0 else used))

    def _block(self, offset: int) -> int:
        return (offset - self.start) // self.block_bytes

    def _offset(self, block: int) -> int:
        return self.start + block * self.block_bytes
