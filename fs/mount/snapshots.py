"""Snapshots of a volume on LVM: which there are, how much space one gets, and which make room for it. Pure.

They are LVM's classic ones. Each has space of its own, into which device-mapper copies what the volume is about to
overwrite. One that runs full is lost, but the volume still works. `thin/` has the snapshots for every kind of storage.

A snapshot is called after the second in which it was made, in UTC. What has such a name and is no snapshot was left by
a node that failed while it made or removed one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache

from fs.stack import kept_percent

_NAME = re.compile(r"\d{8}T\d{6}Z")
_TIME = "%Y%m%dT%H%M%SZ"
_COPIES = "-cow"
"""Ends device-mapper's name of a snapshot's own space."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """`used_percent` of its space; None: it ran full, and is lost."""

    name: str
    size_bytes: int
    used_percent: float | None
    scheduled: bool = False
    discarded: bool = False
    """It has the contents that a restore replaced."""
    holds: tuple[str, ...] = ()
    protected: tuple[str, ...] = ()
    """The reasons why it is not removed for lack of space."""
    frees_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolUsage:
    """`used_bytes` is the space of the snapshot layer that only snapshots occupy."""

    count: int
    used_bytes: int
    free_bytes: int
    evicted_unix_s: int | None
    protected: int = 0
    metadata_percent: int | None = None
    refuses_writes: bool = False
    read_only_clients: tuple[str, ...] = ()
    is_exhausted: bool = False
    """Writes fail, because protected snapshots use the remaining space."""
    problem: str = ""
    """Says why writes fail now."""
    warning: str = ""
    """Says that the space will soon run out."""
    history_warning: str = ""
    """Says that the snapshots do not reach as far back as their schedule."""
    step: str = ""
    """Says how to make room, if snapshots matter for that."""
    history_days: int | None = None
    full_in_days: int | None = None
    files_bytes: int | None = None
    """What the files use while space is withheld for snapshots. XFS counts that space as used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """A volume group: the snapshots from the oldest to the newest, and the space for them."""

    size_bytes: int
    free_bytes: int
    extent_bytes: int
    kept_percent: int
    snapshots: tuple[Snapshot, ...]

    @property
    def extents_to_take(self) -> int:
        """How much of the free space the volume can take, so that some is kept for snapshots."""
        kept_bytes = self.size_bytes * self.kept_percent // 100
        return max(0, self.free_bytes - kept_bytes) // self.extent_bytes

    @property
    def spare_bytes(self) -> int:
        return self.free_bytes + sum(each.size_bytes for each in self.snapshots)

    def make_room(self, keep: int) -> tuple[tuple[str, ...], int]:
        """Before another snapshot is made, of which `keep` are to be left: which ones go, and how many extents it gets:
        an equal share. 0: there is no such space."""
        good = [each for each in self.snapshots if each.used_percent is not None]
        stay = good[max(0, len(good) - keep + 1) :]
        go = [each for each in self.snapshots if each not in stay]
        share = self.spare_bytes // keep // self.extent_bytes
        free = (self.free_bytes + sum(each.size_bytes for each in go)) // self.extent_bytes
        return tuple(each.name for each in go), share if share <= free else 0


def parse(listed: str) -> Group:
    """From the output of `Stack.list_volumes`."""
    snapshots = []
    for line in filter(None, map(str.strip, listed.splitlines())):
        name, size, used, *group = line.split("/", 6)
        if _NAME.fullmatch(name) and used:
            full = float(used) >= 100
            snapshots.append(Snapshot(name=name, size_bytes=int(size), used_percent=None if full else float(used)))
    vg_size, vg_free, extent, tags = group
    return Group(
        size_bytes=int(vg_size),
        free_bytes=int(vg_free),
        extent_bytes=int(extent),
        kept_percent=kept_percent(tags),
        snapshots=tuple(sorted(snapshots, key=lambda each: each.name)),
    )


def inactive(listed: str) -> list[Snapshot]:
    """From the output of `Stack.list_volumes` for a volume group that is not active. LVM does not know their usage."""
    rows = sorted(line.strip().split("/") for line in listed.splitlines() if line.strip())
    return [Snapshot(name=row[0], size_bytes=int(row[1]), used_percent=None) for row in rows if _NAME.fullmatch(row[0])]


def sort_out(mapped: Iterable[str]) -> tuple[list[str], list[str]]:
    """Of all that device-mapper has of a volume: its snapshots, and those that are half made."""
    there = frozenset(mapped)
    named = sorted(name for name in there if _NAME.fullmatch(name))
    return [name for name in named if name + _COPIES in there], [name for name in named if name + _COPIES not in there]


def is_lost(status: tuple[str, int, str] | None) -> bool:
    """Takes the result of `_dm.status`, which has `USED/SIZE` for a snapshot that still works."""
    return status is not None and re.match(r"snapshot (?!\d+/)", status[2]) is not None


def is_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def name_at(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime(_TIME)


@lru_cache(4096)
def made_unix_s(name: str) -> int:
    return int(datetime.strptime(name, _TIME).replace(tzinfo=UTC).timestamp())
