"""How much clients overwrite and delete, and which of those changes are far above the usual. Pure.

All amounts count the pool blocks that the file system has lost and that a snapshot still has. A *burst* is one of:

  B1  Twenty hours with more than twice the change of a usual day. A whole day could contain a nightly job twice.
  B2  One hour that changes a third of the data, and twice as much as the busiest hour of a usual day. A few files that
      are rewritten every hour could otherwise hide it.
  B3  A day that ends with failing writes, and has a quarter more change than usual. It may not have reached B1.

The *usual* day is the second busiest of the earlier ones, so a weekly job becomes usual and a single accident does not.
A new volume has no such days. Its later days then count too, but they never excuse a change of most of its data.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

HOUR_S, DAY_S = 3600, 86400
WINDOW_S, BURST_S = 20 * HOUR_S, 7 * DAY_S
_ENTRIES_MAX, _DAYS_MAX = 23 * 24, 8
"""The notes have room for so many entries beside the holds."""
_NEW_DAYS, _KNOWN_DAYS, _ONSETS_MAX, _NOISE_BLOCKS = 7, 3, 4, 256


class Amount(NamedTuple):
    unix_s: int
    blocks: int


class Counted(NamedTuple):
    """`lost` is what the file system has lost between this snapshot and the next one."""

    device: int
    made_unix_s: int
    lost: int


@dataclass(frozen=True, kw_only=True)
class ChangeLog:
    entries: tuple[Amount, ...] = ()
    """Each has the change from its time until the next entry. There is about one for each hour."""
    sizes: tuple[Amount, ...] = ()
    """The blocks of the file system, once a day."""
    data_blocks: int = 0
    refusals: tuple[int, ...] = ()
    """When writes failed for lack of space, at most once a day."""
    open_device: int = -1
    open_blocks: int = 0
    """The snapshot that was the newest at the last count, and how much of its change the entries have."""
    last_device: int = -1

    def stored(self) -> dict[str, Any]:
        times = pairwise((0, *(entry.unix_s for entry in self.entries)))
        return {
            "steps_s": [later - earlier for earlier, later in times],
            "blocks": [entry.blocks for entry in self.entries],
            "sizes": self.sizes,
            "refusals": self.refusals,
            "counted": (self.data_blocks, self.open_device, self.open_blocks, self.last_device),
        }

    @classmethod
    def parse(cls, found: Mapping[str, Any]) -> ChangeLog:
        """Raises ValueError, TypeError or LookupError."""
        times = accumulate(abs(int(step_s)) for step_s in found["steps_s"])
        data_blocks, open_device, open_blocks, last_device = map(int, found["counted"])
        return cls(
            entries=tuple(Amount(*entry) for entry in zip(times, map(int, found["blocks"]), strict=True)),
            sizes=tuple(Amount(int(unix_s), int(blocks)) for unix_s, blocks in found["sizes"]),
            data_blocks=data_blocks,
            refusals=tuple(map(int, found["refusals"])),
            open_device=open_device,
            open_blocks=open_blocks,
            last_device=last_device,
        )

    def after_count(self, snapshots: Sequence[Counted], data_blocks: int, unix_s: int) -> ChangeLog:
        """An older snapshot takes over the blocks of a removed one, so only the open one and newer ones add change."""
        if not snapshots:
            return self
        amounts = list(self.entries)
        ends = (*(min(each.made_unix_s, unix_s) for each in snapshots[1:]), unix_s)
        for (device, made_unix_s, lost), end_unix_s in zip(snapshots, ends, strict=True):
            if device > self.last_device:
                amounts.append(Amount(made_unix_s, lost))
            elif device == self.open_device and lost > self.open_blocks:
                amounts.append(Amount(max(made_unix_s, (end_unix_s // HOUR_S - 1) * HOUR_S), lost - self.open_blocks))
        sizes = tuple(size for size in self.sizes if size.unix_s <= unix_s)
        if not sizes or unix_s - sizes[-1].unix_s >= DAY_S:
            sizes = (*sizes, Amount(unix_s, data_blocks))[-_DAYS_MAX:]
        return replace(
            self,
            entries=_merged(amounts, {each.made_unix_s for each in snapshots}, unix_s)[-_ENTRIES_MAX:],
            sizes=sizes,
            data_blocks=data_blocks,
            open_device=snapshots[-1].device,
            open_blocks=snapshots[-1].lost,
            last_device=max(self.last_device, *(each.device for each in snapshots)),
        )

    def after_refusal(self, unix_s: int) -> ChangeLog:
        if self.refusals and abs(unix_s - self.refusals[-1]) < DAY_S:
            return self
        return replace(self, refusals=(*self.refusals, unix_s)[-_ENTRIES_MAX // 24 :])

    @cached_property
    def _columns(self) -> tuple[list[int], list[int]]:
        return [entry.unix_s for entry in self.entries], [entry.blocks for entry in self.entries]

    def _places(self, start_unix_s: int, length_s: int) -> range:
        times = self._columns[0]
        return range(bisect_left(times, start_unix_s), bisect_left(times, start_unix_s + length_s))

    def _within(self, start_unix_s: int, length_s: int) -> list[int]:
        places = self._places(start_unix_s, length_s)
        return self._columns[1][places.start : places.stop]

    def days_before(self, unix_s: int) -> Iterator[list[int]]:
        """Yields the amounts of each day, the latest first. It leaves out the days on which the volume was not served,
        or changed little because writes failed."""
        times = self._columns[0]
        while place := bisect_left(times, unix_s):
            unix_s -= ((unix_s - times[place - 1] - 1) // DAY_S + 1) * DAY_S
            day = self._within(unix_s, DAY_S)
            if self._is_busy(day) or all(abs(refusal - unix_s) > DAY_S for refusal in self.refusals):
                yield day

    def _is_busy(self, day: list[int]) -> bool:
        return sum(day) > self.data_blocks // 100

    def _usual(self, start_unix_s: int, length_s: int, measure: Callable[[list[int]], int]) -> int:
        days = list(self.days_before(start_unix_s))
        if len(days) <= _NEW_DAYS:  # The volume may not have been in use from the beginning.
            days = list(filter(self._is_busy, days))
        earlier = sorted(map(measure, days))
        if len(earlier) >= _KNOWN_DAYS:
            return earlier[-2]
        first_unix_s, end_unix_s = self.entries[0].unix_s, start_unix_s + length_s
        later = [self._within(end_unix_s + number * DAY_S, DAY_S) for number in range(_DAYS_MAX)]
        if 0 < (before_s := start_unix_s - first_unix_s) < DAY_S:  # The first hours and the next ones make up a day.
            later.append(self._within(first_unix_s, before_s) + self._within(end_unix_s, DAY_S - before_s))
        return max([*earlier, min(max(map(measure, filter(None, later)), default=0), self.data_blocks * 3 // 8)])

    def _bursts(self) -> Iterator[range]:
        least = max(self.data_blocks // 1000, _NOISE_BLOCKS)
        for start_s, blocks in self.entries[bisect_left(self._columns[0], self.entries[-1].unix_s - BURST_S - DAY_S) :]:
            if least < (total := sum(self._within(start_s, WINDOW_S))) > 2 * self._usual(start_s, WINDOW_S, sum):
                yield self._places(start_s, WINDOW_S)
            if total > least and 3 * blocks > self.data_blocks and blocks > 2 * self._usual(start_s, HOUR_S, max):
                yield self._places(start_s, HOUR_S)
        for start_s in (unix_s - DAY_S for unix_s in self.refusals):
            total = sum(self._within(start_s, DAY_S + 1))
            if total > least and 4 * total > 5 * self._usual(start_s, DAY_S + 1, sum):
                yield self._places(start_s, DAY_S + 1)

    @cached_property
    def burst_onsets(self) -> tuple[int, ...]:
        """The times at which bursts may have begun."""
        episodes: list[range] = []
        for burst in sorted(self._bursts() if self.entries else (), key=lambda places: places.start):
            if episodes and burst.start < episodes[-1].stop:
                burst = range(episodes[-1].start, max(burst.stop, episodes.pop().stop))
            episodes.append(burst)
        return tuple(unix_s for episode in episodes for unix_s in self._onsets(episode))

    def recent_onsets(self, unix_s: int) -> set[int]:
        """Returns the times at which a change began that may yet turn out to be a burst."""
        return self._onsets(self._places(unix_s - WINDOW_S, DAY_S))

    def _onsets(self, places: range) -> set[int]:
        """Returns when the change first became considerable, when it first exceeded that of the same hour a day
        earlier, and when it rose most."""
        times, blocks = self._columns
        if not (total := sum(blocks[places.start : places.stop])):
            return set()
        rises = {}
        for place in places:
            before = blocks[place - 1] if place and times[place] - times[place - 1] < 2 * HOUR_S else 0
            if 2 * blocks[place] > 3 * before:
                rises[place] = blocks[place] - before
        steepest = sorted(rises, key=rises.__getitem__)[-_ONSETS_MAX:]
        large = [place for place in places if 2 * len(places) * blocks[place] >= total]
        new = [at for at in large if blocks[at] > 2 * sum(self._within(times[at] - DAY_S - HOUR_S // 2, HOUR_S))]
        return {times[at] for at in (large[0], *new[:1], *(at for at in steepest if 32 * rises[at] >= total))}


def _merged(amounts: Iterable[Amount], snapshot_times: set[int], now_unix_s: int) -> tuple[Amount, ...]:
    """Leaves one entry for each hour, and for each snapshot that still exists."""
    entries: list[Amount] = []
    for unix_s, blocks in sorted(Amount(min(unix_s, now_unix_s), blocks) for unix_s, blocks in amounts):
        last = entries[-1] if entries else Amount(-HOUR_S, 0)
        if unix_s == last.unix_s or (unix_s // HOUR_S == last.unix_s // HOUR_S and unix_s not in snapshot_times):
            entries[-1] = Amount(last.unix_s, last.blocks + blocks)
        else:
            entries.append(Amount(unix_s, blocks))
    return tuple(entries)
