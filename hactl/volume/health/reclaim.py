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


@dataclass(slots=True)
class ReclaimWatch:
    """Lives as long as one nfsd."""

    clients: ClientCounts | None = None
    _reclaiming: Reclaiming | None = None

    def reopened(self) -> None:
        """Extends a running grace period by the longest closure that does not expire the gate."""
        if (before := self._reclaiming) is not None:
            lost_s = REGRACE_MS / 1000
            self._reclaiming = replace(before, began_s=before.began_s + lost_s, progress_s=before.progress_s + lost_s)

    def out_of_grace(self, service: VolumeService, now_s: float) -> bool:
        """Runs on the service's thread, and only while the gate is open."""
        status = service.nfs.grace_status()
        if status.active:
            self._reclaiming = (self._reclaiming or Reclaiming.begin(now_s)).look(status, now_s)
            left_s = self._reclaiming.left_s(now_s, service.spec.grace_s)
            late = status.unfinished if now_s >= self._reclaiming.began_s + service.spec.grace_s else ()
            self.clients = ClientCounts(
                known=status.known,
                back=status.returned - len(late),
                awaited=(*status.awaited, *late)[:AWAITED_NAMED],
                states=status.states,
                states_before=status.states_before,
                grace_left_s=max(math.ceil(left_s), 0),
                lock_grace_left_s=status.locks.left_s,
            )
            if left_s > 0 and not status.all_done:
                return False
            service.nfs.end_grace()
            return not service.nfs.grace_status().active
        if self._reclaiming is not None and self.clients is not None and self.clients.grace_left_s:
            # The kernel has ended it: at its time limit, or else because all clients are done.
            self.clients = replace(self.clients, states=status.states, grace_left_s=0)
            if not self._reclaiming.near_limit(now_s, service.spec.grace_s):
                self.clients = replace(self.clients, back=self.clients.known, awaited=())
        elif self.clients is None:  # before the first look
            self.clients = _counts_after_grace(status)
        self._reclaiming = None
        return True

    def count(self, status: GraceStatus) -> None:
        if status.active is False and self._reclaiming is None:
            self.clients = _counts_after_grace(status)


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
