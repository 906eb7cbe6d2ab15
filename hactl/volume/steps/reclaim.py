"""Counts the NFS clients of a served volume, and ends the grace period when `fs/nfs/grace.py` allows it."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from fs._service import VolumeService
from fs.model import GraceStatus
from fs.nfs.grace import Reclaiming
from hactl.cluster.messages import ClientCounts
from nodewatch.config.timing import REGRACE_MS

AWAITED_NAMED = 5
"""How many of the clients that are not back are named in reports."""
ABSENCE_S, ABSENCE_WITH_CLIENTS_S = 600.0, 60.0
"""How long after the grace period an `Absence` is reported. Other clients prove that the floating IP is reachable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Absence:
    """None of the awaited clients has returned within `grace_s`."""

    ids: frozenset[bytes]
    names: tuple[str, ...]
    awaited_until_s: float

    def is_over(self, status: GraceStatus, now_s: float) -> bool:
        limit_s = ABSENCE_WITH_CLIENTS_S if status.connected else ABSENCE_S
        return bool(self.ids & status.connected_ids) or now_s >= self.awaited_until_s + limit_s


@dataclass(slots=True)
class ReclaimWatch:
    """Lives as long as one nfsd."""

    clients: ClientCounts | None = None
    awaited: frozenset[bytes] = frozenset()
    """The clients for which the grace period waited at the last look."""
    _reclaiming: Reclaiming | None = None
    _absence: Absence | None = None

    def reopened(self) -> None:
        """Extends a running grace period by the longest closure that does not expire the gate."""
        if (before := self._reclaiming) is not None:
            lost_s = REGRACE_MS / 1000
            self._reclaiming = replace(before, began_s=before.began_s + lost_s, progress_s=before.progress_s + lost_s)

    def out_of_grace(self, service: VolumeService, now_s: float) -> bool:
        """Runs on the service's thread, and only while the gate is open."""
        status = service.nfs.grace_status()
        self.awaited = status.awaited_ids
        if status.active:
            reclaiming, spec = self._reclaiming or Reclaiming.begin(now_s), service.spec
            others = spec.nfs3 and reclaiming.reached_after_s is None and service.address.clients_of(spec.interfaces)
            self._reclaiming = reclaiming.look(status, now_s, other_clients=bool(others))
            left_s = self._reclaiming.left_s(now_s, spec.grace_s)
            overdue = now_s >= reclaiming.began_s + spec.grace_s
            late = status.unfinished if overdue else ()
            absence = Absence(ids=status.awaited_ids, names=status.awaited[:AWAITED_NAMED], awaited_until_s=now_s)
            self._absence = absence if overdue and not status.returned else None
            self.clients = ClientCounts(
                known=status.known,
                back=status.returned - len(late),
                awaited=(*status.awaited, *late)[:AWAITED_NAMED],
                states=status.states,
                states_before=status.states_before,
                grace_left_s=max(math.ceil(left_s), 0),
                lock_grace_left_s=status.locks.left_s,
                none_returned=self._absent(status, now_s),
                record_unreadable=status.record_unreadable,
            )
            if left_s > 0 and not status.all_done:
                return False
            service.nfs.end_grace()
            if (status := service.nfs.grace_status()).active:
                return False
            self.clients = replace(self.clients, grace_left_s=0)
        if self._reclaiming is not None and self.clients is not None and self.clients.grace_left_s:
            # The kernel has ended it: at its time limit, or else because all clients are done.
            self.clients = replace(self.clients, states=status.states, grace_left_s=0)
            if not self._reclaiming.near_limit(now_s, service.spec.grace_s):
                self.clients = replace(self.clients, back=self.clients.known, awaited=())
        elif self.clients is None:  # before the first look
            self.clients = _counts_after_grace(status)
        self.clients = replace(self.clients, none_returned=self._absent(status, now_s))
        self._reclaiming, self.awaited = None, frozenset()
        service.after_grace()
        return True

    def count(self, status: GraceStatus, now_s: float) -> None:
        if status.active is False and self._reclaiming is None:
            self.clients = replace(_counts_after_grace(status), none_returned=self._absent(status, now_s))

    def _absent(self, status: GraceStatus, now_s: float) -> tuple[str, ...]:
        if self._absence is not None and self._absence.is_over(status, now_s):
            self._absence = None
        return self._absence.names if self._absence else ()


def _counts_after_grace(status: GraceStatus) -> ClientCounts:
    return ClientCounts(
        known=status.connected,
        back=status.connected,
        states=status.states,
        delaying=status.delaying[:AWAITED_NAMED],
        lock_grace_left_s=status.locks.left_s,
        unnotified=status.locks.silent[:AWAITED_NAMED],
        cloned=status.cloned[:AWAITED_NAMED],
    )
