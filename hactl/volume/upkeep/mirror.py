"""Runs the keeper of a mirror whenever this node owns the volume."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import TypeVar

from fencing.errors import LostRace
from fencing.mirror import members
from hactl.volume.local import NodeContext
from hactl.volume.steps.executor import Executor
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.mirror.keeper import MirrorKeeper
from hactl.volume.upkeep.lookout import Lookout

T = TypeVar("T")
GUARDS_PER_REPAIR, GUARDS_PER_WINDOW = 5, 2


def guard_interval_s(heartbeat_ms: int) -> float:
    """A host that needs slow heartbeats cannot afford ten checks a second either."""
    return min(max(heartbeat_ms / 2000, 0.1), 0.5)


class KeeperLoops:
    """Both loops poll while the mirror has work or I/O in flight. Otherwise they rest until they are stirred."""

    def __init__(self, disk: MirroredDisk, executor: Executor, node: NodeContext, lookout: Lookout) -> None:
        self._disk, self._executor, self._node, self._lookout = disk, executor, node, lookout
        self._thread = ThreadPoolExecutor(1, f"guard-{disk.volume}")
        self._guard_due, self._repair_due = asyncio.Event(), asyncio.Event()
        self._watch = ExitStack()
        self._watched: object = None
        disk.stir = self._stir

    async def run(self) -> None:
        """Runs until it is cancelled."""
        if self._disk.records.held(self._disk.volume):  # This is also needed if the volume is only to be released.
            with suppress(Exception):
                await self._executor.on_disk(self._disk.verify)
        with self._watch:
            await asyncio.gather(
                self._repeat("guarding", self._guard, self._guard_due, lambda: 1),
                self._repeat("copying or comparing", self._resync, self._repair_due, self._guards_per_repair),
            )

    def _guards_per_repair(self) -> int:
        """A copy waits for this loop after each window."""
        return GUARDS_PER_WINDOW if self._disk.copy else GUARDS_PER_REPAIR

    def _stir(self) -> None:
        self._guard_due.set()
        self._repair_due.set()

    async def _blocking(self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, call)

    async def _guard(self, keeper: MirrorKeeper) -> None:
        try:
            await self._blocking(keeper.guard)
        except LostRace:
            if self._disk.keeper_if_owned is keeper:
                await self._executor.silence()
                await self._blocking(keeper.abandon)
        legs = members.having(keeper.handle.proposed, members.COMPLETE)
        if self._watched != (keeper.handle, legs):
            self._unwatch()
        if not self._disk.is_calm:
            self._repair_due.set()
        elif self._watched is None:
            with suppress(OSError, KeyError):  # A device has just gone. Without a watch, the loops poll.
                disks = {wwid: self._node.devices[wwid] for wwid in legs}
                watch = await self._blocking(lambda: keeper.device.watch(disks))
                self._watch.enter_context(self._lookout.watching(watch, lambda: self._disk.is_calm, self._stir))
                self._watched = keeper.handle, legs

    def _unwatch(self) -> None:
        self._watched = None
        self._watch.close()

    async def _resync(self, keeper: MirrorKeeper) -> None:
        self._disk.copy = await self._executor.on_service(lambda _: self._disk.resync_legs(keeper))

    async def _repeat(
        self,
        what: str,
        work: Callable[[MirrorKeeper], Awaitable[None]],
        due: asyncio.Event,
        intervals: Callable[[], int],
    ) -> None:
        disk, node = self._disk, self._node
        while True:
            due.clear()
            with node.background.attempt(f"{what} the mirror of volume {disk.volume}"):
                if keeper := disk.keeper_if_owned:
                    await work(keeper)
                else:
                    disk.acquired.clear()
                    self._unwatch()
            await disk.acquired.wait()
            interval_s = intervals() * guard_interval_s(node.config.cluster.timing.heartbeat_ms)
            await asyncio.sleep(interval_s)
            if keeper and self._watched and disk.is_calm:
                # The guard's pulse ends the rest of the other loop, whose own timer is therefore later.
                rest_s = keeper.pulse_due_s - node.clock.monotonic_s() + interval_s
                await node.turns.rest(due, rest_s, can_wait=lambda: False)
