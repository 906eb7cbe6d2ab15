"""Gets a copy or a comparison past the blocks that no complete leg can read.

md repairs a block from the other leg by itself. If there is none, it aborts, and Linux 7 also fails all later writes.
A search therefore reads ahead of the copy, and md may advance only as far as the search has found readable blocks. A
lost block in free space is replaced by zeros. Any other stops the copy until an administrator gives it up.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field

from fs.mount._file_system import BadBlocks
from fs.mount.mirror.model import Searched

LOST_MAX = 64
"""The search pauses while it has found so many blocks."""
RECHECK_S = 30.0
"""A lost block becomes readable when a client overwrites it."""


@dataclass(slots=True)
class Rescue:
    """Offsets are bytes of the mirrored area. One thread calls the methods, and any may read `lost`."""

    blocks: BadBlocks
    lost: Mapping[int, str] = field(default_factory=dict)
    """The blocks that await a decision or the copy, each with what it belongs to."""
    _found: set[int] = field(default_factory=set)
    _given_up: set[int] = field(default_factory=set)
    _unwritable: set[int] = field(default_factory=set)
    _legs: tuple[frozenset[str], bool] | None = None
    _next: int | None = None
    """Where the search continues, if one is running."""
    _limited: bool = False
    """md's copy has a limit that has yet to be lifted."""
    _previous: int = 0
    _recheck_s: float = 0.0
    _search: Future[Searched] | None = None
    _rewritten: Future[set[int]] | None = None
    _names: Future[dict[int, str]] | None = None

    @property
    def busy(self) -> bool:
        return self._next is not None or bool(self._found)

    def restart(self) -> None:
        """The next step starts afresh."""
        self._legs, self.lost = None, {}

    def search_from(self, offset: int) -> None:
        self._next = offset

    def give_up(self, offsets: Collection[int]) -> None:
        self._given_up |= self._found.intersection(offsets)

    def step(self, sources: Mapping[str, str], *, copying: bool, batch_bytes: int, now_s: float) -> None:
        """`sources` has the disk of each complete leg."""
        if self._legs != (frozenset(sources), copying):
            self._begin(copying)
            self._legs = frozenset(sources), copying
        if not (self.busy or self._limited):
            return
        self._collect()
        self._resolve(sources, copying)
        if copying:
            self.blocks.limit_copy(min(self._found, default=self._next))
            self._limited = self.busy
        wanted = self._found or not copying or self.blocks.copied_to() >= self._previous
        if wanted and self._next is not None and self._search is None and len(self._found) < LOST_MAX:
            self._search = self.blocks.search(sources, self._next, batch_bytes, LOST_MAX, only_marked=copying)
        if self.lost and self._rewritten is None and now_s >= self._recheck_s:
            self._rewritten, self._recheck_s = self.blocks.readable(sources, set(self.lost)), now_s + RECHECK_S

    def _begin(self, copying: bool) -> None:
        self._found, self._given_up, self._unwritable, self.lost = set(), set(), set(), {}
        self._search = self._rewritten = self._names = None
        self._next, self._previous = self.blocks.copy_limit() if copying else None, 0
        self._limited = self.busy
        if not copying:
            self.blocks.limit_copy(None)

    def _collect(self) -> None:
        """Work that has failed raises its error here, and is started again."""
        if (search := self._search) and search.done():
            self._search = None
            self._found |= search.result().unreadable
            self._previous, self._next = self._next or 0, search.result().next
        if (rewritten := self._rewritten) and rewritten.done():
            self._rewritten = None
            self._found -= rewritten.result()
        if (names := self._names) and names.done():
            self._names = None
            self.lost = {**self.lost, **names.result()}

    def _resolve(self, sources: Mapping[str, str], copying: bool) -> None:
        """Clients wait while a block is replaced, so each step replaces at most one."""
        unused = self.blocks.unused(self._found) if self._found else set()
        if unused is None:  # The file system is not mounted yet.
            return
        expendable, first = (unused | self._given_up) & self._found, min(self._found, default=0)
        if untried := sorted(expendable - self._unwritable):
            if self.blocks.zero(sources, untried[0]):
                self._found.remove(untried[0])
            else:
                self._unwritable.add(untried[0])
        elif copying and first in expendable and self.blocks.copied_to() >= first:
            self.blocks.copy_as_zeros(sources, first)
            self._found.remove(first)
        self.lost = {offset: self.lost[offset] for offset in sorted(self._found) if offset in self.lost}
        waiting = self._found - unused if copying else self._found - (unused - self._unwritable)
        if (unnamed := waiting - self.lost.keys()) and self._names is None:
            self._names = self.blocks.describe(unnamed)
