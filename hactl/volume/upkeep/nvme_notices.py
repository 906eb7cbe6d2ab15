"""Has every handle verified at once when the kernel reports a change of NVMe reservations, instead of within a second.

A notice leads to the regular verification and to nothing else. Without notices (SCSI, an event that was lost while the
host was disconnected) that comes by itself.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from fencing.devices._nvme_host import FenceEvents, read_notifications
from fencing.errors import FencingError
from hactl.background import in_pool
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import NoticeReceived

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class NvmeNotices:
    """Runs on the event loop; what may block runs on a thread."""

    runtimes: Callable[[], Iterable[VolumeRuntime]]
    _events: FenceEvents | None = None
    _reading: dict[str, asyncio.Task[None]] = field(default_factory=dict)
    """By the name of the controller. A silent one keeps its thread, and never more than one."""

    def open(self) -> None:
        """Start to listen. If the kernel does not allow that, losses are noticed later, and nothing is less safe."""
        try:
            self._events = FenceEvents()
        except OSError as wrong:
            _log.info("NVMe reservation notifications are not available: %s", wrong)
            return
        asyncio.get_running_loop().add_reader(self._events.fileno(), self._ready)

    def close(self) -> None:
        if self._events is not None:
            asyncio.get_running_loop().remove_reader(self._events.fileno())
            self._events = None

    def _ready(self) -> None:
        assert self._events is not None
        found = self._events.drain()
        if not found:
            return
        _log.info("verifying now: %s", ", ".join(f"{name}: {why}" for name, why in sorted(found.items())))
        for runtime in self.runtimes():
            runtime.feed(NoticeReceived(now_ms=runtime.now_ms()))
        for name in found.keys() - self._reading.keys():
            self._reading[name] = asyncio.get_running_loop().create_task(self._read(name))

    async def _read(self, name: str) -> None:
        """Read and log the controller's notices: while its list is full it may send no further event."""
        try:
            for notice in await in_pool(lambda: list(read_notifications(name))):
                _log.info("nvme=%s %s", name, notice)
        except (FencingError, OSError) as wrong:
            _log.info("nvme=%s its reservation notifications cannot be read: %s", name, wrong)
        finally:
            del self._reading[name]
