"""What happens when a pool runs short of space. Pure. All sizes count pool blocks.

The steps follow each other as the free space falls:

1. The file system is trimmed.
2. Unprotected snapshots are removed, if that frees a useful amount.
3. The file system gets no more new blocks than the pool has above its *reserve*, so clients see ENOSPC.
4. Overwrites need new blocks too. The clients that use up the reserve can then only read.
5. When little of the reserve is left, all exports become read-only.
6. If the pool fills up all the same, it is given up as in a crash. The next primary deletes the *ballast*, a thin
   device that only occupies space, and so has room to replay the journal.

A client can write the whole reserve between two looks at the pool. Two more such devices, the *cushions*, therefore
occupy a part of it, so the kernel makes the writes wait while there is still room. Each is deleted after one of the
steps 4 and 5, for the requests that nfsd has already accepted. While a pool *is tight*, nothing else may be on its way:
the file system writes through its cache, and nfsd has no more threads than a cushion has room for.

A pool is never overcommitted, so the second step always suffices unless snapshots are protected.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from fs.mount.thin.catalog import PoolState
from fs.mount.thin.layout import PoolLayout, length, slack_blocks

METADATA_WARNING, METADATA_LOW, METADATA_RESUME, METADATA_REFUSE = 60, 70, 80, 85
"""These are percentages. A pool whose metadata is full cannot even delete a snapshot."""
_RESERVE_BYTES_MIN, _RESERVE_BYTES_MAX, _BALLAST_BYTES_MAX = 64 << 20, 32 << 30, 256 << 20
_BURST_BLOCKS = 1 << 16
"""Scattered writes need a block each, and a fast server accepts so many before their effect has been noticed."""
_METADATA_BLOCK_BYTES = 4096
_MAPPING_BYTES_MAX = 49
"""A mapping has 16 bytes, and the kernel keeps the nodes of its tree at least a third full."""

Groups = Mapping[frozenset[int], int]
"""For each set of thin devices, the number of blocks that these and no others have. The live one is in no set.

Writes and new snapshots never lower such a number, so an old count is still a lower bound."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sharing:
    devices: tuple[int, ...]
    """The snapshots that existed when the blocks were counted, the oldest first."""
    data: Groups
    metadata: Groups


def frees(groups: Groups, removed: Collection[int], listed: Collection[int]) -> int:
    """Returns what removing these snapshots would free. Those that are no longer `listed` are gone already."""
    present, gone = frozenset(listed), frozenset(removed)
    return sum(count for group, count in groups.items() if (left := group & present) and left <= gone)


def cheapest(groups: Groups, candidates: Sequence[int], listed: Collection[int], wanted: int) -> Sequence[int]:
    """Returns the oldest candidates that free so much together, without those that are not needed for it."""
    ends = (end for end in range(len(candidates) + 1) if frees(groups, candidates[:end], listed) >= wanted)
    chosen = list(candidates[: next(ends, 0)])
    for device in tuple(chosen):
        if frees(groups, fewer := [other for other in chosen if other != device], listed) >= wanted:
            chosen = fewer
    return chosen


def lost_after(groups: Groups, listed: Sequence[int]) -> dict[int, int]:
    """Returns how much was overwritten or deleted between each snapshot and the next one."""
    lost = dict.fromkeys(listed, 0)
    for group, count in groups.items():
        if owners := [device for device in listed if device in group]:
            lost[owners[-1]] += count
    return lost


