"""Notices changes of the network configuration, so that it is read at once, and only then."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable

LINKS, FILTERS = 0x1, 0x8
ADDRESSES_AND_ROUTES = {4: 0x10 | 0x40, 6: 0x100 | 0x400}
RULES = {4: 0x80, 6: 0x40000}
"""These are groups of rtnetlink(7), some of them for each IP version."""
_BYTES = 256
_PAUSE_S = 0.05
"""Limits the rate of checks on a host that creates many interfaces."""


class NetworkEvents:
    """Watches the network namespace of the thread that creates it. One thread at a time may use it."""

    def __init__(self, groups: int, matters: Callable[[bytes], bool] = lambda message: True) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
        self._socket.bind((0, groups))
        self._matters, self._is_new = matters, True

    def changed(self) -> bool:
        """Returns whether the state may differ from the last call. It must be called BEFORE the state is read."""
        changed, self._is_new = self._is_new, False
        while True:
            try:
                changed |= self._matters(self._socket.recv(_BYTES))
            except BlockingIOError:
                return changed
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                changed = True  # Notifications were lost.

    def close(self) -> None:
        self._socket.close()


async def watch_links(changed: Callable[[], None]) -> None:
    """Runs until it is cancelled. The messages are not decoded, because the check reads the present state."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE) as events:
        events.bind((0, LINKS))
        while True:
            with contextlib.suppress(OSError):  # EAGAIN ends the backlog. ENOBUFS also means that something changed.
                await loop.sock_recv(events, 1)
                while events.recv(1):
                    pass
            changed()
            await asyncio.sleep(_PAUSE_S)
