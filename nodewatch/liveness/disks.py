"""Do the disks of a served volume still answer while hactld does not look at them?

hactld blocks a floating IP before the I/O behind it fails, so that clients wait instead of getting errors. When its
keepalives stop, node watch takes that job over: it has each disk read twice a second, and lets the gate expire if a
read fails or takes too long. Counters of the block layer would not do, because the timeouts of an idle disk run out
unseen, and its next request then fails at once.

A read keeps its deadline when hactld returns, because hactld begins to count only then.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

LATE_MS = 1000
"""Two keepalives of hactld."""
EVERY_MS = 500
LEAST_MS = 1000
"""Every read gets this much time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeDisks:
    devices: tuple[str, ...]
    mirrored: bool
    """One device that answers is enough."""
    limit_ms: int
    waited_ms: int = 0
    """The part of the limit for which hactld has already waited."""


class DiskWatch:
    def __init__(self) -> None:
        self.volumes: dict[str, VolumeDisks] = {}
        self._due_ms: dict[str, int] = {}
        """By when each device with a running read must answer."""
        self._failed: set[str] = set()
        self._answered: set[str] = set()
        """These two concern the reads since hactld's last keepalive."""
        self._next_ms = 0

    def beat(self, now_ms: int) -> None:
        self._next_ms = now_ms + LATE_MS
        self._failed.clear()
        self._answered.clear()

    def excuse(self, stall_ms: int) -> None:
        """Node watch did not run, so keepalives and results may be waiting for it."""
        self._next_ms += stall_ms
        self._due_ms = {device: due_ms + stall_ms for device, due_ms in self._due_ms.items()}

    def to_read(self, now_ms: int, served: Iterable[str]) -> tuple[str, ...]:
        """Returns the devices that must be read now."""
        if now_ms < self._next_ms:
            return ()
        self._next_ms = now_ms + EVERY_MS
        begun = {
            device: now_ms + max(LEAST_MS, disks.limit_ms - (0 if device in self._answered else disks.waited_ms))
            for disks in filter(None, map(self.volumes.get, served))
            for device in disks.devices
            if device not in self._due_ms
        }
        self._due_ms |= begun
        return tuple(begun)

    def read(self, device: str, *, good: bool) -> None:
        if self._due_ms.pop(device, None) is None:
            return
        if good:
            self._answered.add(device)
            self._failed.discard(device)
        else:
            self._failed.add(device)

    def take_silent(self, now_ms: int) -> tuple[str, ...]:
        """Returns the volumes whose I/O has failed or is about to fail, and forgets the reads that show it."""
        silent = self._failed | {device for device, due_ms in self._due_ms.items() if now_ms >= due_ms}
        found = tuple(
            volume
            for volume, disks in (self.volumes.items() if silent else ())
            if silent.intersection(disks.devices) and (not disks.mirrored or silent.issuperset(disks.devices))
        )
        for volume in found:
            for device in self.volumes[volume].devices:
                self._due_ms.pop(device, None)
                self._failed.discard(device)
        return found
