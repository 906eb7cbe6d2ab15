"""Notices that a network interface of the host has changed, so that its volumes are checked at once."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable

_RTMGRP_LINK = 1
_PAUSE_S = 0.05
"""Limits the rate of checks on a host that creates many interfaces."""


async def watch_links(changed: Callable[[], None]) -> None:
    """Runs until it is cancelled. The messages are not decoded, because the check reads the present state."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE) as events:
        events.bind((0, _RTMGRP_LINK))
        while True:
            with contextlib.suppress(OSError):  # EAGAIN ends the backlog. ENOBUFS also means that something changed.
                await loop.sock_recv(events, 1)
                while events.recv(1):
                    pass
            changed()
            await asyncio.sleep(_PAUSE_S)
