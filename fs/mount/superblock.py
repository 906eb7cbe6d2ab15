"""The supported file systems: how each is mounted, checked and enlarged, and what its first bytes say (pure).

Another one needs its lines here, and in `FILE_SYSTEMS` of `fencing/_format.py`, which makes it."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import Enum, auto


class CheckOutcome(Enum):
    CLEAN = auto()
    DAMAGED = auto()
    LOG_UNUSABLE = auto()
    """The journal has changes that cannot be replayed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystemTools:
    """Each command gets the device behind it. `check` and `repair` are for one that is not mounted, `grow` for one that
    is. `damaged` is the exit status of `check` that says so, `repaired` the ones of `repair` after which no error is
    left. Any other means that the tool itself failed."""

    options: str
    snapshot_options: str
    """For one that is read-only and was frozen when it was made: its journal needs no replay."""
    check: tuple[str, ...]
    damaged: int
    repair: tuple[str, ...]
    repaired: tuple[int, ...]
    grow: str
    replay: tuple[str, ...] = ()
    """Replays the journal and repairs nothing. Empty if only a mount can do that."""
    log_in_the_way: int | None = None
    """The exit status with which `repair` refuses a log that has not been replayed."""
    discard_log: tuple[str, ...] = ()
    """Repairs despite such a log, whose changes are lost."""


FILE_SYSTEMS = {
    "ext4": FileSystemTools(
        # A journal that cannot be written must stop the file system, never be skipped.
        # On a `sync` mount, batching makes each operation sleep for up to one commit before it starts its own.
        options="errors=remount-ro,max_batch_time=0",
        snapshot_options="noload",
        check=("e2fsck", "-f", "-n"),
        damaged=4,
        repair=("e2fsck", "-f", "-y"),
        repaired=(0, 1),
        grow="resize2fs",
        replay=("e2fsck", "-p", "-E", "journal_only"),
    ),
    "xfs": FileSystemTools(
        # An earlier mount that hangs detached in this kernel must not refuse the new one by uuid: O_EXCL on the
        # device is the proof that we use.
        options="nouuid",
        snapshot_options="norecovery,nouuid",
        check=("xfs_repair", "-n"),
        damaged=1,
        repair=("xfs_repair",),
        repaired=(0,),
        grow="xfs_growfs",
        log_in_the_way=2,
        discard_log=("xfs_repair", "-L"),
    ),
}

# Enough for either kind: ext4's superblock is the 1024 bytes at offset 1024, xfs's are the first 512.
BYTES_NEEDED = 4096

_EXT_MAGIC = 0xEF53
_EXT_HAS_JOURNAL = 0x0004
_EXT_FAST_COMMIT = 0x0400
_EXT_NEEDS_RECOVERY = 0x0004
_EXT_64BIT = 0x0080
_EXT_STATE_ERRORS = 0x0002
_EXT_ORPHAN_PRESENT = 0x10000
_EXT_HAS_QUOTAS = 0x0100
_EXT_QUOTA_INODES = {"usrquota": 576, "grpquota": 580, "prjquota": 620}
_EXT_DATA_MODE, _EXT_WRITEBACK, _EXT_NO_BARRIER = 0x0060, 0x0060, 0x0100
"""EXT4_DEFM_... in fs/ext4/ext4.h."""
_XFS_QUOTAS = {"uqnoenforce": 0x0001, "pqnoenforce": 0x0008, "gqnoenforce": 0x0040}
_XFS_MAGIC = b"XFSB"


