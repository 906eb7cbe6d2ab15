"""sunrpc's limit on the running requests of one connection. It applies to the whole host, so the lowest wish counts."""

from __future__ import annotations

import contextlib
import threading
from pathlib import Path

from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import CONNECTION_LIMIT
from fs.shared import _libc
from fs.shared._atomic_file import write_atomic


class ConnectionLimit:
    """May be used by any thread."""

    def __init__(self, original: Path) -> None:
        """While a limit is set, the file `original` keeps the administrator's value, also for the next hactld."""
        self._original = original
        self._lock = threading.Lock()
        self._wishes: dict[str, int] = {}

    def wish(self, volume: str, limit: int | None) -> None:
        with self._lock:
            for user in self._wishes:
                HOST.release(CONNECTION_LIMIT, user)
            self._wishes.pop(volume, None)
            if limit is not None:
                self._wishes[volume] = limit
                if not self._original.exists():
                    write_atomic(self._original, f"{HOST.read(CONNECTION_LIMIT)}\n", stable=False)
            with contextlib.suppress(FileNotFoundError):  # No limit was set.
                original = int(_libc.read_text(self._original))
                lowest = min(filter(None, (original, *self._wishes.values())), default=0)  # 0 means no limit.
                HOST.set(CONNECTION_LIMIT, lowest)
                for user in self._wishes:
                    HOST.watch(CONNECTION_LIMIT, user, lowest)
                if not self._wishes:
                    self._original.unlink()


HOST_LIMIT = ConnectionLimit(Path("/run/hactl/connection-limit"))
