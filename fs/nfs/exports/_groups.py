"""Which groups a user is in, by this node's user database, in place of `rpc.mountd --manage-gids`.

A client with `sec=sys` can send 16 at most. The database may be a server that does not answer: so a thread of its own
asks it, and nothing waits for that thread.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import select
import threading
import time
from io import FileIO

_CHANNEL = "/proc/thread-self/net/rpc/auth.unix.gid/channel"
_LINE_BYTES = 64
_VALID_S = 1800
"""The kernel asks again after half of it, for users that are active."""


class GroupResponder:
    """That of one volume."""

    def __init__(self, volume: str) -> None:
        self._volume = volume
        self._stop: FileIO | None = None

    def start(self) -> None:
        """Worker thread only: the channel stays in the namespace where it was opened."""
        if self._stop is not None:
            return
        stopped, stop = os.pipe2(os.O_CLOEXEC)
        self._stop = FileIO(stop, "w")
        arguments = FileIO(_CHANNEL, "r+"), FileIO(stopped)
        threading.Thread(target=serve, args=arguments, name=f"groups-{self._volume}", daemon=True).start()

    def close(self) -> None:
        stop, self._stop = self._stop, None
        if stop is not None:
            stop.close()


def serve(channel: FileIO, stopped: FileIO) -> None:
    """Until the other end of `stopped` is closed."""
    poll = select.poll()
    poll.register(channel, select.POLLIN)
    poll.register(stopped, 0)
    with channel, stopped:
        while stopped.fileno() not in dict(poll.poll()):
            with contextlib.suppress(OSError, ValueError):  # the kernel dropped the request: nobody waits for the reply
                channel.write(answer(channel.read(_LINE_BYTES) or b""))


def answer(request: bytes) -> bytes:
    """Somebody whom this node does not know is in no group but the one that the client sends."""
    uid = int(request)
    groups: list[int] = []
    with contextlib.suppress(KeyError):
        user = pwd.getpwuid(uid)
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
    return f"{' '.join(map(str, (uid, int(time.time()) + _VALID_S, len(groups), *groups)))}\n".encode()
