"""One step of the work that a primary does on its mounted volume."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from fs._service import VolumeService
from fs.mount._file_system import MAKE_WITHIN_S
from hactl.volume.local import LocalVolume

T = TypeVar("T")


async def step(volume: LocalVolume, call: Callable[[VolumeService], T]) -> T:
    """Raises RequestRefused unless the volume is served. It then stays mounted until the call has ended."""
    executor = volume.runtime.executor
    if not volume.served:
        raise volume.node.not_served(volume.label.volume)
    return await executor.on_long(lambda service: executor.within(MAKE_WITHIN_S, lambda: call(service)))
