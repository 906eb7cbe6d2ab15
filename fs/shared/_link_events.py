"""Notices changes of the network configuration, so that it is read at once, and only then.

An event only says "look again", and the caller reads the present state. So a lost or coalesced event (ENOBUFS) costs
nothing, and the order of the events does not matter.
"""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
from collections.abc import Callable

LINKS, FILTERS = 0x1, 0x8
ADDRESSES_AND_ROUTES = {4: 0x10 | 0x40, 6: 0x100 | 0x400}
RULES = {4: 0x80, 6: 0x40000}
"""These are groups of rtnetlink(7), some of them for each IP version."""
HOST_PATH = 77
"""hactld adds and removes a route with this protocol whenever a volume moves (`fs/address/links/_host_path.py`)."""
_KIND_AND_PROTOCOL = struct.Struct("=4xH15xB")
_NEW_ROUTE, _DELETED_ROUTE = 24, 25
_BYTES = 256
_PAUSE_S = 0.05
"""Limits the rate of checks on a host that creates many interfaces."""


def is_about_host_path(message: bytes) -> bool:
    return _KIND_AND_PROTOCOL.unpack_from(message) in ((_NEW_ROUTE, HOST_PATH), (_DELETED_ROUTE, HOST_PATH))


class NetworkEvents:
    """Watches the network namespace of the thread that creates it. One thread at a time may use it."""

    def __init__(self, groups: int, matters: Callable[[bytes], bool] = lambda message: True) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
        self._socket.bind((0, groups))
        self._matters, self._is_new = matters, True

    def fileno(self) -> int:
        return self._socket.fileno()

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
    import asyncio  # Node watch uses this module, and does without it.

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
