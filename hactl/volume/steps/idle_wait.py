"""Delays a planned move until clients that were cut off have their replies, and idle lock holders can follow at once.

`fs/nfs/load/requests.py` and `renewals.py` have the rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from fs._service import VolumeService
from fs.nfs.load.requests import UNREACHED_S
from hactl.errors import HaError
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.reclaim import AWAITED_NAMED
from hactl.volume.timeline import Timeline

LOOK_S = 0.1
UPKEEP_S = 1.0
LEASE_MARGIN_S = 0.3
"""The gate closes so long before the first NFS lease can end."""


@dataclass(slots=True, kw_only=True)
class IdleWait:
    """Clients are served during the wait. All methods run on the event loop."""

    volume: str
    gate: GateKeeper
    timeline: Timeline
    on_service: Callable[[Callable[[VolumeService], Any]], Awaitable[Any]]
    upkeep: Callable[[], Awaitable[None]]
    """Is called once a second. It shows the leader progress, and keeps the volume ready to leave."""
    wanted: bool = False
    """The newest order allows the wait."""
    awaited: tuple[str, ...] = ()
    """The first of the clients for which the move is waiting."""
    _upkeep_s: float = 0.0

    async def run(self, finish_s: float) -> None:
        """`finish_s` must be left afterwards for running requests. The move continues, whatever fails here."""
        start_s = self.timeline.clock.monotonic_s()
        try:
            await self._await_replies()
            start_s = self.timeline.clock.monotonic_s()
            if self.wanted and (first := await self._look()):
                await self._wait(finish_s)
                late = f"; NOT IN TIME: {', '.join(self.awaited)}" if self.awaited else ""
                self.timeline.add("idle", start_s, f"idle lock holders: {len(first)}{late}")
        except Exception as error:
            self.timeline.add("idle", start_s, f"NOT AWAITED: {str(error) or type(error).__name__}")
        finally:
            self.awaited = ()

    async def _await_replies(self) -> None:
        now_s = self.timeline.clock.monotonic_s
        start_s, awaited = now_s(), set[str]()
        hosts: set[str] | None = None
        while self.wanted and self.gate.admits(self.volume) and now_s() < start_s + UNREACHED_S:
            if not (hosts := await self.on_service(partial(_unreached, hosts))):
                break
            if now_s() >= start_s + LOOK_S:  # A shorter wait is usually that for a delayed acknowledgement.
                awaited, self.awaited = awaited | hosts, tuple(sorted(hosts)[:AWAITED_NAMED])
            await (self._rest() if awaited else asyncio.sleep(LOOK_S))
        if awaited:
            late = f"; NOT IN TIME: {', '.join(self.awaited)}" if hosts else ""
            self.timeline.add("replies", start_s, f"clients that were cut off: {len(awaited)}{late}")

    async def _rest(self) -> None:
        if (now_s := self.timeline.clock.monotonic_s()) >= self._upkeep_s:
            self._upkeep_s = now_s + UPKEEP_S
            await self.upkeep()
        await asyncio.sleep(LOOK_S)

    async def _look(self) -> tuple[str, ...]:
        found: tuple[str, ...] = await self.on_service(lambda service: service.nfs.awaited_by_move())
        self.awaited = found[:AWAITED_NAMED]
        return found

    async def _wait(self, finish_s: float) -> None:
        now_s = self.timeline.clock.monotonic_s
        open_s = await self.on_service(lambda service: service.nfs.nfsd.lease_s()) - LEASE_MARGIN_S
        until_s = now_s() + open_s - finish_s
        if not await self.gate.limit(self.volume, open_s):  # I3
            raise HaError("hactl-nodewatch has not confirmed when it will close the gate")
        await self.on_service(lambda service: service.address.withhold_renewals())
        while self.wanted and self.gate.admits(self.volume) and await self._look() and now_s() < until_s:
            await self._rest()


def _unreached(earlier: set[str] | None, service: VolumeService) -> set[str]:
    return service.nfs.unreached(earlier)
