"""The NFSv4 times of a volume, and when a grace period is over (pure).

During grace, clients in the tracking database reclaim their locks, and nobody gets new ones. If it ends too early,
others can take locks that a client still reclaims; if it lasts for a client that never comes, everybody waits. The
kernel ends it when all clients are done. One that is not may be gone, slow, or idle: then it learns of the takeover
when it renews its lease, after up to two thirds of it.

Rules:
- Grace lasts `grace_s`, at least one lease, so that idle clients are in time.
- That time counts from the arrival of the first client, which is awaited for `grace_s` plus `UNREACHED_S`. Until then,
  the network may be keeping all clients away, and none of them would gain from the end of the grace period.
- It goes on while clients reclaim, until `QUIET_S` after one last reclaimed something.
- A client that has returned and is unfinished gets `UNFINISHED_S` instead of `QUIET_S`. So does any client of which
  that is unknown, because it uses NFSv4.0 or because the tracking database cannot be read.
- It ends after `longest_s` at the latest, by the kernel's own timer, even if hactld does not run.
"""

from __future__ import annotations

import operator
from dataclasses import dataclass, replace

from fs.model import GraceStatus

TIME_S_MIN, TIME_S_MAX = 10, 3600
"""What nfsd accepts (__nfsd4_write_time, fs/nfsd/nfsctl.c)."""
QUIET_S = 3.0
"""A slow client reclaims something once per round trip, or after a lost segment was sent again."""
UNFINISHED_S = 20.0
"""Linux pauses its recovery for 15 s after some replies of a busy server (NFS4_POLL_RETRY_MAX, fs/nfs/nfs4proc.c)."""
UNREACHED_S = 20.0
"""This is limited, because all clients may be switched off, and commands wait for the end of the grace period."""
_LONGEST = 6


def longest_s(grace_s: int) -> int:
    """How long grace may last while clients make progress."""
    return min(_LONGEST * grace_s, TIME_S_MAX)


def violations(lease_s: int, grace_s: int) -> list[str]:
    """What is wrong with the times of a volume."""
    found = [
        f"{name} = {value} is outside {TIME_S_MIN} to {TIME_S_MAX}, the range that the kernel's NFS server accepts"
        for name, value in (("lease_s", lease_s), ("grace_s", grace_s))
        if not TIME_S_MIN <= value <= TIME_S_MAX
    ]
    if grace_s < lease_s:
        found.append(
            f"grace_s = {grace_s} < lease_s = {lease_s}: an idle client notices a failover up to 2/3 * lease_s = "
            f"{lease_s * 2 // 3} s later, and other clients could take its locks by then; set grace_s to at least "
            f"{lease_s}"
        )
    return found


def corrected(lease_s: int, grace_s: int) -> tuple[int, int]:
    """The nearest valid times, for labels of versions that did not check them."""
    lease_s = min(max(lease_s, TIME_S_MIN), TIME_S_MAX)
    return lease_s, min(max(grace_s, lease_s), TIME_S_MAX)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reclaiming:
    """One grace period: when it began, and when the clients last made progress."""

    began_s: float
    progress_s: float
    seen: tuple[int, ...] = ()
    unfinished: bool = False
    reached_after_s: float | None = None
    """How long it took until the first client arrived."""

    @staticmethod
    def begin(now_s: float) -> Reclaiming:
        return Reclaiming(began_s=now_s, progress_s=now_s)

    def look(self, status: GraceStatus, now_s: float, *, other_clients: bool = False) -> Reclaiming:
        """`other_clients` says that hosts are connected which nfsd may not list, because they use NFSv3."""
        after_s = self.reached_after_s
        if after_s is None and (status.returned or status.connected or other_clients or not status.known):
            after_s = max(now_s - self.began_s, 0.0)
        seen = (status.returned, status.reclaimed, status.states)
        # While one client reclaims a file, another can close two, so even a lower count can mean progress. NFSv4.0 is
        # the exception: it never reports that it is done, so each closed file would restart the whole wait.
        only_nfs40 = status.sessionless and not status.unfinished
        only_closed = only_nfs40 and self.seen and all(map(operator.le, seen, self.seen))
        progress_s = self.progress_s if seen == self.seen or only_closed else now_s
        unfinished = bool(status.unfinished) or status.sessionless or status.record_unreadable
        return replace(self, seen=seen, progress_s=progress_s, unfinished=unfinished, reached_after_s=after_s)

    def left_s(self, now_s: float, grace_s: int) -> float:
        """Until it is over if no client makes progress any more."""
        waited_s = self.began_s + grace_s + (UNREACHED_S if self.reached_after_s is None else self.reached_after_s)
        return max(waited_s, self.progress_s + (UNFINISHED_S if self.unfinished else QUIET_S)) - now_s

    def near_limit(self, now_s: float, grace_s: int) -> bool:
        """Whether the kernel's timer may have run out. It starts with nfsd, shortly before the first look."""
        return now_s >= self.began_s + longest_s(grace_s) - QUIET_S
