"""Finds out when each host last received a segment from the previous server (pure).

A client's segments on its old connection, such as its answer to a tickle, echo the TCP timestamp of the last segment
that it received (RFC 7323). With `tcp_timestamps` set to 2, that is the sender's monotonic clock in milliseconds. The
record of clients has that clock's distance from the wall clock. A client cannot have known a file that changed later.
"""

from __future__ import annotations

import struct

from fs.peers import NFS_PORT

LISTEN_S = 30.0
"""A Linux client gives up a connection that is silent for one NFS lease."""
_GIVEN_UP_S = 5.0
_UNRECORDED_MS = 3000
"""The previous server has recorded a host whose replies were stalled for longer than this."""
_ROUNDING_MS = 2
_SYN, _ACK = 0x02, 0x10
_HEADER = struct.Struct("!HH8xBB6x")
"""The ports, the length of the header, and the flags."""
_TIMESTAMPS = b"\1\1\x08\x0a"
"""Two NOPs and the option's head, as RFC 7323 recommends, and as Linux sends it."""


class Echoes:
    """`clock_ms` is the previous server's wall clock minus its monotonic clock. A `key` stands for a host."""

    def __init__(self, clock_ms: int, now_ms: int) -> None:
        self._clock_ms, self._now_ms = clock_ms, now_ms
        self._heard_ms: dict[int, int | None] = {}
        """None stands for a host that uses no timestamps."""
        self._new: set[tuple[int, int]] = set()

    def see(self, key: int, segment: bytes) -> None:
        if len(segment) < _HEADER.size:
            return
        port, served, length, flags = _HEADER.unpack_from(segment)
        if flags & _SYN:
            self._new.add((key, port))
        elif served == NFS_PORT and flags & _ACK and (key, port) not in self._new:
            before_ms, options = self._heard_ms.setdefault(key, None), segment[_HEADER.size : _HEADER.size + 12]
            if len(options) == 12 and options.startswith(_TIMESTAMPS) and length >> 4 >= 8:
                # The timestamp wraps after 49 days, so the nearest time is meant.
                ahead_ms = (int.from_bytes(options[8:]) + self._clock_ms - self._now_ms + 2**31) % 2**32 - 2**31
                self._heard_ms[key] = max(self._now_ms + ahead_ms + _ROUNDING_MS, before_ms or 0)

    def heard_ms(self, key: int, late_s: float, recorded_ms: int | None = None) -> int | None:
        """Returns that time by the previous server's wall clock, for a host that has connected after `late_s`.

        That server may have recorded a time for a stalled host, but the host may have recovered since. A late host
        without either was cut off just before the end, and the other hosts show when that was."""
        if key in self._heard_ms or recorded_ms is not None:
            return self._heard_ms.get(key) or recorded_ms
        others = list(filter(None, self._heard_ms.values()))
        return max(others) - _UNRECORDED_MS if others and late_s > _GIVEN_UP_S else None
