"""Requests that show whether nfsd and the file system respond. Each may stay unanswered without blocking its caller."""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path

from fs.kernel.threads._pool import POOL
from fs.nfs.load.requests import NULL_REPLY_BYTES, null_call
from fs.peers import NFS_PORT

_WAIT_S = 0.05
"""A reply that takes longer is collected by the next call."""
_CALLS_PER_CONNECTION = 6
"""A new connection also tests the listener, but costs more than a request."""
_LAST_DATA_RECEIVED = struct.Struct("=52xI")  # tcpi_last_data_recv, in ms ago


def _timeval(seconds: float) -> bytes:
    return struct.pack("ll", *divmod(round(seconds * 1e6), 10**6))


class NfsProbe:
    """Sends NFS NULL requests over the loopback interface of the network namespace that `inside` enters.

    An nfsd thread must be free to reply. Any other NFSv4.1 request needs a session, which would make hactld a client
    that the next primary waits for."""

    def __init__(
        self, ip_version: int, nfs_version: int = 4, inside: Callable[[], AbstractContextManager[None]] = nullcontext
    ) -> None:
        self._inside = inside
        self._call = null_call(nfs_version)
        self._server = ("127.0.0.1" if ip_version == 4 else "::1", NFS_PORT)
        self._family = socket.AF_INET if ip_version == 4 else socket.AF_INET6
        self._connection: socket.socket | None = None
        self._calls = 0
        self._missing_bytes = 0
        self._sent_s = 0.0

    @property
    def waiting(self) -> bool:
        return self._missing_bytes > 0

    def wait_s(self) -> float | None:
        """Sends a request unless one is waiting. Returns how long its reply took, or None if that has not arrived."""
        earlier = bool(self._missing_bytes)
        try:
            if self._connection is None:
                self._connection = self._connect()
            if not self._missing_bytes:
                self._sent_s = time.monotonic()
                self._connection.sendall(self._call)
                self._missing_bytes, self._calls = NULL_REPLY_BYTES, self._calls + 1
            while self._missing_bytes:
                received = self._connection.recv(2 * NULL_REPLY_BYTES)  # The refusal of a version is longer.
                if not received:
                    raise ConnectionResetError
                self._missing_bytes = max(0, self._missing_bytes - len(received))
            wait_s = time.monotonic() - self._sent_s
            if earlier:  # The reply may have been lying in the socket.
                info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED.size)
                wait_s = max(_WAIT_S, wait_s - _LAST_DATA_RECEIVED.unpack(info)[0] / 1000)
        except BlockingIOError:
            return None
        except OSError:
            self.close()
            return None
        if self._calls >= _CALLS_PER_CONNECTION:
            self.close()
        return wait_s

    def _connect(self) -> socket.socket:
        """The kernel's own timeouts save the `poll` that Python would make before each call."""
        with self._inside():
            connection = socket.socket(self._family)
        try:
            for option in (socket.SO_SNDTIMEO, socket.SO_RCVTIMEO):
                connection.setsockopt(socket.SOL_SOCKET, option, _timeval(_WAIT_S))
            connection.connect(self._server)
        except OSError:
            connection.close()
            raise
        return connection

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self._calls = self._missing_bytes = 0
        if connection is not None:
            connection.close()


class WriteProbe:
    """Finds out whether a file system is frozen, without writing to it.

    Linux has no call that reports this. setxattr(2) waits for write access to the mount, as a client's write does. It
    then refuses a malformed capability before it locks the inode (`vfs_setxattr` in fs/xattr.c). That matters in an
    adopted file system, where a request that hangs may hold the lock of this directory."""

    def __init__(self, mount_point: Path) -> None:
        self._mount_point = mount_point
        self._request: Future[None] | None = None

    def answered(self) -> bool:
        """Starts a request unless one is waiting, and returns whether it has ended."""
        if self._request is None or self._request.done():
            self._request = POOL.submit(self._ask)
        return bool(wait([self._request], _WAIT_S).done)

    def _ask(self) -> None:
        with suppress(OSError):
            os.setxattr(self._mount_point, "security.capability", b"invalid")
