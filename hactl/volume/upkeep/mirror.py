"""Runs the keeper of a mirror whenever this node owns the volume."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from fencing.errors import LostRace
from hactl.volume.local import NodeContext
from hactl.volume.steps.executor import Executor
from hactl.volume.storage.keeper import MirrorKeeper
from hactl.volume.storage.mirrored import MirroredDisk

GUARDS_PER_REPAIR = 5


def guard_interval_s(heartbeat_ms: int) -> float:
    """A host that needs slow heartbeats cannot afford ten checks a second either."""
    return min(max(heartbeat_ms / 2000, 0.1), 0.5)


async def run_keeper(disk: MirroredDisk, executor: Executor, node: NodeContext) -> None:
    """Runs until it is cancelled."""
    loop, thread = asyncio.get_running_loop(), ThreadPoolExecutor(1, f"guard-{disk.volume}")
    if disk.volume in disk.records.held():  # This is also needed if the volume is only to be released.
        with suppress(Exception):
            await executor.on_disk(disk.verify)

    async def guard(keeper: MirrorKeeper) -> None:
        try:
            await loop.run_in_executor(thread, keeper.guard)
        except LostRace:
            if disk.keeper_if_owned is keeper:
                await executor.silence()
                await loop.run_in_executor(thread, keeper.abandon)

    async def resync(keeper: MirrorKeeper) -> None:
        disk.copy = await executor.on_service(lambda _: disk.resync_legs(keeper))

    async def repeat(what: str, work: Callable[[MirrorKeeper], Awaitable[None]], intervals: int) -> None:
        while True:
            with node.background.attempt(f"{what} the mirror of volume {disk.volume}"):
                if keeper := disk.keeper_if_owned:
                    await work(keeper)
                else:
                    disk.acquired.clear()
            await disk.acquired.wait()
            await asyncio.sleep(intervals * guard_interval_s(node.config.cluster.timing.heartbeat_ms))

    await asyncio.gather(repeat("guarding", guard, 1), repeat("repairing", resync, GUARDS_PER_REPAIR))