def reserve_blocks(layout: PoolLayout) -> int:
    least, most = (size // layout.block_bytes for size in (_RESERVE_BYTES_MIN, _RESERVE_BYTES_MAX))
    return min(max(layout.blocks // 32, least), most, layout.blocks // 8)


@dataclass(frozen=True, slots=True, kw_only=True)
class Space:
    layout: PoolLayout
    state: PoolState
    held: int
    """The blocks that only snapshots have."""
    live: int = 0
    listed: tuple[int, ...] = ()
    unprotected: tuple[int, ...] = ()
    sharing: Sharing | None = None
    root_blocks: int = 0
    """The file system keeps this number of free blocks from users other than root."""
    own: int = 0
    """The blocks of the file system."""
    ballast: int = 0
    cushions: tuple[int, ...] = (0, 0)

    @property
    def free(self) -> int:
        return self.state.free_blocks + sum(self.cushions)

    @property
    def removable(self) -> int:
        return frees(self.sharing.data, self.unprotected, self.listed) if self.sharing else 0

    @property
    def uncounted(self) -> int:
        """How far the last count is from what the snapshots hold now."""
        return abs(self.held - (frees(self.sharing.data, self.listed, self.listed) if self.sharing else 0))

    @property
    def is_outdated(self) -> bool:
        return self.uncounted > reserve_blocks(self.layout) // 4

    @property
    def protects(self) -> bool:
        return len(self.unprotected) < len(self.listed)

    @property
    def reserve(self) -> int:
        """It is smaller while the snapshots have little, or a full file system alone would count as a shortage."""
        slack = slack_blocks(self.layout.blocks, self.layout.block_bytes)
        return min(reserve_blocks(self.layout), self.held + slack // 2)

    @property
    def shortfall(self) -> int:
        """Unprotected snapshots must go before any user sees ENOSPC."""
        return self.reserve + self.root_blocks * self.protects - self.free

    @property
    def is_low(self) -> bool:
        return self.is_urgent or self.shortfall > 0 or self.state.metadata_percent >= METADATA_LOW

    @property
    def is_urgent(self) -> bool:
        return self.must_stop_writers(stopping=False) or self.state.metadata_percent >= METADATA_REFUSE

    def _filler_blocks(self, reserve: int) -> int:
        return min(reserve // 4, _BALLAST_BYTES_MAX // self.layout.block_bytes)

    def must_stop_writers(self, *, stopping: bool) -> bool:
        """Applies to the clients that use up the space, if no snapshot can be removed."""
        least = self.reserve // 2 + self._filler_blocks(self.reserve) + stopping * self.reserve // 8
        return self.state.is_full or self.free < least

    def must_refuse(self, *, refusing: bool, reclaiming: bool) -> bool:
        """Applies to all clients, if no snapshot can be removed. A read-only export also refuses to reclaim a file that
        is open for writing, and its locks, so a grace period continues for as long as a cushion can end it safely."""
        metadata = METADATA_REFUSE + 5 if reclaiming else METADATA_RESUME if refusing else METADATA_REFUSE
        cushions = sum(map(bool, self.cushions))
        if self.state.metadata_percent >= metadata or (self.state.is_full and cushions < 2):
            return True
        if not cushions:
            return self.must_stop_writers(stopping=refusing)
        return not reclaiming and self.free < self._last_reserve + refusing * self.reserve // 8

    @property
    def _last_reserve(self) -> int:
        return max(self.reserve // 4, self._filler_blocks(self.reserve) + self.reserve // 16)

    def is_tight(self, unwritten_pages: int, *, was_tight: bool) -> bool:
        """Returns whether overwrites could fill the pool before they are noticed. Each page may need a block."""
        demand = min(self.own, unwritten_pages + _BURST_BLOCKS) + was_tight * self.reserve
        return self.protects and demand > self.free + self.removable - self.reserve

    @property
    def in_flight_bytes(self) -> int:
        """How much nfsd may accept at a time while the pool is tight."""
        return self._filler_blocks(reserve_blocks(self.layout)) * self.layout.block_bytes // 2

    @property
    def is_counted(self) -> bool:
        """Returns whether no write can have changed what the unprotected snapshots would free. That is so if a
        protected one, which has all of their blocks that the file system still uses, was counted after them. A
        snapshot from before a restore has a lower number than the live device, and may lack such blocks."""
        counted = self.sharing.devices if self.sharing else ()
        newer = self.listed[self.listed.index(self.unprotected[-1]) + 1 :] if self.unprotected else ()
        return not self.unprotected or any(device in counted and device > self.live for device in newer)

    def victims(self, *, counted: bool) -> Sequence[int]:
        """Less than the shortfall is worth removing only if a current count shows that there is no more."""
        if self.sharing is None:
            return ()
        needs = []
        if self.shortfall > 0 or self.state.is_full:
            needs.append((self.sharing.data, max(self.shortfall, self.reserve // 4), self.reserve // 16))
        if self.state.metadata_percent >= METADATA_LOW:
            percent = length(self.layout.metadata) * self.layout.block_bytes // _METADATA_BLOCK_BYTES // 100
            needs.append((self.sharing.metadata, percent * 2, percent // 4))
        for groups, wanted, useful in needs:
            if (most := frees(groups, self.unprotected, self.listed)) < wanted:
                wanted = most * 3 // 4 if counted and most >= useful else 0
            if wanted:
                return cheapest(groups, self.unprotected, self.listed, wanted)
        return ()

    def withheld(self, unused: int, pending: int, *, is_overwritten: bool) -> int:
        """Returns how many of its `unused` blocks the file system must not hand out.

        It is at least what the snapshots keep, because the file system may have handed out blocks that are neither
        written nor `pending` in the cache. XFS does so for every growing file. Until the first count after a
        failover, the unprotected snapshots are assumed to free all that is held, so that no write fails in vain.

        While some clients use up the reserve with overwrites, the others get most of it for their new data."""
        if not self.protects:
            return 0
        removable = self.held if self.unprotected and self.sharing is None else self.removable
        kept = self.held + self.ballast - slack_blocks(self.layout.blocks, self.layout.block_bytes)
        reserve = reserve_blocks(self.layout)
        if is_overwritten or self.must_stop_writers(stopping=False):
            reserve = self._last_reserve + self.reserve // 32 - self.root_blocks
        return max(0, max(unused + pending - self.free, kept) - removable + reserve)

    def needs_guard(self, *, is_exposed: bool) -> bool:
        """Returns whether snapshots could be lost if nothing carried out these rules for an unlimited time.
        `is_exposed` means that clients can enter a snapshot without hactld, and that nothing protects it for long.

        A pool that runs out of data blocks only makes writes wait. But a copy out of a snapshot would go unnoticed, and
        that snapshot would then be removed to make room. Without new snapshots, the metadata can grow by the tree of
        the file system, and once more while a reader keeps the old one."""
        layout = self.layout
        growth = 100 * 2 * layout.volume_blocks * _MAPPING_BYTES_MAX // (length(layout.metadata) * layout.block_bytes)
        copy_fits = self.state.free_blocks - 2 * reserve_blocks(layout) >= self.state.used_blocks
        return (is_exposed and not copy_fits) or (bool(self.listed) and self.state.metadata_percent + growth >= 100)

    @property
    def wanted_filler(self) -> int:
        """How large the ballast and each cushion should be. They do not shrink."""
        if not self.protects or self.is_urgent:
            return 0
        return min(self._filler_blocks(reserve_blocks(self.layout)), (self.free + self.ballast) // 4)
