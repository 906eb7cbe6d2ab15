"""What the snapshot layer records about itself, and the state of its pool. Pure.

The catalog lies on the same device as the pool, so the two agree on a stale leg and on a restored LUN too.

Rules
  T1  A thin device is stored as `unlisted` BEFORE it is created or deleted. Every owner deletes the unlisted ones. A
      crash therefore leaks no space, and each listed snapshot exists.
  T2  No snapshot's device number is used twice.
  T3  An order in the label is carried out once: the write that completes it also stores its number.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple

from fs.mount.snapshots import name_at
from fs.mount.thin.layout import BLOCK_BYTES_MIN, PoolLayout

CATALOG_BYTES = BLOCK_BYTES_MIN
RESTORE, REMOVE = "restore", "remove"
_MARKER = re.compile(rb"HACTL-THIN 1 ([0-9]{1,19})\n")
BALLAST = (1 << 24) - 1
FILLERS = (BALLAST, BALLAST - 1, BALLAST - 2)
"""The ballast and the two cushions of `space/rules.py`. These thin devices are always `unlisted`, so 0.5.0, which
does not know the cushions, deletes them."""


def marker(layout: PoolLayout) -> bytes:
    """It has one sector, which a disk writes completely or not at all."""
    return (b"HACTL-THIN 1 %d\n" % (layout.catalog * layout.block_bytes)).ljust(512, b"\0")


def catalog_offset(head: bytes) -> int | None:
    """Returns None if a device that begins with these bytes has no snapshot layer."""
    return int(found[1]) if (found := _MARKER.match(head)) else None


class ThinSnapshot(NamedTuple):
    name: str
    device: int
    scheduled: bool = False


class SnapshotOrder(NamedTuple):
    """A command leaves it in the label of a stopped volume, and the next primary carries it out on all legs."""

    number: int
    verb: str
    name: str

    @property
    def stored(self) -> str:
        return f"{self.number} {self.verb} {self.name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    layout: PoolLayout
    fstype: str
    live: int = 0
    """The thin device that clients write to."""
    last_device: int = 0
    snapshots: tuple[ThinSnapshot, ...] = ()
    """The oldest comes first."""
    unlisted: tuple[int, ...] = ()
    last_order: int = 0
    scheduled_unix_s: int = 0
    evicted_unix_s: int = 0

    def encode(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @property
    def devices(self) -> dict[str, int]:
        return {snapshot.name: snapshot.device for snapshot in self.snapshots}

    def new_name(self, unix_s: float) -> str:
        names = (name_at(unix_s + later) for later in range(len(self.snapshots) + 1))
        return min(name for name in names if name not in self.devices)

    def with_new_device(self) -> Catalog:
        return replace(self, last_device=self.last_device + 1, unlisted=(*self.unlisted, self.last_device + 1))

    def forgetting(self, device: int) -> Catalog:
        return replace(self, unlisted=tuple(other for other in self.unlisted if other != device))

    def listing(self, snapshot: ThinSnapshot, unix_s: float) -> Catalog:
        scheduled_unix_s = int(unix_s) if snapshot.scheduled else self.scheduled_unix_s
        listed = replace(self, snapshots=(*self.snapshots, snapshot), scheduled_unix_s=scheduled_unix_s)
        return listed.forgetting(snapshot.device)

    def without(self, names: Collection[str]) -> Catalog:
        gone = (device for name, device in self.devices.items() if name in names)
        left = tuple(snapshot for snapshot in self.snapshots if snapshot.name not in names)
        return replace(self, snapshots=left, unlisted=(*self.unlisted, *gone))

    def pending(self, stored: Iterable[str]) -> list[SnapshotOrder]:
        found = (re.fullmatch(rf"([0-9]{{1,9}}) ({RESTORE}|{REMOVE}) (\w+)", text) for text in stored)
        orders = (SnapshotOrder(int(words[1]), words[2], words[3]) for words in found if words)
        return [order for order in orders if order.number > self.last_order]

    def names_after(self, stored: Iterable[str]) -> list[str]:
        """Returns the snapshots that no pending order removes."""
        return list(self.without([order.name for order in self.pending(stored) if order.verb == REMOVE]).devices)

    def with_order(self, stored: Iterable[str], verb: str, name: str) -> tuple[str, ...]:
        """Returns the label's next orders. A restore replaces a pending one."""
        kept = [order for order in self.pending(stored) if not order.verb == verb == RESTORE]
        number = max((order.number for order in kept), default=self.last_order) + 1
        return tuple(order.stored for order in (*kept, SnapshotOrder(number, verb, name)))

    def after(self, order: SnapshotOrder, unix_s: float) -> Catalog:
        """A restore makes the last device the live one. The previous contents remain as a snapshot. The next
        scheduled one is due at once, because a change is measured against the newest snapshot."""
        done = replace(self, last_order=order.number)
        if order.verb == REMOVE:
            return done.without([order.name])
        previous = ThinSnapshot(self.new_name(unix_s), self.live)
        restored = replace(done.forgetting(self.last_device), live=self.last_device, scheduled_unix_s=0)
        return restored.listing(previous, unix_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolState:
    """From the status line in Linux's Documentation/admin-guide/device-mapper/thin-provisioning.rst."""

    works: bool = False
    is_full: bool = False
    metadata_snapshot: int | None = None
    metadata_percent: int = 0
    used_blocks: int = 0
    free_blocks: int = 0

    @classmethod
    def parse(cls, status: str) -> PoolState:
        if (found := re.match(r"thin-pool \d+ (\d+)/(\d+) (\d+)/(\d+) (\S+) (\S+) ", status)) is None:
            return cls()
        metadata_used, metadata, used, total = map(int, found.groups()[:4])
        return cls(
            works=found[6] != "ro" and "needs_check" not in status,
            is_full=found[6] == "out_of_data_space",
            metadata_snapshot=int(found[5]) if found[5].isdecimal() else None,
            metadata_percent=100 * metadata_used // metadata,
            used_blocks=used,
            free_blocks=total - used,
        )
