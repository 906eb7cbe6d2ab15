"""Tells hactl's comparison of a mirror's legs from the checks that other programs start, such as Debian's checkarray.

md keeps only the figures of its last action, and not its origin. A file therefore says that hactl's comparison runs,
and later has its result. It outlasts a restart of hactld.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from fs.kernel._atomic_file import write_atomic
from fs.mount.mirror.model import Comparison, comparison

_RUNNING, _EQUALIZING, _EQUALIZED = "running", "equalizing", "equalized"


@dataclass(slots=True)
class OwnComparison:
    """`read` and `write` access the attributes of the array. Any thread may call `state`."""

    note: Path
    first_sector: int
    read: Callable[[str], str]
    write: Callable[[str, object], None]
    _noting: threading.Lock = field(default_factory=threading.Lock)

    def start(self, equalize_from: int) -> None:
        with self._noting:
            self.write("sync_min", max(self.first_sector, equalize_from >> 9))
            write_atomic(self.note, _EQUALIZING if equalize_from else _RUNNING, stable=False)
            self.write("sync_action", "repair" if equalize_from else "check")

    def state(self) -> Comparison:
        with self._noting:
            noted = self.note.read_text() if self.note.exists() else ""
            if noted.isdecimal():
                return self._result(int(noted))
            if noted in (_EQUALIZING, _EQUALIZED):
                return self._equalizing(finished=noted == _EQUALIZED)
            own_range = self.read("sync_min") == str(self.first_sector)
            found = comparison(self.read)
            if found.running and own_range and not noted:  # An earlier release has started it.
                write_atomic(self.note, noted := _RUNNING, stable=False)
            if not noted:
                return Comparison()
            # md resets `sync_min` when it reaches the end, a moment before it becomes idle.
            if found.running and (own_range or "/" not in self.read("sync_completed")):
                return found
            if found.differing_bytes is None:
                self.note.unlink()
                return Comparison()
            write_atomic(self.note, str(found.differing_bytes), stable=False)
            return self._result(found.differing_bytes)

    def _result(self, differing_bytes: int) -> Comparison:
        return Comparison(percent=100, differing_bytes=differing_bytes, ended_unix_s=int(self.note.stat().st_mtime))

    def _equalizing(self, *, finished: bool) -> Comparison:
        found = self._result(0) if finished else comparison(self.read, "repair")
        if found.differing_bytes is not None and not finished:
            write_atomic(self.note, _EQUALIZED, stable=False)
        elif found == Comparison():
            self.note.unlink()
        return replace(found, equalizing=True)

    def cancel_foreign(self) -> str | None:
        """A foreign check would keep the mirror from growing, and a repair would overwrite an arbitrary leg."""
        if self.state().running or (action := self.read("sync_action")) not in ("check", "repair"):
            return None
        self.write("sync_action", "idle")
        return action

    def forget(self) -> None:
        with self._noting:
            self.note.unlink(missing_ok=True)
