"""Keeps the record of clients, and orders its writes against the replies to nfsd (pure)."""

from __future__ import annotations

import errno
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from fs.nfs.tracking import recorded as clients
from fs.nfs.tracking.recorded import Recorded

DEFER_S = 0.1


class RecordPort(Protocol):
    def read(self) -> bytes: ...

    def write(self, content: bytes) -> None:
        """The content is durable when this returns. After an OSError, it may or may not be on the disk."""


class Registry:
    """The record as nfsd knows it. The disk may be behind by `DEFER_S`, in what `recorded.can_wait` allows.

    The disk also has the `spared` clients, which nfsd gave up while no client could reach it."""

    def __init__(self, record: RecordPort, warn: Callable[[str], None]) -> None:
        self._record = record
        self._warn = warn
        self.recorded = clients.decode(record.read())
        self.spared: Mapping[bytes, bytes] = {}
        self._due_s: float | None = None
        self._unsure = False
        """A write failed, and may have reached the disk all the same."""

    def wait_s(self, now_s: float) -> float | None:
        """After that time `answer` is to be called, even without requests."""
        return None if self._due_s is None else max(0.0, self._due_s - now_s)

    def answer(
        self,
        requests: list[bytes],
        now_s: float,
        returned: Mapping[bytes, bytes] = {},
        may_spare: Callable[[], bool] = lambda: False,
    ) -> list[bytes]:
        """At most one write for all that nfsd's threads ask at the same time. `returned` are recorded unasked.

        `may_spare` is called if clients would lose their right to reclaim."""
        after, spared, replies = self.recorded, self.spared, []
        if added := {name: principal for name, principal in returned.items() if name not in after.dormant}:
            after = after._replace(done={**added, **after.done})
        for request in requests:
            if clients.begins_grace(request):
                after, spared = clients.with_spared(after, spared), {}
            earlier = after.may_reclaim
            after, more = clients.answer(after, request)
            replies += more
            if (dropped := earlier.keys() - after.may_reclaim.keys()) and may_spare():
                spared = {**spared, **{name: earlier[name] for name in dropped}}
        spared = {name: principal for name, principal in spared.items() if name not in after.done}
        if after != self.recorded:
            if self._unsure or not clients.can_wait(self.recorded, after):
                self._due_s = now_s
            elif self._due_s is None:
                self._due_s = now_s + DEFER_S
        if self.wait_s(now_s) == 0 and not self._write(clients.with_spared(after, spared)):
            return [clients.reply(request, -errno.EREMOTEIO) for request in requests]
        self.recorded, self.spared = after, spared
        return replies

    def drop_spared(self) -> None:
        """Must be called before another client can use their locks. A failed write is repeated at the next call."""
        if self.spared and self._write(self.recorded):
            self.spared = {}

    def set_dormant(self, names: Collection[bytes]) -> bool:
        """Makes exactly these clients dormant, and returns whether the disk has that.

        After a failed write, a client counts as dormant if it was before or would have been afterwards."""
        before = self.recorded
        after = clients.with_dormant(before, names)
        if after == before:
            return True
        written = self._write(clients.with_spared(after, self.spared))
        self.recorded = after if written else clients.with_dormant(before, {*before.dormant, *names})
        return written

    def _write(self, recorded: Recorded) -> bool:
        self._due_s, self._unsure = None, False
        try:
            self._record.write(clients.encode(recorded))
        except OSError as error:
            self._warn(f"cannot record clients, so new ones will lose their locks in a failover: {error}")
            self._unsure = True
        return not self._unsure
