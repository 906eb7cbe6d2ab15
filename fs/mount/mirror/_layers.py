"""The device-mapper devices between md and the disks: a leg and a guard for each disk, and their common void."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import threading
from collections.abc import Callable, Collection
from functools import cache, partial
from pathlib import Path

from fs.kernel._device import retry_busy
from fs.mount.mirror._bitmaps import read_direct
from fs.mount.mirror.model import BLOCK_BYTES, LegIo
from fs.shared import _dm
from fs.shared._libc import read_text, try_read_text

_LoadTable = Callable[[str, tuple[int, str]], str]


class LegLayers:
    """`name` is the prefix of all devices. `start` returns the sector of a disk at which its leg begins."""

    def __init__(self, name: str, start: Callable[[], int]) -> None:
        self._name, self._start = name, start
        self._cutting = threading.Lock()
        """Keeps `reload` from replacing a guard that is being cut."""
        self._hiding: dict[str, list[tuple[int, str]]] = {}
        """The tables of the legs that have a hidden range."""

    def leg(self, wwid: str) -> str:
        """Returns the device, or "" if there is none."""
        found = _dm.status(self._named("leg", wwid))
        return found[0] if found else ""

    def guard(self, wwid: str) -> tuple[str, int, str] | None:
        return _dm.status(self._named("guard", wwid))

    def io(self, wwid: str) -> LegIo | None:
        """The leg's own counters also include the requests that wait in a blocked queue of its disk."""
        directory = f"/sys/block/{os.path.basename(self.leg(wwid))}"
        try:
            counters = [int(word) for word in read_text(f"{directory}/stat").split()]
            reads, writes = map(int, read_text(f"{directory}/inflight").split()) if counters[8] else (0, 0)
            disks = [name for name in os.listdir(f"{directory}/slaves") if name.startswith("sd")]
        except OSError:  # It has been removed.
            return None
        errors = sum(int(try_read_text(f"/sys/block/{disk}/device/ioerr_cnt") or "0", 16) for disk in disks)
        requests, sectors = counters[0] + counters[4], counters[2] + counters[6]
        return LegIo((reads, writes), (counters[3], counters[7]), requests, sectors << 9, errors)

    def count_io(self, wwid: str) -> None:
        """A tuning tool may switch the counters off, and the leg would then have no deadline."""
        setting = f"/sys/block/{os.path.basename(self.leg(wwid))}/queue/iostats"
        if try_read_text(setting) == "0\n":
            Path(setting).write_text("1")

    def probe(self, wwid: str) -> None:
        """Starts a read of the leg, which shows in its counters."""

        def read(leg: str) -> None:
            with contextlib.suppress(OSError):
                read_direct(leg, 0, BLOCK_BYTES)

        threading.Thread(target=read, args=[self.leg(wwid)], daemon=True).start()

    def mask(self, wwid: str, disk: str, sector: int, sectors: int) -> None:
        """These sectors of the disk read as zeros until `unmask`. No client may use the mirror meanwhile."""
        _dm.load(self._named("leg", wwid), *self._around(wwid, disk, sector - self._start(), sectors, "zero"))

    def hide(self, wwid: str, disk: str, sector: int, sectors: int) -> None:
        """Reads of these sectors of the leg fail, in place of those that were hidden before. Writes still arrive."""
        name, error = self._named("leg", wwid), (_dm.status(f"{self._name}-error") or ("",))[0]
        unreadable = f"delay {error} 0 0 {(self.guard(wwid) or ('',))[0]} {sector} 0"
        self._hiding[name] = self._around(wwid, disk, sector, sectors, unreadable)
        _dm.load(name, *self._hiding[name])

    def reveal(self, wwid: str, *, until_unmask: bool = False) -> None:
        """Makes the hidden range readable. With `until_unmask`, no client may use the mirror meanwhile."""
        if (name := self._named("leg", wwid)) in self._hiding:
            _, table = self._hiding[name][0]
            _dm.load(name, (self._void()[1], table))
            if not until_unmask:
                del self._hiding[name]

    def unmask(self) -> None:
        """Also hides a range again after `reveal` or `reload`. What an earlier process has hidden stays so, because a
        new table would wait for the writes that a guard holds."""
        for name in _dm.names(f"{self._name}-leg"):
            count, table = _dm.first_target(name)
            if count > 1 and _dm.has_target(name, "zero"):
                _dm.load(name, (self._void()[1], table))
            elif count == 1 and name in self._hiding:
                _dm.load(name, *self._hiding[name])

    def _around(self, wwid: str, disk: str, first: int, sectors: int, table: str) -> list[tuple[int, str]]:
        """Returns the targets of a leg that has another table for some of its sectors."""
        (guard, total, _), end = self.guard(wwid) or ("", 0, ""), first + sectors
        before, behind = (f"delay {disk} {self._start() + at} 0 {guard} {at} 0" for at in (0, end))
        return [target for target in ((first, before), (sectors, table), (total - end, behind)) if target[0]]

    def make_void(self, sectors: int) -> None:
        error, zero = (_dm.create(f"{self._name}-{kind}", (sectors, kind)) for kind in ("error", "zero"))
        _dm.create(f"{self._name}-void", (sectors, f"delay {error} 0 0 {zero} 0 0"))

    def make(self, wwid: str, disk: str) -> str:
        self._hiding.pop(self._named("leg", wwid), None)
        return self._cover_guard(wwid, disk, self._make_guard(wwid, disk, _dm.create), _dm.create)

    def reload(self, wwid: str, disk: str) -> str:
        """A new table would make a guard forget that its leg has failed or was cut."""
        with self._cutting:
            if not is_intact(self.guard(wwid)):
                raise OSError(errno.EIO, "the leg has failed", disk)
            reloaded = self._make_guard(wwid, disk, _dm.load)
        return self._cover_guard(wwid, disk, reloaded, _dm.load)  # This waits for a write that the guard holds.

    def cut(self, wwids: Collection[str]) -> None:
        with self._cutting if wwids else contextlib.nullcontext():
            guards = {self._named("guard", wwid): found[1] for wwid in wwids if (found := self.guard(wwid))}
            for name in guards:
                _dm.suspend(name)
            for name, sectors in guards.items():
                _dm.load(name, (sectors or 1, "error"))

    def remove(self, wwid: str) -> None:
        for kind in ("leg", "guard"):
            remove_mapped(self._named(kind, wwid))

    def remove_all(self) -> None:
        for part in ("leg", "guard", "void", "zero", "error"):
            remove_mapped(f"{self._name}-{part}")

    def guard_table(self, device: str, start: int, sectors: int) -> str:
        return f"mirror core 2 {region_sectors(sectors)} nosync 2 {device} {start} {self._void()[0]} 0 1 handle_errors"

    def _make_guard(self, wwid: str, disk: str, load: _LoadTable) -> str:
        _, sectors = self._void()
        return load(self._named("guard", wwid), (sectors, self.guard_table(disk, self._start(), sectors)))

    def _cover_guard(self, wwid: str, disk: str, guard: str, load: _LoadTable) -> str:
        return load(self._named("leg", wwid), (self._void()[1], f"delay {disk} {self._start()} 0 {guard} 0 0"))

    def _void(self) -> tuple[str, int]:
        return (_dm.status(f"{self._name}-void") or ("", 0, ""))[:2]

    def _named(self, kind: str, wwid: str) -> str:
        """A WWID may be too long for a name, or have spaces."""
        return f"{self._name}-{kind}-{_digest(wwid)}"


@cache
def _digest(wwid: str) -> str:
    return hashlib.sha256(wwid.encode()).hexdigest()[:12]


def is_intact(status: tuple[str, int, str] | None) -> bool:
    """Returns whether a dm-mirror with this `_dm.status` is active, and has had no failed write."""
    return status is not None and " AA " in status[2]


def region_sectors(sectors: int) -> int:
    """Returns a region size for dm-mirror, which never copies anything here."""
    return 1 << min(sectors.bit_length() - 1, 21)


def remove_mapped(prefix: str) -> None:
    for name in _dm.names(prefix):
        retry_busy(partial(_dm.remove, name))
