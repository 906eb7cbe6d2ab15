"""Decides how a volume keeps the changes that nfsd acknowledges before they are on the disk (pure).

After DEALLOCATE or SETATTR, nfsd commits only the inode's metadata (`commit_metadata` in fs/nfsd/vfs.c), and a later
fsync on the client sends nothing. The file system may have zeroed the partial blocks only in the page cache:

- ext4 of Linux 6.1 and 6.12 writes them before the journal commit. ext4 of Linux 7.2 does so for a hole only if it is
  mounted `sync`. Releases in between are treated like 7.2.
- XFS leaves them dirty after a hole and after a truncation, and no mount option changes that. hactld flushes the file
  system soon after these operations, which shortens the window but cannot close it.

docs/internals/nfs.md has the test results, and docs/internals/trade-offs.md the costs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from fs.rules.access import ASYNC_HOLES, READ_ONLY, Access

SETATTR, DEALLOCATE = 34, 62
"""NFSv4 operation numbers (RFC 8881 and RFC 7862)."""
_LAST_ORDERED_EXT4 = (6, 12)


@dataclass(frozen=True, slots=True, kw_only=True)
class Protection:
    mount_sync: bool = False
    flush_after: tuple[int, ...] = ()
    """The operations after which the file system is flushed, unless `mount_sync` is in effect."""


def protection(fstype: str, kernel_release: str, access: Sequence[Access]) -> Protection:
    writers = [each for each in access if READ_ONLY not in each.options]
    if not writers:
        return Protection()
    if fstype != "ext4":
        return Protection(flush_after=(SETATTR, DEALLOCATE))
    version = re.match(r"(\d+)\.(\d+)", kernel_release)
    if version and (int(version[1]), int(version[2])) <= _LAST_ORDERED_EXT4:
        return Protection()
    return Protection(mount_sync=any(ASYNC_HOLES not in each.options for each in writers), flush_after=(DEALLOCATE,))


def count_operations(statistics: str, operations: Sequence[int]) -> int:
    """Sums their counters in the text of /proc/net/rpc/nfsd. Raises ValueError if it has none."""
    line = re.search(r"^proc4ops \d+ (.*)$", statistics, re.MULTILINE)
    counters = line[1].split() if line else []
    if len(counters) <= max(operations):
        raise ValueError("nfsd reports no counters of NFSv4.2 operations")
    return sum(int(counters[operation]) for operation in operations)


def count_nfs3_calls(statistics: str, operations: Sequence[int]) -> int:
    """The same for NFSv3, which has SETATTR but no DEALLOCATE."""
    line = re.search(r"^proc3 \d+ \d+ \d+ (\d+)", statistics, re.MULTILINE)
    return int(line[1]) if line and SETATTR in operations else 0
