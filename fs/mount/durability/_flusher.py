"""Flushes a file system soon after nfsd has executed an operation that leaves data dirty (`policy.py`)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from fs.kernel.threads._periodic import JOBS
from fs.mount.durability.policy import count_nfs3_calls, count_operations
from fs.shared import _libc

POLL_S = 0.05

_log = logging.getLogger(__name__)


def start(volume: str, operations: Sequence[int], flush: Callable[[], None]) -> None:
    """Must be called by the volume's worker thread, in whose network namespace nfsd counts."""
    JOBS.start(f"flush-{volume}", _Flusher(volume, operations, flush, threading.get_native_id()).step, POLL_S)


def stop(volume: str) -> None:
    JOBS.stop(f"flush-{volume}")


@dataclass(slots=True)
class _Flusher:
    volume: str
    operations: Sequence[int]
    flush: Callable[[], None]
    worker_id: int
    _flushed: int = 0
    _calls_before: int = 0
    _is_failing: bool = False

    def step(self) -> float:
        try:
            # nfsd counts an operation after executing it, so the flush covers all that were counted. It counts an
            # NFSv3 call beforehand, so that is counted again at the next poll.
            statistics = _statistics(self.worker_id)
            calls = count_nfs3_calls(statistics, self.operations)
            executed = count_operations(statistics, self.operations) + calls + self._calls_before
            self._calls_before = calls
            if executed != self._flushed:
                self.flush()
            self._flushed, self._is_failing = executed, False
        except (OSError, ValueError) as error:
            if not self._is_failing:
                _log.warning("volume=%s cannot flush punched holes and truncations: %s", self.volume, error)
            self._is_failing = True
        return POLL_S


def _statistics(thread_id: int) -> str:
    try:
        return _libc.read_text(f"/proc/self/task/{thread_id}/net/rpc/nfsd")
    except FileNotFoundError:  # Older kernels count for the whole host, in its network namespace.
        return _libc.read_text("/proc/net/rpc/nfsd")
