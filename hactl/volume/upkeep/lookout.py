"""Watches all calm mirrors of this node together, so that none of them needs to poll.

A mirror is *stirred* when the kernel announces a change, when a sample of its devices is unusual, and when that sample
is late. Its keeper then examines everything itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from fs.mount._file_system import DeviceWatch
from hactl.volume.storage.mirror.deadline import IDLE_SAMPLE_S


class Lookout:
    """All methods run on the event loop."""

    def __init__(self) -> None:
        self._watched: dict[DeviceWatch, tuple[Callable[[], bool], Callable[[], None]]] = {}
        self._thread = ThreadPoolExecutor(1, "lookout")
        self._timer: asyncio.TimerHandle | None = None
        self._sampling = False

    @contextmanager
    def watching(self, watch: DeviceWatch, is_calm: Callable[[], bool], stir: Callable[[], None]) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        with closing(watch):
            loop.add_reader(watch.fileno(), lambda: stir() if watch.acknowledge() else None)
            self._watched[watch] = is_calm, stir
            self._timer = self._timer or loop.call_later(IDLE_SAMPLE_S, self._look)
            try:
                stir()  # Earlier changes were not announced.
                yield
            finally:
                del self._watched[watch]
                loop.remove_reader(watch.fileno())

    def _look(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(IDLE_SAMPLE_S, self._look) if self._watched else None
        for is_calm, stir in self._watched.values():
            if self._sampling or not is_calm():
                stir()
        if self._watched and not self._sampling:
            self._sampling = True
            self._thread.submit(self._sample, loop, {watch: stir for watch, (_, stir) in self._watched.items()})

    def _sample(self, loop: asyncio.AbstractEventLoop, watched: dict[DeviceWatch, Callable[[], None]]) -> None:
        """This runs on the thread. If it fails or hangs, every look stirs all mirrors."""
        for watch, stir in watched.items():
            if not watch.is_as_expected():
                loop.call_soon_threadsafe(stir)
        self._sampling = False
