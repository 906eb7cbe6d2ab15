"""Flushes a file system soon after nfsd has executed an operation that leaves data dirty (`policy.py`)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence

from fs.kernel import _libc
from fs.mount.durability.policy import count_nfs3_calls, count_operations

POLL_S = 0.05

_log = logging.getLogger(__name__)


_running: dict[str, _Flusher] = {}
"""By volume. A flusher lasts as long as the mount, which can outlive the service that made it."""


def start(volume: str, operations: Sequence[int], flush: Callable[[], None]) -> None:
    """Call it on the volume's worker thread, whose network namespace the new thread inherits."""
    if volume not in _running:
        _running[volume] = _Flusher(volume, operations, flush)


def stop(volume: str) -> None:
    """Waits for a flush in progress, which keeps the mount busy."""
    if flusher := _running.pop(volume, None):
        flusher.stop()


class _Flusher:
    def __init__(self, volume: str, operations: Sequence[int], flush: Callable[[], None]) -> None:
        self._volume = volume
        self._operations = operations
        self._flush = flush
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"flush-{volume}", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        flushed, calls_before, failing = 0, 0, False
        while not self._stopping.wait(POLL_S):
            try:
                # nfsd counts an operation after executing it, so the flush covers all that were counted. It counts an
                # NFSv3 call beforehand, so that is counted again at the next poll.
                statistics = _statistics()
                calls = count_nfs3_calls(statistics, self._operations)
                executed, calls_before = count_operations(statistics, self._operations) + calls + calls_before, calls
                if executed != flushed:
                    self._flush()
                flushed, failing = executed, False
            except (OSError, ValueError) as error:
                if not failing:
                    _log.warning("volume=%s cannot flush punched holes and truncations: %s", self._volume, error)
                failing = True


def _statistics() -> str:
    try:
        return _libc.read_text("/proc/thread-self/net/rpc/nfsd")
    except FileNotFoundError:  # older kernels count for the whole host, in its network namespace
        return _libc.read_text("/proc/net/rpc/nfsd")
