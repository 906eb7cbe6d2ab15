"""Holds back the writes that md itself refuses, for as long as a copy runs.

Since commit fd4d44c14ff6 (Linux 7.0), md fails all writes once a copy has met an unreadable block of its only source.
Reading ahead cannot exclude that, because a sector may fail at any moment. The shield is a guard above md, so clients
wait instead of getting errors, and the owner starts the volume again. It costs time, so it exists only during a copy.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import dataclass

from fs.mount.mirror._array import TOP, MdArray
from fs.mount.mirror._bitmaps import flush
from fs.mount.mirror._layers import is_intact, remove_mapped
from fs.shared import _dm


@dataclass(slots=True)
class Shield:
    _array: MdArray
    _cutting: threading.Thread | None = None

    def insert(self) -> None:
        """An existing shield keeps its table, because a new one would make it forget a failure."""
        array, found = self._array, _dm.status(self._name)
        if found is None or not found[2]:
            sectors = array.bitmap.size >> 9
            with array.changing:
                _dm.create(self._name, (sectors, array.layers.guard_table(array.device, 0, sectors)))
        self._route_writes((_dm.status(self._name) or ("", 0, ""))[0])

    def withdraw(self) -> None:
        """If md refuses writes, the flush makes the shield fail, and waits until it is cut."""
        if found := _dm.status(self._name):
            if found[2]:
                flush(found[0])
            self._route_writes("")
            with self._array.changing:
                self.remove()

    def has_failed(self) -> bool:
        """A shield that is suspended is either being created, or its cut was interrupted."""
        with self._array.unless_changing() as is_still:
            _, sectors, state = found = _dm.status(self._name) or ("", 0, "")
        return not is_intact(found) and bool(state or (is_still and sectors))

    def cut(self) -> None:
        """Fails all writes, also those that it holds. That waits for md, which may wait for the calling thread."""

        def fail(sectors: int) -> None:
            with suppress(OSError):  # It has been removed.
                _dm.suspend(self._name)
                _dm.load(self._name, (sectors or 1, "error"))

        found = _dm.status(self._name)
        if found and found[2] != "error" and not (self._cutting and self._cutting.is_alive()):
            self._cutting = threading.Thread(target=fail, args=[found[1]], daemon=True)
            self._cutting.start()

    def remove(self) -> None:
        remove_mapped(self._name)

    def _route_writes(self, shield: str) -> None:
        for part in TOP:
            self._array.route(part, writes=shield, flushes=shield)

    @property
    def _name(self) -> str:
        return f"{self._array.name}-data-shield"
