"""The files of one host, in memory, behind the part of `pathlib.Path` that hactld uses.

A crash of the host loses everything below /run, and perhaps what was not flushed. A flush takes time, in which the
process may be stopped or killed.
"""

from __future__ import annotations

import errno
import io
from collections.abc import Iterator
from enum import Enum
from typing import TYPE_CHECKING

from greenlet import getcurrent

from . import loop

if TYPE_CHECKING:
    from .process import Process
    from .world import Action, World

MEMORY = "/run/"


class Refusal(Enum):
    FULL = "No space left on device"
    """Only files with reserved space can be written."""
    READ_ONLY = "Read-only file system"
    HUNG = "no write comes back"


class Files:
    def __init__(self, world: World) -> None:
        self.world = world
        self.present: dict[str, str] = {}
        self.durable: dict[str, str] = {}
        self.reserved: set[str] = set()
        """The files that have a spare."""
        self.slow = False
        """Flushes take long."""
        self.refusal: Refusal | None = None
        self._hung: list[Action] = []

    def refuse(self, refusal: Refusal) -> None:
        self.refusal = refusal

    def accept(self) -> None:
        """Writes work again; those that hung continue."""
        self.refusal = None
        hung, self._hung = self._hung, []
        for action in hung:
            action()

    def when_accepted(self, action: Action) -> None:
        """Now, or when writes no longer hang."""
        if self.refusal is Refusal.HUNG:
            self._hung.append(action)
        else:
            action()

    def crash(self) -> None:
        survivors = dict(self.durable)
        for name, text in self.present.items():
            if not name.startswith(MEMORY) and text != self.durable.get(name) and self.world.chance(0.5):
                survivors[name] = text
        self.present, self.durable = survivors, dict(survivors)
        self._hung.clear()

    def lose_all(self) -> None:
        self.present, self.durable, self.reserved = {}, {}, set()

    def flush_ms(self) -> float:
        draw = self.world.random
        return draw.uniform(100, 800) if self.slow or draw.random() < 0.03 else draw.uniform(1, 12)


class SimPath:
    def __init__(self, files: Files, name: str) -> None:
        self.files = files
        self.name = name

    def __truediv__(self, part: str) -> SimPath:
        return SimPath(self.files, f"{self.name}/{part}")

    def __str__(self) -> str:
        return self.name

    @property
    def stem(self) -> str:
        return self.name.rpartition("/")[2].rpartition(".")[0]

    def resolve(self) -> SimPath:
        return self

    def exists(self) -> bool:
        return self.name in self.files.present

    def read_text(self, errors: str = "strict") -> str:
        try:
            return self.files.present[self.name]
        except KeyError:
            raise FileNotFoundError(self.name) from None

    def open(self, mode):
        return io.BytesIO(self.read_text().encode())

    def unlink(self) -> None:
        self.read_text()
        del self.files.present[self.name]
        self.files.durable.pop(self.name, None)

    def glob(self, pattern: str) -> Iterator[SimPath]:
        start, end = self.name + "/", pattern.removeprefix("*")
        names = [name for name in self.files.present if name.startswith(start) and name.endswith(end)]
        return iter([SimPath(self.files, name) for name in names])

    def __lt__(self, other: SimPath) -> bool:
        return self.name < other.name


def must_take(path: SimPath, *, allocates: bool = True) -> None:
    """Before each write to this file: OSError if the disk refuses it; blocks while it hangs."""
    files = path.files
    if files.refusal is None or path.name.startswith(MEMORY):
        return
    if files.refusal is Refusal.READ_ONLY:
        raise OSError(errno.EROFS, Refusal.READ_ONLY.value, path.name)
    if files.refusal is Refusal.FULL:
        if allocates:
            raise OSError(errno.ENOSPC, Refusal.FULL.value, path.name)
        return
    process: Process = files.world.current
    if getcurrent().parent is not None:
        loop.block(process, lambda answer: files.when_accepted(lambda: answer(None)))
    else:  # the event loop itself hangs, and with it the whole process
        process.pause()
        files.when_accepted(process.resume)


def write(path: SimPath, text: str, *, stable: bool, mode: int = 0) -> None:
    """Stands in for `fs.shared._atomic_file.write_atomic`. Takes time only in a worker."""
    must_take(path)
    _store(path, text, stable=stable)


def write_reserved(path: SimPath, text: str, *, mode: int = 0, secret: bool = False) -> None:
    """Stands in for `nodewatch.consensus._reserved_file.write`."""
    must_take(path, allocates=not _is_reserved(path))
    path.files.reserved.add(path.name)
    _store(path, text, stable=True)


def reserve(path: SimPath, initial: str, *, mode: int = 0, secret: bool = False) -> None:
    """Stands in for `nodewatch.consensus._reserved_file.reserve`."""
    if not _is_reserved(path):
        must_take(path)
        path.files.reserved.add(path.name)
        if not path.exists():
            path.files.present[path.name] = path.files.durable[path.name] = initial


def _is_reserved(path: SimPath) -> bool:
    return path.exists() and path.name in path.files.reserved


def _store(path: SimPath, text: str, *, stable: bool) -> None:
    files = path.files
    files.present[path.name] = text
    if not stable:
        return
    if getcurrent().parent is not None:
        loop.pause(files.world.current, files.flush_ms())
    files.durable[path.name] = text
