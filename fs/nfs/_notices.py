"""Tells the clerks on a volume's clients when its phase changes (`hactl/clerk/phases.py`).

A clerk connects and only listens. Its connection is recorded like any other, so the next server wakes it. Nothing that
a clerk sends is read, and no volume waits for any of this.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable

from fs.kernel.threads._background import BackgroundThread

_log = logging.getLogger(__name__)

PORT = 7749
CLERKS_MAX = 2048
PER_HOST_MAX = 8
_KEEP_ALIVE_S = 10


class Notices:
    """Its state belongs to the background thread."""

    def __init__(self, volume: str, background: BackgroundThread, admits: Callable[[str], object]) -> None:
        self._volume = volume
        self._background = background
        self._admits = admits
        self._listener: socket.socket | None = None
        self._clerks: dict[socket.socket, str] = {}
        self._line = b""

    def open(self, family: socket.AddressFamily) -> None:
        """In the volume's namespace."""
        if self._listener is not None:
            return
        try:
            listener = self._listener = socket.create_server(("", PORT), family=family, backlog=CLERKS_MAX)
        except OSError as error:
            _log.warning("volume=%s cannot send notices to hactl-clerk: %s", self._volume, error)
            return
        listener.setblocking(False)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # connections inherit it
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            listener.setsockopt(socket.IPPROTO_TCP, option, _KEEP_ALIVE_S)
        self._background.watch(listener.fileno(), lambda: self._accept(listener))

    def hosts(self) -> frozenset[str]:
        """The addresses of the connected clerks. May be called by any thread."""
        return frozenset(self._clerks.copy().values())

    def tell(self, *, in_grace: bool) -> None:
        line = b"reclaiming\n" if in_grace else b"serving\n"
        if line != self._line:
            self._line = line
            self._background.soon(lambda: self._each(self._send))

    def close(self) -> None:
        listener, self._listener = self._listener, None
        if listener is not None:
            self._background.discard(listener.detach())
            self._background.soon(lambda: self._each(self._drop))

    def _each(self, do: Callable[[socket.socket], None]) -> None:
        for clerk in list(self._clerks):
            do(clerk)

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            clerk, (host, *_) = listener.accept()
            hosts = list(self._clerks.values())
            if not self._admits(host) or len(hosts) >= CLERKS_MAX or hosts.count(host) >= PER_HOST_MAX:
                clerk.close()
                return
            self._clerks[clerk] = host
            asyncio.get_running_loop().add_reader(clerk, self._drop, clerk)
            self._send(clerk)

    def _send(self, clerk: socket.socket) -> None:
        try:
            clerk.send(self._line, socket.MSG_DONTWAIT)
        except OSError:
            self._drop(clerk)

    def _drop(self, clerk: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(clerk)
        del self._clerks[clerk]
        clerk.close()
