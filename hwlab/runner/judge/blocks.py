"""The blocks that the client writes, and how they are found on a disk. Pure. The client imports this file, too."""

import random
import struct
import zlib
from typing import NamedTuple

BLOCK_BYTES = 4096
HOT = range(256)
"""These blocks are overwritten all the time."""
COLD = range(HOT.stop, 10240)
"""These blocks are written rarely, so that damage to them lasts until it is seen."""
BLOCKS = range(COLD.stop)

_MAGIC = b"HWLAB-JUDGE-BLK\n"
_HEADER = struct.Struct("<16sQQ")
_SUM_BYTES = 4
_FILLING = random.Random(0).randbytes(2 * BLOCK_BYTES)
_THIN_MAGIC = struct.pack("<Q", 27022010)
_THIN_MAGIC_OFFSET = 32


class Found(NamedTuple):
    generation: int
    offset: int


def encode(number: int, generation: int) -> bytes:
    start = (number + generation) % BLOCK_BYTES
    body = (_HEADER.pack(_MAGIC, number, generation) + _FILLING[start:])[: BLOCK_BYTES - _SUM_BYTES]
    return body + zlib.crc32(body).to_bytes(_SUM_BYTES, "little")


def decode(block: bytes) -> tuple[int, int] | None:
    """Returns the number and the generation, or None if these bytes are not an intact block."""
    if len(block) != BLOCK_BYTES or not block.startswith(_MAGIC):
        return None
    if zlib.crc32(block[:-_SUM_BYTES]) != int.from_bytes(block[-_SUM_BYTES:], "little"):
        return None
    _, number, generation = _HEADER.unpack_from(block)
    return number, generation


def scan(image: bytes) -> dict[int, Found]:
    """Returns the newest generation of each block on a disk. Snapshots may hold older ones."""
    newest: dict[int, Found] = {}
    for offset in range(0, len(image), BLOCK_BYTES):
        if image.startswith(_MAGIC, offset) and (block := decode(image[offset : offset + BLOCK_BYTES])):
            number, generation = block
            if number not in newest or generation > newest[number].generation:
                newest[number] = Found(generation, offset)
    return newest


def pool_metadata(image: bytes) -> list[int]:
    """Returns the offsets of dm-thin's superblock and of the metadata blocks behind it, which name their own places."""
    offsets = range(0, len(image), BLOCK_BYTES)
    start = next((offset for offset in offsets if image.startswith(_THIN_MAGIC, offset + _THIN_MAGIC_OFFSET)), None)
    if start is None:
        return []
    behind = enumerate(range(start, len(image), BLOCK_BYTES))
    return [offset for place, offset in behind if image.startswith(struct.pack("<Q", place), offset + 8)]


def wrong_content(block: bytes, number: int, acknowledged: int, *, overwritten: bool) -> str | None:
    """Describes a block that a read must not return. `acknowledged` is its generation when the read began.

    If the block was `overwritten` during the read, the server may have sent a mixture of two generations.
    """
    found = decode(block)
    if found is None:
        return "zeros" if not any(block) else None if overwritten else "garbage"
    if found[0] != number:
        return f"block {found[0]}"
    return f"generation {found[1]} instead of {acknowledged}" if found[1] < acknowledged else None
