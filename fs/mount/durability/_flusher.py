"""Flushes a file system soon after nfsd has executed an operation that leaves data dirty (`policy.py`)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from functools import partial

from fs.kernel import _libc
from fs.mount.durability import _threads
from fs.mount.durability.policy import count_nfs3_calls, count_operations

POLL_S = 0.05

_log = logging.getLogger(__name__)


def start(volume: str, operations: Sequence[int], flush: Callable[[], None]) -> None:
    """Must be called by the volume's worker thread, in whose network namespace nfsd counts."""
    _threads.start(f"flush-{volume}", partial(_run, volume, operations, flush))


def stop(volume: str) -> None:
    _threads.stop(f"flush-{volume}")


def _run(volume: str, operations: Sequence[int], flush: Callable[[], None], stopping: threading.Event) -> None:
    flushed, calls_before, failing = 0, 0, False
    while not stopping.wait(POLL_S):
        try:
            # nfsd counts an operation after executing it, so the flush covers all that were counted. It counts an
            # NFSv3 call beforehand, so that is counted again at the next poll.
            statistics = _statistics()
            calls = count_nfs3_calls(statistics, operations)
            executed, calls_before = count_operations(statistics, operations) + calls + calls_before, calls
            if executed != flushed:
                flush()
            flushed, failing = executed, False
        except (OSError, ValueError) as error:
            if not failing:
                _log.warning("volume=%s cannot flush punched holes and truncations: %s", volume, error)
            failing = True


def _statistics() -> str:
    try:
        return _libc.read_text("/proc/thread-self/net/rpc/nfsd")
    except FileNotFoundError:  # older kernels count for the whole host, in its network namespace
        return _libc.read_text("/proc/net/rpc/nfsd")
