"""A netlink socket that sends one request at a time and waits for its reply.

The messages are pyroute2's. Its IPRoute is not used: since 0.9 it runs an asyncio loop per socket, while here a socket
belongs to the namespace of the one thread that opened it, and the bytes of a message are handed to another process.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from typing import Any

from pyroute2.netlink import NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR

from fs.errors import Tolerated

_HEADER = struct.Struct("=LHHLL")
_TIMEOUT_S = 5.0


def open_socket(protocol: int = socket.NETLINK_ROUTE) -> socket.socket:
    """In the calling thread's network namespace."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
    sock.bind((0, 0))
    return sock


def encode(message: Any, kind: int, flags: int, sequence: int = 1) -> bytes:
    message["header"]["type"] = kind
    message["header"]["flags"] = flags | NLM_F_REQUEST
    message["header"]["sequence_number"] = sequence
    message["header"]["pid"] = 0
    message.encode()
    return bytes(message.data)


class NetlinkSocket:
    """The kernel's errors are raised as OSError."""

    def __init__(self, protocol: int = socket.NETLINK_ROUTE) -> None:
        self.socket = open_socket(protocol)
        self.socket.settimeout(_TIMEOUT_S)
        self._sequence = 0

    def close(self) -> None:
        self.socket.close()

    def change(self, message: Any, kind: int, flags: int = 0) -> None:
        """Returns when the kernel has confirmed it."""
        for _ in self._request(message, kind, flags | NLM_F_ACK):
            pass

    def get(self, message: Any, kind: int) -> Any | None:
        """None if there is no such object."""
        found = []
        with Tolerated(errno.ENODEV, errno.ENOENT):
            found = [_decode(message, data) for data in self._request(message, kind, NLM_F_ACK)]
        return found[-1] if found else None

    def dump(self, message: Any, kind: int) -> list[Any]:
        """All objects of a kind."""
        return [_decode(message, data) for data in self._request(message, kind, NLM_F_DUMP)]

    def _request(self, message: Any, kind: int, flags: int) -> Iterator[bytes]:
        """Yields each message of the reply."""
        self._sequence += 1
        self.socket.send(encode(message, kind, flags, self._sequence))
        while True:
            for reply_kind, sequence, data in _split(self.socket.recv(1 << 17)):
                if sequence != self._sequence:
                    continue  # the late reply to a request that timed out
                if reply_kind == NLMSG_DONE:
                    return
                if reply_kind == NLMSG_ERROR:
                    if error := error_of(data):
                        raise OSError(error, os.strerror(error))
                    return
                yield data


def _decode(like: Any, data: bytes) -> Any:
    message = type(like)(data)
    message.decode()
    return message


def _split(packet: bytes) -> Iterator[tuple[int, int, bytes]]:
    """(type, sequence number, whole message) of each message in a packet."""
    at = 0
    while at + _HEADER.size <= len(packet):
        length, kind, _, sequence, _ = _HEADER.unpack_from(packet, at)
        if length < _HEADER.size:
            return
        yield kind, sequence, packet[at : at + length]
        at += (length + 3) & ~3


def error_of(message: bytes) -> int:
    """The errno of an NLMSG_ERROR message, positive; 0 is an acknowledgement."""
    return -int(struct.unpack_from("=i", message, _HEADER.size)[0])
