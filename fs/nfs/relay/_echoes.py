"""Receives copies of the TCP segments that `echoes.py` needs, from the hosts that have not connected again yet."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable
from contextlib import suppress

from fs.nfs.relay.echoes import LISTEN_S, Echoes
from fs.nfs.relay.hosts import key_of, program
from fs.shared import _libc

_HEADERS_BYTES = 128


class OldSegments:
    """Only one thread may use it. The socket makes the kernel look at every segment, so it is closed soon."""

    def __init__(self, ip_version: int, keys: Iterable[int], clock_ms: int) -> None:
        self._ip_version, self._awaited = ip_version, set(keys)
        self._echoes, self._began_s = Echoes(clock_ms, time.time_ns() // 10**6), time.monotonic()
        family = socket.AF_INET if ip_version == 4 else socket.AF_INET6
        self._socket = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_TCP)
        self._follow_awaited()

    def _follow_awaited(self) -> None:
        if not self._awaited or time.monotonic() > self._began_s + LISTEN_S:
            self._awaited.clear()
            self._socket.close()
        else:
            _libc.attach_filter(self._socket, program(self._ip_version, self._awaited, _HEADERS_BYTES))

    def read(self) -> None:
        """Must be called every few seconds."""
        if self._awaited:
            self._receive()
            self._follow_awaited()

    def _receive(self) -> None:
        with suppress(BlockingIOError):
            while True:
                packet, source = self._socket.recvfrom(_HEADERS_BYTES)
                if (key := key_of(source[0])) in self._awaited:
                    self._echoes.see(key, packet[4 * (packet[0] & 0xF) :] if self._ip_version == 4 else packet)

    def heard_ms(self, key: int, recorded_ms: int | None) -> int | None:
        """Must be called when the host has connected. See `Echoes.heard_ms`."""
        if key in self._awaited:
            self._receive()
            self._awaited.remove(key)
            self._follow_awaited()
        return self._echoes.heard_ms(key, time.monotonic() - self._began_s, recorded_ms)

    def close(self) -> None:
        self._socket.close()
