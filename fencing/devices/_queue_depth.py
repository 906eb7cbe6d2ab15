"""Keeps this node's other commands away from a PREEMPT AND ABORT that goes to LIO.

LIO aborts the sender's own commands too, and then waits forever for the session's thread, in which it runs itself. Any
program may read a disk at any moment. With a queue depth of 1, the kernel sends no two commands together.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from fencing.devices import _device_mapper

_LIO = "LIO-ORG"
_USUAL_DEPTH = "32"
"""The default of open-iscsi. It replaces a depth of 1, which a process that was killed here would leave behind."""


@contextmanager
def one_command_at_a_time(name: str) -> Iterator[None]:
    """`name` is the kernel's name of a disk. Commands that were sent before may still be on their way."""
    with ExitStack() as restore:
        for path in _device_mapper.paths_of(name) or [name]:
            if (_device_mapper.SYS_BLOCK / path).exists() and _device_mapper.attribute(path, "device/vendor") == _LIO:
                depth = _device_mapper.attribute(path, "device/queue_depth")
                restore.callback(_set_depth, path, _USUAL_DEPTH if depth == "1" else depth)
                _set_depth(path, "1")
        yield


def _set_depth(path: str, depth: str) -> None:
    with suppress(OSError):  # The path is gone, or its driver has a fixed depth.
        (_device_mapper.SYS_BLOCK / path / "device/queue_depth").write_text(depth)
