"""A netlink socket that sends one request at a time and waits for its reply.

The messages are pyroute2's. Its IPRoute is not used: since 0.9 it runs an asyncio loop per socket, while here a socket
belongs to the namespace of the one thread that opened it, and the bytes of a message are handed to another process.
This module does not import pyroute2 either, because the recorder uses it.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from typing import Any

from fs.errors import Tolerated

_HEADER = struct.Struct("=LHHLL")
_REQUEST, _ACK, _DUMP = 0x1, 0x4, 0x300
_ERROR, _DONE = 2, 3
_TIMEOUT_S = 5.0


def open_socket(protocol: int = socket.NETLINK_ROUTE) -> socket.socket:
    """In the calling thread's network namespace."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
    sock.bind((0, 0))
    return sock


def build(kind: Any, *attributes: tuple[str, object], **fields: object) -> Any:
    """Returns a message of one of pyroute2's classes. The other fields are zero."""
    message = kind()
    message.update(fields, attrs=list(attributes))
    return message


def encode(message: Any, kind: int, flags: int, sequence: int = 1) -> bytes:
    message["header"].update(type=kind, flags=flags | _REQUEST, sequence_number=sequence, pid=0)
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
        self._request(message, kind, flags | _ACK)

    def get(self, message: Any, kind: int) -> Any | None:
        """None if there is no such object."""
        found = []
        with Tolerated(errno.ENODEV, errno.ENOENT):
            found = [_decode(message, data) for data in self._request(message, kind, _ACK)]
        return found[-1] if found else None

    def dump(self, message: Any, kind: int) -> list[Any]:
        """All objects of a kind."""
        return [_decode(message, data) for data in self._request(message, kind, _DUMP)]

    def dump_raw(self, payload: bytes, kind: int) -> list[bytes]:
        """The same without pyroute2. Each message of the reply has its header."""
        self._sequence += 1
        self.socket.send(_HEADER.pack(_HEADER.size + len(payload), kind, _REQUEST | _DUMP, self._sequence, 0) + payload)
        return list(self._reply())

    def _request(self, message: Any, kind: int, flags: int) -> list[bytes]:
        self._sequence += 1
        self.socket.send(encode(message, kind, flags, self._sequence))
        return list(self._reply())

    def _reply(self) -> Iterator[bytes]:
        """Yields each message. The end of a dump has an error number too."""
        while True:
            for kind, sequence, data in _split(self.socket.recv(1 << 17)):
                if sequence != self._sequence:
                    continue  # the late reply to a request that timed out
                if kind in (_ERROR, _DONE):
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
    """The errno of an NLMSG_ERROR or NLMSG_DONE message, positive; 0 is an acknowledgement."""
    return -int(struct.unpack_from("=i", message, _HEADER.size)[0])
