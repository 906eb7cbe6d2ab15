"""Threads that last as long as a mount, which can outlive the service that made it."""

from __future__ import annotations

import threading
from collections.abc import Callable

_running: dict[str, tuple[threading.Thread, threading.Event]] = {}


def start(name: str, run: Callable[[threading.Event], None]) -> None:
    """Does nothing if the thread exists. It inherits the caller's network namespace, and ends when its event is set."""
    if name not in _running:
        stopping = threading.Event()
        thread = threading.Thread(target=run, args=(stopping,), name=name, daemon=True)
        thread.start()
        _running[name] = thread, stopping


def stop(name: str) -> None:
    """Waits for a flush or a checkpoint in progress, which keeps the mount busy."""
    if name in _running:
        thread, stopping = _running.pop(name)
        stopping.set()
        thread.join()
