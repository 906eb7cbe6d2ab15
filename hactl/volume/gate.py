"""Opens and shuts the gates of served addresses. Node watch keeps them: it renews an address while this node's lease
runs."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field

from fs.model import GateMessages
from hactl.errors import HaError
from nodewatch._host import clock_ms as clock_ms
from nodewatch.ipc._client import NodeWatchClient


@dataclass(slots=True)
class GateKeeper:
    """`open` and `shut` return when node watch reports that it is done, or raise HaError after `wait_s`."""

    nodewatch: NodeWatchClient
    wait_s: float
    _changed: asyncio.Event = field(default_factory=asyncio.Event)
    _connected_s: float | None = None

    def note(self) -> None:
        """Node watch sent a new view."""
        if self._connected_s is None:
            self._connected_s = asyncio.get_running_loop().time()
        self._changed.set()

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

    async def open(self, volume: str, gate: GateMessages) -> None:
        self.nodewatch.gate(
            volume,
            gate.fd,
            renew=gate.renew,
            close=gate.close,
            refuse=gate.refuse,
            admit=gate.admit,
            attach=gate.attach,
            stay=gate.stay,
        )
        await self._until(volume, "open")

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

    def doubt(self, volume: str) -> None:
        """Shut it, without waiting."""
        self.nodewatch.ungate(volume)

    async def shut_orphans(self, open_gates: Iterable[str], held: Container[str]) -> None:
        """Shut the gates that an earlier hactld left for volumes that this one did not adopt. To be done BEFORE the
        first report: what it does not name counts as not held, and another node may then serve at once.

        `held` goes by the records of this boot, not by whether a disk answers: a record is written before the file
        system is mounted, and removed after it is gone."""
        for volume in open_gates:
            if volume not in held:
                await self.shut(volume)

    async def _until(self, volume: str, wanted: str) -> None:
        try:
            async with asyncio.timeout(self.wait_s):
                while self._state(volume) != wanted:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            state = self._state(volume) or "gone"
            raise HaError(f"hactl-nodewatch reports the gate of {volume} as {state!r}, not {wanted!r}") from None

    def _state(self, volume: str) -> str:
        view = self.nodewatch.view
        return view.gates.get(volume, "") if view is not None else ""
