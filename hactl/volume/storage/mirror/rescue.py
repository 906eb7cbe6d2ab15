"""Gets a copy or a comparison past the blocks that no complete leg can read.

Such a block in free space is replaced by zeros. Any other waits until a client overwrites it, or until an
administrator gives it up.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field

from fs.mount._file_system import BadBlocks

LOST_MAX = 64
"""A search pauses while it has found so many blocks."""
RECHECK_S = 30.0
"""A lost block becomes readable when a client overwrites it."""


@dataclass(slots=True)
class Rescue:
    """Offsets are bytes of the mirrored area, and `sources` has the disk of each complete leg. One thread calls the
    methods, and any may read `lost`."""

    blocks: BadBlocks
    found: set[int] = field(default_factory=set)
    lost: Mapping[int, str] = field(default_factory=dict)
    """The blocks that await a decision or the copy, each with what it belongs to."""
    _given_up: set[int] = field(default_factory=set)
    _unwritable: set[int] = field(default_factory=set)
    _legs: tuple[frozenset[str], bool] | None = None
    _recheck_s: float = 0.0
    _rewritten: Future[set[int]] | None = None
    _names: Future[dict[int, str]] | None = None

    def add(self, offsets: Collection[int]) -> None:
        self.found.update(offsets)

    def give_up(self, offsets: Collection[int]) -> None:
        self._given_up |= self.found.intersection(offsets)

    def step(self, sources: Mapping[str, str], *, copying: bool, now_s: float) -> None:
        """What was found is forgotten when the legs change, because another leg may have those blocks."""
        if self._legs != (frozenset(sources), copying):
            self._legs, self._rewritten, self._names = (frozenset(sources), copying), None, None
            self._forget(set(self.found))
        if not self.found:
            return
        self._collect()
        self._resolve(sources, copying)
        if self.lost and self._rewritten is None and now_s >= self._recheck_s:
            self._rewritten, self._recheck_s = self.blocks.readable(sources, set(self.lost)), now_s + RECHECK_S

    def copy_as_zeros(self, sources: Mapping[str, str], offset: int) -> bool:
        """The copy waits at this offset. Returns whether it has passed a block there that its disk cannot replace."""
        if offset not in self._unwritable:
            return False
        if offset not in self._given_up and not self.blocks.unused([offset]):  # A file has got it meanwhile.
            return False
        has_passed = self.blocks.copy_as_zeros(sources, offset)
        self._forget({offset})
        return has_passed

    def _forget(self, offsets: set[int]) -> None:
        for known in (self.found, self._given_up, self._unwritable):
            known -= offsets
        self.lost = {offset: owner for offset, owner in self.lost.items() if offset in self.found}

    def _collect(self) -> None:
        """Work that has failed raises its error here, and is started again."""
        if (rewritten := self._rewritten) and rewritten.done():
            self._rewritten = None
            self._forget(rewritten.result())
        if (names := self._names) and names.done():
            self._names = None
            named = {**self.lost, **names.result()}
            self.lost = {offset: named[offset] for offset in sorted(self.found & named.keys())}

    def _resolve(self, sources: Mapping[str, str], copying: bool) -> None:
        """Clients wait while a block is replaced, so each step replaces at most one."""
        unused = self.blocks.unused(self.found)
        if unused is None:  # The file system is not mounted yet.
            return
        if untried := sorted((unused | self._given_up) - self._unwritable):
            if self.blocks.zero(sources, untried[0]):
                self._forget({untried[0]})
            else:
                self._unwritable.add(untried[0])
        waiting = self.found - unused if copying else self.found - (unused - self._unwritable)
        if (unnamed := waiting - self.lost.keys()) and self._names is None:
            self._names = self.blocks.describe(unnamed)
