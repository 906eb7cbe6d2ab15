"""Heartbeats that carry only what changed: for clusters with non-voters, whose whole status would not fit a packet.

    kind 1 | length of changes 2 | number 4 | entry and pulse about the reader | has 4 | version 4 | digest 4 | changes

What a status says to everybody is a table of rows: its head, its orders, one row for each node. The table's version
grows with each change. Every heartbeat says which version of the reader's table its sender `has`, and carries the rows
that changed since the version that the reader last reported: none, while nothing happens. So any one heartbeat that
arrives gives the reader the sender's whole status, as those of `heartbeat.py` do, and no rule has to tell them apart.
The digest proves it; a reader that finds another one takes nothing from that heartbeat, and reports that it has none.

The age of a promise against a third node is the one that it had when its row was made. Read later it is too small,
which only lengthens a wait (R5).
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass, field

from nodewatch.wire.heartbeat import (
    DELTA,
    DELTA_PING,
    ENTRY,
    HEAD,
    PULSE,
    START,
    Malformed,
    NodeStatus,
    PeerEntry,
    Pulse,
    encode_status,
    with_entries,
)

_VERSIONS = struct.Struct(">III")
_ROW = struct.Struct(">HH")
_HEAD_ROW, _ORDERS_ROW = 0, 0xFFFF
"""The others have the number of their node."""
_PULSE_AT = START.size + ENTRY.size
_VERSIONS_AT = _PULSE_AT + PULSE.size
_CHANGES_AT = _VERSIONS_AT + _VERSIONS.size
_TABLE_BYTES_MAX = 1 << 16


def _digest(rows: dict[int, bytes]) -> int:
    return zlib.crc32(b"".join([rows[key] for key in sorted(rows)]))


@dataclass(slots=True, eq=False)
class SentTable:
    """That of this process. A row that is no more stays, empty."""

    version: int = 0
    _digest: int = 0
    _status: NodeStatus | None = None
    _rows: dict[int, bytes] = field(default_factory=dict)
    _changed: dict[int, int] = field(default_factory=dict)
    """With which version."""
    _changes: dict[int, bytes] = field(default_factory=dict)
    """Since a version, as they are sent."""

    def update(self, status: NodeStatus, pulses: list[Pulse]) -> None:
        if status == self._status:
            return
        self._status, whole = status, encode_status(status._replace(entries=()))
        rows = dict.fromkeys(self._rows, b"")
        rows[_HEAD_ROW], rows[_ORDERS_ROW] = whole[: HEAD.size], whole[HEAD.size :]
        for entry, pulse in zip(status.entries, pulses, strict=True):
            row = ENTRY.pack(*PeerEntry(entry.number, entry.flags, 0, entry.mark, entry.restored, 0, 0))
            before = self._rows.get(entry.number, b"")
            rows[entry.number] = before if before.startswith(row) else row + PULSE.pack(0, 0, pulse.age_ms)
        if changed := [key for key, row in rows.items() if row != self._rows.get(key)]:
            self.version += 1
            self._changed |= dict.fromkeys(changed, self.version)
            self._rows, self._digest, self._changes = rows, _digest(rows), {self.version: b""}

    def encode(self, entry: PeerEntry, pulse: Pulse, *, since: int, has: int, number: int, ping: bool) -> bytes:
        """For the node of that entry, which has version `since`."""
        changes = self._changes.get(since)
        if changes is None:
            rows = [_ROW.pack(key, len(row)) + row for key, row in self._rows.items() if self._changed[key] > since]
            changes = self._changes[since] = zlib.compress(b"".join(rows))
        start = START.pack(DELTA_PING if ping else DELTA, len(changes), number & 0xFFFFFFFF)
        versions = _VERSIONS.pack(has, self.version, self._digest)
        return start + ENTRY.pack(*entry) + PULSE.pack(*pulse) + versions + changes


def about_reader(body: bytes) -> tuple[PeerEntry, Pulse]:
    """Raises Malformed."""
    if len(body) < _CHANGES_AT or len(body) != _CHANGES_AT + START.unpack_from(body)[1]:
        raise Malformed(f"a heartbeat of {len(body)} bytes")
    return PeerEntry._make(ENTRY.unpack_from(body, START.size)), Pulse._make(PULSE.unpack_from(body, _PULSE_AT))


@dataclass(slots=True, eq=False)
class ReceivedTable:
    """That of one process of a peer."""

    version: int = 0
    peer_has: int = 0
    """Which version of this process's table."""
    _digest: int | None = None
    _rows: dict[int, bytes] = field(default_factory=dict)
    _head: bytes = b""
    _rest: bytes = b""
    _pulses: bytes = b""

    def read(self, body: bytes, me: int, generation: int) -> tuple[bytes, bytes]:
        """As `heartbeat.split_heartbeat` of the whole one. Only for the newest heartbeat. Raises Malformed."""
        entry, _ = about_reader(body)
        if entry.number != me:
            raise Malformed(f"a heartbeat for node {entry.number}")
        has, version, digest = _VERSIONS.unpack_from(body, _VERSIONS_AT)
        self.peer_has = has if entry.generation == generation else 0
        if (version, digest) != (self.version, self._digest):
            rows = self._rows | _decode_rows(body[_CHANGES_AT:])
            if _digest(rows) != digest or not {_HEAD_ROW, _ORDERS_ROW} <= rows.keys():
                self.version, self._digest, self._rows = 0, None, {}
                raise Malformed("changes to a status that is not known here")
            others = [row for key, row in rows.items() if row and key not in (_HEAD_ROW, _ORDERS_ROW, me)]
            self._head = with_entries(rows[_HEAD_ROW], len(others) + 1)
            self.version, self._digest, self._rows = version, digest, rows
            self._rest = b"".join([row[: ENTRY.size] for row in others]) + rows[_ORDERS_ROW]
            self._pulses = b"".join([row[ENTRY.size :] for row in others])
        return self._head + body[START.size : _PULSE_AT] + self._rest, body[_PULSE_AT:_VERSIONS_AT] + self._pulses


def _decode_rows(changes: bytes) -> dict[int, bytes]:
    rows, at = {}, 0
    try:
        plain = zlib.decompressobj().decompress(changes, _TABLE_BYTES_MAX)
        while at < len(plain):
            key, size = _ROW.unpack_from(plain, at)
            at += _ROW.size + size
            rows[key] = plain[at - size : at]
    except (zlib.error, struct.error) as error:
        raise Malformed(f"changes that cannot be read: {error}") from error
    return rows
