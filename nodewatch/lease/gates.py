"""The gates of this node's volumes: when to renew one, when it is surely shut. Rule R4 of `own.py`.

    closed --renewed--> open --renewed--> open
    open --hactld is lost, or R9 is near--> open, takes no requests --renewed--> open
                                                                   --finish_ms or R9--> closed by us
    open --closed by us | its kernel lifetime ran out--> closed
Latched: stays shut whatever the lease says, until hactld registers it anew after this node was restored.
Expired: stays shut whatever the lease says, until hactld registers it with a newer nfsd (`closures.py`).
Limited: expires at a time that hactld has named.
Exact: a renewal names the deadline at which the kernel shuts it, and replaces the one before.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Literal

from nodewatch.config.timing import Timing
from nodewatch.lease.closures import Closure

GateState = Literal["open", "closed"]

_CLOSE_AGAIN_MS = 100
RENEWAL_MS = 25
"""A renewal by lifetime may take so long on a busy host."""


@dataclass(slots=True, kw_only=True)
class _Gate:
    kernel_until_ms: int
    latched: bool
    exact: bool
    renewed_ms: int | None = None
    tried_ms: int | None = None
    closed: bool = False
    """Surely: closed by us since the last renewal."""
    expired: bool = False

    @property
    def kept(self) -> bool:
        return not (self.latched or self.expired)


class Gates:
    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.held: dict[str, _Gate] = {}
        self.closures: dict[str, Closure] = {}
        """These outlive the registration of a gate, as nfsd does."""
        self.limits: dict[str, int] = {}
        self.disks_silent: set[str] = set()
        """The gates that were made to expire for that reason."""
        self._forgotten: dict[str, int] = {}
        """For each gate that could not be closed when hactld took it back, when the kernel will have shut it."""
        self._batch_ms = 0
        self._until_ms = 0
        """The newest deadline of exact gates."""
        self.closes_ms: int | None = None
        """Until then what was asked is answered; closed then, unless renewed before."""

    def register(self, volume: str, *, now_ms: int, latched: bool, nfsd_started_ms: int, exact: bool = False) -> None:
        """hactld may have opened it itself, or a node watch before us: it may be open for one lifetime. An exact one
        keeps the deadline of the gate that it replaces, and is shut if there was none. `ev.GateGiven` describes
        `nfsd_started_ms`."""
        closure = self.closures.setdefault(volume, Closure())
        self.disks_silent.discard(volume)
        if nfsd_started_ms != 0:
            closure.grace_began(min(nfsd_started_ms, now_ms))
        before = self.held.get(volume)
        until_ms = now_ms if before is None else before.kernel_until_ms
        if not exact:
            until_ms = now_ms + self.timing.gate_ms
        self.held[volume] = _Gate(kernel_until_ms=until_ms, latched=latched, exact=exact)

    def limit(self, volume: str, until_ms: int) -> None:
        """The limit also binds a new registration, and ends when hactld takes the gate back."""
        if volume in self.held:
            self.limits[volume] = min(until_ms, self.limits.get(volume, until_ms))

    def lose_disk(self, volume: str, now_ms: int) -> None:
        """The gate expires at once, because only a restart of nfsd discards its replies to failed requests."""
        self.closures[volume].expire(now_ms)
        self.disks_silent.add(volume)

    def forget(self, volume: str, *, now_ms: int, closed: bool) -> None:
        """hactld took it back. A gate that could not be closed stays open in the kernel for its lifetime."""
        self._cut((volume,), now_ms)
        gate = self.held.pop(volume, None)
        self.limits.pop(volume, None)
        if gate is not None and not closed and not gate.closed:
            self._forgotten[volume] = max(self._forgotten.get(volume, 0), gate.kernel_until_ms)

    @property
    def _forgotten_until_ms(self) -> int:
        return max(self._forgotten.values(), default=0)

    def stalled(self, from_ms: int, to_ms: int) -> None:
        """Node watch did not run in this period, so the whole host may have been frozen."""
        for closure in self.closures.values():
            closure.interrupt(from_ms, to_ms)

    def expire(self, now_ms: int) -> tuple[str, ...]:
        """Returns the gates that have expired since the last call. They must be closed, and are not renewed."""
        ended = [volume for volume, until_ms in self.limits.items() if now_ms >= until_ms]
        found = tuple(
            volume
            for volume, gate in self.held.items()
            if not gate.expired and (volume in ended or self.closures[volume].expired(now_ms))
        )
        for volume in found:
            self.held[volume].expired = True
        return found

    def _cut(self, volumes: Iterable[str], now_ms: int) -> None:
        for volume in volumes:
            if volume in self.closures:
                self.closures[volume].cut(now_ms)

    def exact(self, now_ms: int) -> bool:
        """No gate may be open but exact ones."""
        return now_ms >= self._forgotten_until_ms and all(gate.exact for gate in self.held.values())

    def latest_ms(self) -> int:
        """When all of them are shut, if none is renewed any more."""
        until = [gate.kernel_until_ms for gate in self.held.values() if not gate.closed]
        return max(self._forgotten_until_ms, *until, 0)

    def due(self, now_ms: int, until_ms: int, *, tight: bool = False) -> tuple[str, ...]:
        """All gates that may be renewed, if it is time: every three quarters of a heartbeat, or when there is a new
        one; exact ones whenever their deadline moves to `until_ms`.

        All or none: Linux looks for expired addresses 1 s after the newest renewal of *any* of them, so one that was
        renewed alone would keep the others open longer than their lifetime.

        `tight`: a renewal by lifetime might end too late, and that closes the gates. So it waits for the next
        acknowledgement while half of their lifetime is left."""
        wanted = tuple(volume for volume, gate in self.held.items() if gate.kept)
        pause = self.timing.heartbeat_ms * 3 // 4
        if tight and not self.exact(now_ms):
            pause = self.timing.gate_lifetime_s * 1000 // 2
        due = now_ms - self._batch_ms >= pause or any(self.held[volume].tried_ms is None for volume in wanted)
        if self.exact(now_ms):
            shut = any(self.held[volume].renewed_ms is None for volume in wanted)
            due = until_ms != self._until_ms or (shut and due)
        if not due:
            return ()
        self._until_ms = until_ms
        return wanted

    def renewed(self, results: Mapping[str, bool], now_ms: int, lease_end_ms: int) -> tuple[str, ...]:
        """`now_ms` was read after the kernel answered. Gives the gates that were renewed too late and must be
        closed."""
        self._batch_ms = now_ms
        late = []
        for volume, done in results.items():
            gate = self.held.get(volume)
            if gate is None:
                continue
            gate.tried_ms = now_ms
            if done:
                gate.renewed_ms = now_ms
                gate.closed = False
                if gate.exact:
                    gate.kernel_until_ms = self._until_ms
                elif now_ms + self.timing.gate_ms > lease_end_ms:
                    late.append(volume)
                self.closures[volume].admit(now_ms, self._open_until_ms(gate))
            else:
                self.closures[volume].cut(now_ms)
        if any(results.values()):
            self.closes_ms = None
            for gate in self.held.values():
                if not gate.exact:
                    gate.kernel_until_ms = now_ms + self.timing.gate_ms
        return tuple(late)

    def refusing(self, now_ms: int, shut_by_ms: int) -> tuple[str, ...]:
        """Gates that take no more requests from now on; they stay open for the answers, but not beyond `shut_by_ms`."""
        if self.closes_ms is not None or now_ms >= shut_by_ms:
            return ()
        found = tuple(volume for volume, gate in self.held.items() if now_ms < self._open_until_ms(gate))
        if found:
            self.closes_ms = min(now_ms + self.timing.finish_ms, shut_by_ms)
            self._cut(self.held, now_ms)
        return found

    def closing(self, now_ms: int, *, at_once: bool = True) -> tuple[str, ...]:
        """Gates to be closed now: all that we did not surely close, though the kernel should have. One that could not
        be closed is tried again after a while."""
        if self.closes_ms is not None and now_ms < self.closes_ms and not at_once:
            return ()
        self.closes_ms = None
        return tuple(
            volume
            for volume, gate in self.held.items()
            if not gate.closed
            and (gate.renewed_ms is not None or gate.tried_ms is None or now_ms - gate.tried_ms >= _CLOSE_AGAIN_MS)
        )

    def closed(self, results: Mapping[str, bool], now_ms: int) -> None:
        self._cut(results, now_ms)
        for volume, done in results.items():
            gate = self.held.get(volume)
            if gate is not None:
                gate.closed = gate.closed or done
                gate.renewed_ms = None
                gate.tried_ms = now_ms

    def served(self) -> Iterator[str]:
        return (volume for volume, gate in self.held.items() if gate.kept)

    @property
    def kept(self) -> bool:
        """There are gates to be renewed."""
        return any(gate.kept for gate in self.held.values())

    def latch(self) -> None:
        for gate in self.held.values():
            gate.latched = True

    def all_shut(self, now_ms: int) -> bool:
        """No gate of ours can be open in the kernel."""
        return now_ms >= self._forgotten_until_ms and all(
            gate.closed or now_ms >= gate.kernel_until_ms for gate in self.held.values()
        )

    def states(self, now_ms: int) -> dict[str, GateState]:
        """As a client would see it: open from the first renewal until its lifetime may have run out. A gate
        that hactld took back is listed for as long as it may be open, because hactld reports its absence as closed."""
        lingering: dict[str, GateState] = {
            volume: "open" for volume, until_ms in self._forgotten.items() if now_ms < until_ms
        }
        return lingering | {
            volume: "open" if now_ms < self._open_until_ms(gate) else "closed" for volume, gate in self.held.items()
        }

    def _open_until_ms(self, gate: _Gate) -> int:
        if gate.renewed_ms is None:
            return 0
        return gate.kernel_until_ms if gate.exact else gate.renewed_ms + self.timing.gate_lifetime_s * 1000
