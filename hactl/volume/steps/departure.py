"""What a primary does before an orderly departure, while its clients are still served."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, TypeVar

from fs._service import VolumeService
from hactl.volume.state_machine.events import VolumeStep
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.idle_wait import UPKEEP_S, IdleWait
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.timeline import Timeline

T = TypeVar("T")
FINISH_S = 2.0
"""How long the address waits for running requests of clients. They take milliseconds, unless the disk is slow or does
not answer; all clients wait meanwhile."""
FLUSH_LOOK_S = 1.0
RECALL_S = 5.0
"""How long a planned move waits for clients to return their delegations. Clients are served meanwhile."""
UNITS_S = 30.0
"""How long the administrator's services may take to stop before a planned move, until they are killed. The address
serves clients meanwhile."""


class VolumeThreads(Protocol):
    """The part of `executor.Executor` that a departure uses."""

    timeline: Timeline
    disk: FencedDisk

    @property
    def busy(self) -> bool: ...
    def progress(self, running: VolumeStep | None) -> int: ...
    def begin_busy(self, limit_s: float) -> None: ...
    def end_busy(self) -> None: ...
    def within(self, limit_s: float, call: Callable[[], T]) -> T: ...
    def start_long(self, call: Callable[[VolumeService], T]) -> asyncio.Future[T]: ...
    async def finish_long_calls(self) -> None: ...
    async def on_service(self, call: Callable[[VolumeService], T]) -> T: ...
    async def on_units(self, do: Callable[[VolumeService], str]) -> bool: ...
    async def timed(self, name: str, call: Callable[[VolumeService], None]) -> None: ...
    async def tend_clients(self) -> None: ...


class Departure:
    """All methods run on the event loop, and use the threads of the executor."""

    def __init__(self, volume: str, executor: VolumeThreads, gate: GateKeeper) -> None:
        self._executor, self._timeline = executor, executor.timeline
        self.idle_wait = IdleWait(
            volume=volume,
            gate=gate,
            timeline=executor.timeline,
            on_service=executor.on_service,
            upkeep=self._stay_ready,
        )

    async def prepare(self) -> None:
        """Afterwards the volume accepts no more requests."""
        await self._executor.finish_long_calls()
        await self._executor.on_service(lambda service: service.thaw())
        services_are_down = await self._executor.on_units(self._stop_units)
        await self._record_clients()
        if await self._flush():
            await self._recall_delegations()
            if not services_are_down:
                await self.idle_wait.run(FINISH_S)
        await self.finish_requests()

    def _stop_units(self, service: VolumeService) -> str:
        return self._executor.within(UNITS_S, lambda: service.stop_units(UNITS_S))

    async def _flush(self) -> bool:
        """Waits while the disk makes progress, and returns whether it ended. An error recurs in the unmount."""
        executor = self._executor

        def flush(service: VolumeService) -> None:
            executor.disk.end_background_io()
            service.file_system.flush()

        flushing = asyncio.gather(executor.timed("flush", flush), return_exceptions=True)
        before = None
        while not flushing.done() and before != (before := executor.progress(VolumeStep.UNMOUNT)):
            executor.begin_busy(FLUSH_LOOK_S)
            await asyncio.wait([flushing], timeout=FLUSH_LOOK_S)
        executor.end_busy()
        return flushing.done()

    async def _stay_ready(self) -> None:
        """Keeps the flush and the record of connections current while a move waits. An error recurs in the unmount."""
        executor = self._executor
        executor.begin_busy(UPKEEP_S)
        if not executor.busy:
            writing = executor.start_long(lambda service: service.file_system.write_back())
            asyncio.gather(writing, return_exceptions=True)
        await asyncio.gather(executor.tend_clients(), return_exceptions=True)

    async def _record_clients(self) -> None:
        """The next primary wakes only the clients on the record, and one may have mounted a moment ago."""
        recording = asyncio.gather(self._executor.tend_clients(), return_exceptions=True)
        await asyncio.wait([recording], timeout=FLUSH_LOOK_S)

    async def _recall_delegations(self) -> None:
        """The time is limited here too, because the service's thread may be waiting for the disk."""
        executor, start_s = self._executor, self._timeline.clock.monotonic_s()
        try:
            async with asyncio.timeout(RECALL_S + 1):
                note = await executor.on_service(
                    lambda service: executor.within(RECALL_S, lambda: service.nfs.recall_delegations(RECALL_S))
                )
        except Exception as error:
            note = f"NOT CHECKED, so clients with delegations may lose locks: {str(error) or 'it took too long'}"
        if note:
            self._timeline.add("delegations", start_s, note)

    async def finish_requests(self) -> None:
        """The address goes next, whatever goes wrong here. The time is limited here too: the thread may hang in a
        write."""
        start_s, wrong = self._timeline.clock.monotonic_s(), ""
        try:
            async with asyncio.timeout(FINISH_S):
                await self._executor.on_service(lambda service: service.finish_requests(FINISH_S))
        except Exception as failed:
            wrong = f"NOT ALL ANSWERED, applications may get false errors: {failed or 'it took too long'}"
        self._timeline.add("requests", start_s, wrong)
