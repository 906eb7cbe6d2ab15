"""Opens and shuts the gates of served addresses. Node watch keeps them: it renews an address while this node's lease
runs, and knows for how long each gate was closed (`nodewatch/lease/closures.py`)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field

from fs.model import GateMessages
from hactl.errors import HaError
from nodewatch._host import clock_ms
from nodewatch.config.timing import FIRST_OPEN_MS, REGRACE_MS
from nodewatch.ipc._client import NodeWatchClient, NodeWatchUnreachable

LIMIT_S = 1.0
"""How long node watch may take to confirm a limit."""


@dataclass(slots=True)
class GateKeeper:
    """`open` and `shut` return when node watch reports that it is done, or raise HaError after `wait_s`."""

    nodewatch: NodeWatchClient
    wait_s: float
    _changed: asyncio.Event = field(default_factory=asyncio.Event)
    _connected_s: float | None = None
    _open: frozenset[str] = frozenset()
    """The gates that the last view showed as open."""
    _nfsd_started_ms: dict[str, int] = field(default_factory=dict)
    """On node watch's clock. An adopted nfsd has no entry."""
    _token: int = 0

    def note(self) -> frozenset[str]:
        """Must be called for every view. Returns the gates that have opened since the last one."""
        self._changed.set()
        if (view := self.nodewatch.view) is None:
            return frozenset()
        before, self._open = self._open, frozenset(name for name, state in view.gates.items() if state == "open")
        if self._connected_s is None:
            self._connected_s, before = asyncio.get_running_loop().time(), frozenset(view.gates)
        return self._open - before

    def nfsd_started(self, volume: str) -> None:
        self._nfsd_started_ms[volume] = clock_ms()

    def expired(self, volume: str) -> bool:
        """Returns whether the running nfsd must not get requests again, because its clients were cut off too long."""
        view, started_ms = self.nodewatch.view, self._nfsd_started_ms.get(volume)
        if view is None or (started_ms is not None and view.made_ms - started_ms < FIRST_OPEN_MS):
            return False  # What the view lists concerns an earlier nfsd.
        return volume in view.gates_expired

    def admits(self, volume: str) -> bool:
        """Returns whether clients are known to get through. After hactld hung, its view is old. Any thread."""
        view = self.nodewatch.view
        fresh = view is not None and clock_ms() - view.made_ms < REGRACE_MS
        return fresh and self.is_open(volume) and not self.expired(volume)

    async def leased(self, clock_ms: Callable[[], int]) -> bool:
        """Does this node's lease run now, by node watch's clock? Waits for one, unless the node is revoked."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.wait_s):
                while (view := self.nodewatch.view) is not None and not view.revoked:
                    if clock_ms() < view.made_ms + view.lease_left_ms:
                        return True
                    if view.lease_left_ms:  # else a view comes by itself when it is gained
                        self.nodewatch.refresh()
                    self._changed.clear()
                    await self._changed.wait()
        return False

    async def proves_lease(self, *, claimed: bool) -> bool:
        """Returns whether a majority acknowledges a heartbeat that leaves after this call. Unlike `leased`, it does not
        trust this host's clock, which may have been stopped."""
        if (view := self.nodewatch.view) is None:
            return False
        token = self._token = max(self._token + 1, view.proven + 1, clock_ms())
        with contextlib.suppress(TimeoutError, NodeWatchUnreachable):
            self.nodewatch.prove(token, claimed=claimed)
            async with asyncio.timeout(self.wait_s):
                while (view := self.nodewatch.view) is not None and not view.revoked:
                    if view.proven >= token:
                        return view.lease_left_ms > 0
                    self._changed.clear()
                    await self._changed.wait()
        return False

    async def open(self, volume: str, gate: GateMessages) -> bool:
        """Returns False if the gate has expired, and so stays closed until nfsd is restarted."""
        if self.expired(volume):
            return False
        self.nodewatch.gate(
            volume,
            gate.fd,
            nfsd_started_ms=self._nfsd_started_ms.get(volume, 0),
            renew=gate.renew,
            close=gate.close,
            refuse=gate.refuse,
            admit=gate.admit,
            attach=gate.attach,
            stay=gate.stay,
        )
        # Until a view lists the gate, a CLOSE could not tell whether node watch has taken it back.
        await self._until(volume, "open", lambda: self._state(volume) == "closed" and self.expired(volume))
        return self.is_open(volume) and not self.expired(volume)

    async def limit(self, volume: str, open_s: float) -> bool:
        """Has node watch close the gate after this time. Returns whether it confirms that."""
        self.nodewatch.limit_gate(volume, clock_ms() + int(open_s * 1000))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LIMIT_S):
                while (view := self.nodewatch.view) is None or volume not in view.gates_limited:
                    self._changed.clear()
                    await self._changed.wait()
                return True
        return False

    async def shut(self, volume: str) -> None:
        self.nodewatch.ungate(volume)
        await self._until(volume, "")

    async def close(self, volume: str) -> None:
        """Like `shut`, for a caller that cannot remove the floating IP afterwards. A node watch that was killed may
        have left the gate open without the present one knowing it. The kernel closes it within one node lease."""
        await self.shut(volume)
        if self._connected_s is not None:
            await asyncio.sleep(max(0.0, self._connected_s + self.wait_s / 2 - asyncio.get_running_loop().time()))

    def is_open(self, volume: str) -> bool:
        return self._state(volume) == "open"

    async def shut_orphans(self, open_gates: Iterable[str], held: Container[str]) -> None:
        """Shut the gates that an earlier hactld left for volumes that this one did not adopt. To be done BEFORE the
        first report: what it does not name counts as not held, and another node may then serve at once.

        `held` goes by the records of this boot, not by whether a disk answers: a record is written before the file
        system is mounted, and removed after it is gone."""
        for volume in open_gates:
            if volume not in held:
                await self.shut(volume)

    async def _until(self, volume: str, wanted: str, refused: Callable[[], bool] = lambda: False) -> None:
        try:
            async with asyncio.timeout(self.wait_s):
                while self._state(volume) != wanted and not refused():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            state = self._state(volume) or "gone"
            raise HaError(f"hactl-nodewatch reports the gate of {volume} as {state!r}, not {wanted!r}") from None

    def _state(self, volume: str) -> str:
        view = self.nodewatch.view
        return view.gates.get(volume, "") if view is not None else ""
