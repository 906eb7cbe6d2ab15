"""Sends the renewals of `silence.py` to the nfsd of this process's namespace, without waiting for it."""

from __future__ import annotations

import socket
from collections.abc import Collection

from fs.nfs.tracking.entries import ClientInfo
from fs.nfs.tracking.silence import renewal_call
from fs.peers import NFS_PORT

_HOSTS = "/proc/thread-self/net/rpc/auth.unix.ip/channel"
_LOOPBACKS = ("127.0.0.1", "::1")
_ADMISSION = "nfsd {} 2147483647 recorder\n"
"""nfsd refuses every request from an address without a domain. Nothing is exported to this domain."""
_SEND_S = 0.2


class Renewals:
    """The connection stays open, because nfsd discards the unread requests of one that is closed."""

    def __init__(self) -> None:
        self._connection: socket.socket | None = None

    def send(self, clients: Collection[ClientInfo]) -> None:
        """If that fails, the clients still keep their state until it is needed for others."""
        loopback = _LOOPBACKS[any(":" in client.address for client in clients)]
        try:
            with open(_HOSTS, "wb", buffering=0) as hosts:  # hactld may have flushed the entry.
                hosts.write(_ADMISSION.format(loopback).encode())
            connection = self._usable() or socket.create_connection((loopback, NFS_PORT), _SEND_S)
            self._connection = connection
            connection.settimeout(_SEND_S)
            connection.sendall(b"".join(map(renewal_call, clients)))
        except OSError:
            self._close()

    def _usable(self) -> socket.socket | None:
        """Discards the replies."""
        if self._connection is not None:
            self._connection.setblocking(False)
            try:
                while self._connection.recv(1 << 16):
                    pass
            except BlockingIOError:
                return self._connection
            except OSError:
                pass
            self._close()
        return None

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
