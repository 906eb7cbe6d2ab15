"""Guesses from the disk whether an XFS file system was unmounted cleanly (pure).

The superblock does not show it. A clean log ends with an unmount record. A wrong guess only costs time, because the
mount checks the log itself. The layout is that of fs/xfs/libxfs/xfs_log_format.h in Linux.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

SECTOR_BYTES = 512
_RECORD_MAGIC = b"\xfe\xed\xba\xbe"
_UNMOUNT_FLAG = 0x20
_BYTES_PER_HEADER = 32 << 10
"""A record has one sector of header for each such part of the log buffer."""
_WINDOW = 64
"""The search for the log's end stops at so many sectors, which are then read at once."""
RECORD_SECTORS_MAX = 520

SectorReader = Callable[[int, int], bytes]
"""Takes the first sector and the number of sectors."""


def ends_cleanly(read: SectorReader, record_sectors: int = _WINDOW) -> bool:
    """The last record is found if it has at most `record_sectors`. A log's stripe unit pads every record."""
    first, count = _log_place(read(0, 1))
    # Every sector carries the number of the pass that wrote it, so the log ends where that number drops.
    newest, low, high = _cycle(read(first, 1)), 0, count
    while high - low > _WINDOW:
        middle = (low + high) // 2
        low, high = (middle, high) if _cycle(read(first + middle, 1)) == newest else (low, middle)
    low = max(low - record_sectors, 0)
    data = read(first + low, high - low)
    sectors = [data[at : at + SECTOR_BYTES] for at in range(0, len(data), SECTOR_BYTES)]
    written = [sector for sector in sectors if _cycle(sector) == newest]
    headers = [number for number, sector in enumerate(written[:-1]) if sector.startswith(_RECORD_MAGIC)]
    if not headers:
        return False
    operations, buffer_bytes = struct.unpack_from(">40xI276xI", written[headers[-1]])
    body = headers[-1] + max(1, -(-buffer_bytes // _BYTES_PER_HEADER))
    return bool(operations == 1 and body < len(written) and written[body][9] & _UNMOUNT_FLAG)


def _log_place(superblock: bytes) -> tuple[int, int]:
    """Returns the first sector of the log and its length."""
    block_bytes, start, group_blocks, log_blocks = struct.unpack_from(">4xI40xQ28xI8xI", superblock)
    group, block = divmod(start, 1 << superblock[124])
    sectors = block_bytes // SECTOR_BYTES
    return (group * group_blocks + block) * sectors, log_blocks * sectors


def _cycle(sector: bytes) -> bytes:
    return sector[4:8] if sector.startswith(_RECORD_MAGIC) else sector[:4]
