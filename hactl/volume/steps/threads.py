"""Runs the blocking calls of one volume, and owns the `VolumeService` that they use.

A blocked system call cannot be cancelled, so the volume has separate queues on the node's pool: one for its disks,
and one for long operations such as a resize. The calls for its file system and export have a thread of their own, which
lives in the volume's namespaces. A verification never waits for an unmount that hangs, and a repair never waits for a
resize.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Lock
from typing import Any, TypeVar

from fs._service import VolumeService
from fs.kernel.threads._pool import CallQueue
from hactl.volume.steps.activity import ThreadActivity
from hactl.volume.timeline import Timeline

T = TypeVar("T")


class BlockingCalls:
    def __init__(
        self, volume: str, make_service: Callable[[], VolumeService], settings: Callable[[], object], timeline: Timeline
    ) -> None:
        """`settings` returns what a service is made from. Another value needs another service."""
        self.timeline = timeline
        self._now_s = timeline.clock.monotonic_s
        self._make_service, self._settings = make_service, settings
        self._made_with: object = None
        self._prepared_with: object = None
        self._service: VolumeService | None = None
        self._making = Lock()
        self._long_calls: set[asyncio.Future[Any]] = set()
        self._busy_until_s, self._disk_free_s = 0.0, self._now_s()
        self._disk_queue, self._long_queue = CallQueue(), CallQueue()
        self._activity = ThreadActivity(self._now_s)
        self._service_thread = ThreadPoolExecutor(1, f"fs-{volume}", initializer=self._activity.attach)

    async def on_disk(self, call: Callable[[], T]) -> T:
        def timed() -> T:
            self._disk_free_s = math.inf
            try:
                return call()
            finally:
                self._disk_free_s = self._now_s()

        return await asyncio.get_running_loop().run_in_executor(self._disk_queue, timed)

    def disk_free_ms(self) -> int:
        """Returns for how long no call has been waiting for the disks. Time in a queue is not such a wait."""
        return int(max(0.0, self._now_s() - self._disk_free_s) * 1000)

    async def on_service(self, call: Callable[[VolumeService], T]) -> T:
        """Runs the call on the volume's worker thread, in the volume's namespace."""

        def in_namespace() -> T:
            service = self._made()
            service.namespace.enter()
            return call(service)

        return await asyncio.get_running_loop().run_in_executor(self._service_thread, in_namespace)

    async def on_long(self, call: Callable[[VolumeService], T]) -> T:
        """For a call that may take minutes. A planned move waits for it while clients are still served."""
        return await asyncio.shield(self.start_long(call))

    def start_long(self, call: Callable[[VolumeService], T]) -> asyncio.Future[T]:
        future = asyncio.get_running_loop().run_in_executor(self._long_queue, lambda: call(self._made()))
        self._long_calls.add(future)
        future.add_done_callback(self._long_calls.discard)
        return future

    @property
    def busy(self) -> bool:
        """A long call is running."""
        return bool(self._long_calls)

    async def finish_long_calls(self) -> None:
        while self._long_calls:
            await asyncio.wait(self._long_calls)

    async def timed(self, name: str, call: Callable[[VolumeService], None]) -> None:
        with self.timeline.time(name):
            await self.on_service(call)

    def _made(self) -> VolumeService:
        """Made on a thread, when it is first needed: to find a partition may wait for a path."""
        with self._making:
            if self._service is None:
                self._made_with = self._settings()
                self._service = self._make_service()
            return self._service

    async def prepare(self) -> None:
        """What a take needs that takes neither the disk nor the right to serve."""
        await asyncio.get_running_loop().run_in_executor(self._service_thread, lambda: self._renewed().prepare())
        self._prepared_with = self._made_with

    @property
    def is_prepared(self) -> bool:
        """Whether `prepare` has succeeded with the newest settings that this node has read."""
        return self._prepared_with == self._settings()

    def _renewed(self) -> VolumeService:
        """A service with the newest settings. Only while nothing of the volume is mounted here."""
        with self._making:
            if self._service is not None and self._made_with != self._settings():
                outdated, self._service = self._service, None
                outdated.close()
        return self._made()

    def close(self) -> None:
        """Closes the descriptors, and leaves the volume in service."""
        if self._service is not None:
            self._service.close()

    def within(self, limit_s: float, call: Callable[[], T]) -> T:
        self.begin_busy(limit_s)
        try:
            return call()
        finally:
            self.end_busy()

    def begin_busy(self, limit_s: float) -> None:
        """This time counts as progress of a planned move."""
        self._busy_until_s = self._now_s() + limit_s

    def end_busy(self) -> None:
        """What hangs afterwards is no progress. The count never returns to a value that the leader has seen."""
        self._busy_until_s = min(self._now_s(), self._busy_until_s)