@dataclass(frozen=True, slots=True, kw_only=True)
class SuperBlock:
    """`dirty`: the journal has changes to replay; None for xfs, whose superblock does not show it. `had_errors`: the
    file system needs a check."""

    fstype: str
    dirty: bool | None
    had_errors: bool
    journal_bytes: int
    errors: int = 0
    """ext4's count of the errors since the last repair."""
    orphans: bool = False
    """Files were deleted while they were open, and the next mount frees them."""
    fast_commit: bool = False
    quotas: frozenset[str] = frozenset()
    """The quotas that it counts, as its mount options."""
    uuid: bytes = b""
    size_bytes: int = 0
    root_bytes: int = 0
    """ext4 keeps this much free space from users other than root."""
    thin: bool = False
    """It lies in the snapshot layer, to which `size_bytes` then applies."""
    self_contained: bool = True
    """False if its journal or a real-time section is on another device."""
    stored_options: tuple[str, ...] = ()
    """The defaults for each mount of an ext4: the unsafe ones of `tune2fs -o`, and all of `tune2fs -E mount_opts`."""

    def describe(self, read_bytes: int) -> str:
        """What a mount did that read so much. hactl's forecast reads the amounts again."""
        amounts = f"({min(read_bytes, self.journal_bytes) >> 10} of {self.journal_bytes >> 10} KiB)"
        replay = {True: f"journal replayed {amounts}", False: "clean", None: f"log checked {amounts}"}[self.dirty]
        return replay + ("; marked as damaged: schedule `hactl volume check`" if self.had_errors else "")


def parse(head: bytes) -> SuperBlock | None:
    """None: neither ext4 nor xfs. `head` is the first BYTES_NEEDED bytes of the partition."""
    if head[:4] == _XFS_MAGIC:
        block_bytes, log_blocks = (int.from_bytes(head[at : at + 4]) for at in (4, 96))
        quotas = frozenset(name for name, bit in _XFS_QUOTAS.items() if int.from_bytes(head[176:178]) & bit)
        log_bytes = block_bytes * log_blocks
        blocks, real_time_blocks, log_start = (int.from_bytes(head[at : at + 8]) for at in (8, 16, 48))
        return SuperBlock(
            fstype="xfs",
            dirty=None,
            had_errors=False,
            journal_bytes=log_bytes,
            quotas=quotas,
            uuid=head[32:48],
            size_bytes=block_bytes * blocks,
            self_contained=bool(log_start) and not real_time_blocks,
        )
    if len(head) < 2048 or struct.unpack_from("<H", head, 1024 + 56)[0] != _EXT_MAGIC:
        return None
    state = struct.unpack_from("<H", head, 1024 + 58)[0]
    compat, incompat, ro_compat = struct.unpack_from("<III", head, 1024 + 92)
    if not compat & _EXT_HAS_JOURNAL:
        return None
    high, low = struct.unpack_from("<II", head, 1024 + 328)  # the end of s_jnl_blocks
    blocks, log_block, journal_inode, blocks_high = struct.unpack_from("<4xI16xI196xI108xI", head, 1024)
    root_blocks, root_blocks_high = struct.unpack_from("<8xI328xI", head, 1024)
    if incompat & _EXT_64BIT:
        blocks, root_blocks = blocks | blocks_high << 32, root_blocks | root_blocks_high << 32
    quota_inodes = _EXT_QUOTA_INODES if ro_compat & _EXT_HAS_QUOTAS else {}
    block_bits = 10 + min(log_block, 16)
    return SuperBlock(
        fstype="ext4",
        dirty=bool(incompat & _EXT_NEEDS_RECOVERY),
        had_errors=bool(state & _EXT_STATE_ERRORS),
        journal_bytes=high << 32 | low,
        errors=struct.unpack_from("<I", head, 1024 + 404)[0],
        fast_commit=bool(compat & _EXT_FAST_COMMIT),
        orphans=bool(struct.unpack_from("<I", head, 1024 + 232)[0] or ro_compat & _EXT_ORPHAN_PRESENT),
        quotas=frozenset(name for name, at in quota_inodes.items() if any(head[1024 + at : 1028 + at])),
        uuid=head[1024 + 104 : 1024 + 120],
        size_bytes=blocks << block_bits,
        root_bytes=root_blocks << block_bits,
        self_contained=bool(journal_inode),
        stored_options=_stored_options(head),
    )


def _stored_options(head: bytes) -> tuple[str, ...]:
    bits, text = struct.unpack_from("<I252x64s", head, 1024 + 256)
    options = ["data=writeback"] * (bits & _EXT_DATA_MODE == _EXT_WRITEBACK)
    options += ["nobarrier"] * bool(bits & _EXT_NO_BARRIER)
    options += text.partition(b"\0")[0].decode(errors="replace").split(",")
    return tuple(dict.fromkeys(filter(None, options)))
