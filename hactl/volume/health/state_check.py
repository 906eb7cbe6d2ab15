"""Can this node still record an epoch? A takeover needs that: the epoch must be on stable storage before a disk gets
it. A full disk does not prevent it, as long as the space for each record was reserved while there was room."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from fs.kernel.threads._pool import CallQueue
from hactl.volume.record import Records

_log = logging.getLogger(__name__)

EVERY_S = 5.0
ANSWER_S = 3.0
LOW_BYTES = 64 << 20


@dataclass(slots=True)
class StateCheck:
    """Writes a small file to the state directory now and then. `changed` is called when the result changed."""

    records: Records
    changed: Callable[[], None]
    names: Callable[[], Iterable[str]]
    """The records that a takeover on this node may have to write."""
    trouble: str = "the state directory has not been checked yet"
    """Why this node can take no volume, "" = it can."""
    has_result: bool = False
    full: bool = False
    """Only the state with reserved space can be written."""
    low: str = ""
    """A warning while there is little space left."""
    _queue: CallQueue = field(default_factory=CallQueue)

    async def watch(self) -> None:
        """For ever."""
        while True:
            await self.check()
            await asyncio.sleep(EVERY_S)

    async def check(self) -> None:
        where = self.records.directory
        try:
            attempt = asyncio.get_running_loop().run_in_executor(self._queue, self._write, tuple(self.names()))
            await asyncio.wait({attempt}, timeout=ANSWER_S)
            if not attempt.done():
                self._note(f"a write to {where} hangs: check its disk")
            full, left = await attempt
        except OSError as wrong:
            why = wrong.strerror or wrong
            self._note(f"{where} is not writable ({why}): free up space there, or repair its file system")
        except Exception as wrong:
            self._note(f"cannot test whether {where} is writable: {wrong!r}")
        else:
            self.low = f"{where} has only {left >> 20} MB left" if left < LOW_BYTES else ""
            if full:
                self.low = f"{where} is full: votes and epochs are still stored, but no other state"
            self._note("", full=full)

    def _write(self, names: Iterable[str]) -> tuple[bool, int]:
        """Returns whether the directory is full, and its free bytes."""
        self.records.try_write()
        for name in names:
            self.records.reserve(name)
        try:
            self.records.try_allocate()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            return True, 0
        return False, self.records.free_bytes()

    def _note(self, trouble: str, *, full: bool = False) -> None:
        if (trouble, full) != (self.trouble, self.full):
            if trouble:
                _log.info("this node cannot take a volume: %s", trouble)
            self.trouble, self.full, self.has_result = trouble, full, True
            self.changed()
