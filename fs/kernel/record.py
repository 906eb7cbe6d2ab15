"""A record that hactl keeps beside a volume's label: two copies, written in turn (pure).

An interrupted write leaves the copy before it whole. docs/internals/disk-format.md has the places and the format.
"""

from __future__ import annotations

import hashlib
import struct
from typing import NamedTuple

BLOCK_BYTES = 4096
COPIES = 2
MAGIC = b"HACTL-RECORD\r\n\x1a\n"

# magic, number of the write, bytes of the content; then the checksum of these and the content
_HEADER = struct.Struct("<16sQQ")
_CONTENT_OFFSET = _HEADER.size + hashlib.sha256().digest_size


class Room(NamedTuple):
    """Bytes `offset` to `offset + size` of a partition. Of several, each has the same: any one is enough."""

    partitions: tuple[str, ...]
    offset: int
    size: int
    reserved: int = 0
    """That many bytes at the end belong to another record. Both copies are shorter by as much, but do not move."""

    def split(self, size: int) -> tuple[Room, Room]:
        """The first `size` bytes, and the rest."""
        return self._replace(size=size), self._replace(offset=self.offset + size, size=self.size - size)


NO_ROOM = Room((), 0, 0)
_PEERS_BYTES = 512 << 10
"""Two copies of `peers.PEERS_MAX` IPv6 clients."""
_MONITORED_BYTES = 128 << 10


class VolumeRooms(NamedTuple):
    """The places for connected hosts, for NFSv4 clients that may reclaim, and for hosts with NFSv3 locks."""

    peers: Room
    clients: Room
    monitored: Room


def split_room(room: Room, *, nfs3: bool = False) -> VolumeRooms:
    """A volume with NFSv3 gives up part of the first record, which only serves to wake clients sooner."""
    peers, clients = room.split(_PEERS_BYTES)
    _, monitored = peers.split(_PEERS_BYTES - _MONITORED_BYTES)
    return VolumeRooms(peers._replace(reserved=_MONITORED_BYTES if nfs3 else 0), clients, monitored)


class Written(NamedTuple):
    """`number` grows with every write."""

    number: int
    content: bytes


def encode(copy: Written) -> bytes:
    """Whole blocks."""
    header = _HEADER.pack(MAGIC, copy.number, len(copy.content))
    data = header + hashlib.sha256(header + copy.content).digest() + copy.content
    return data.ljust(_whole_blocks(len(data)), b"\0")


def bytes_needed(head: bytes, size: int) -> int:
    """How much must be read to decode a copy, from its first block; it has `size` bytes at most."""
    magic, _, length = _HEADER.unpack_from(head)
    return min(size, _whole_blocks(_CONTENT_OFFSET + length)) if magic == MAGIC else BLOCK_BYTES


def decode(data: bytes) -> Written | None:
    """None: never written, or damaged."""
    header = data[: _HEADER.size]
    magic, number, length = _HEADER.unpack(header)
    content = data[_CONTENT_OFFSET : _CONTENT_OFFSET + length]
    digest = hashlib.sha256(header + content).digest()
    whole = magic == MAGIC and len(content) == length and data[_HEADER.size : _CONTENT_OFFSET] == digest
    return Written(number, content) if whole else None


def _whole_blocks(count: int) -> int:
    return -(-count // BLOCK_BYTES) * BLOCK_BYTES
