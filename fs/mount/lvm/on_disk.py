"""Reads the committed metadata of an LVM physical volume (pure). Whatever is unusual raises ValueError.

Sources: lib/label/label.h, lib/format_text/layout.h and libdm/libdm-config.c of LVM 2.03.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

Section = dict[str, Any]
ReadFunction = Callable[[int, int], bytes]
"""Takes an offset and a number of bytes."""

_SECTOR = 512
_LABEL = struct.Struct("<8s8xII8s")
_PV_HEADER = struct.Struct("<32s8x")
_AREA = struct.Struct("<QQ")
# checksum, magic, version, start, size; then offset, size, checksum and flags of the committed text, and the offset of
# a precommitted one
_AREA_HEADER = struct.Struct("<I16sIQQQQIIQ")
_MAGIC = b" LVM2 x[5A%r0N*>"
_TEXT_BYTES_MAX = 1 << 20
_TOKEN = re.compile(r'#.*|("(?:[^"\\]|\\.)*"|[^\s{}\[\],="#]+|[^\s,])')


class PhysicalVolume(NamedTuple):
    uuid: str
    """Without dashes."""
    text: str


def checksum(data: bytes) -> int:
    return zlib.crc32(data, 0xF597A6CF ^ 0xFFFFFFFF) ^ 0xFFFFFFFF


def physical_volume(read: ReadFunction) -> PhysicalVolume:
    try:
        uuid, start = _label(read(_SECTOR, _SECTOR))
        return PhysicalVolume(uuid, _text(read, start))
    except (struct.error, IndexError) as error:
        raise ValueError("its label is incomplete") from error


def _label(sector: bytes) -> tuple[str, int]:
    """Returns the UUID and the start of the first metadata area."""
    magic, expected, at, kind = _LABEL.unpack_from(sector)
    if (magic, kind, expected) != (b"LABELONE", b"LVM2 001", checksum(sector[20:])):
        raise ValueError("it has no valid label")
    starts = [_AREA.unpack_from(sector, each)[0] for each in range(at + _PV_HEADER.size, _SECTOR - 16, _AREA.size)]
    # The list of data areas comes first, and ends with a zero.
    return _PV_HEADER.unpack_from(sector, at)[0].decode("ascii"), starts[starts.index(0) + 1]


def _text(read: ReadFunction, start: int) -> str:
    header = read(start, _SECTOR)
    expected, magic, version, own_start, size, at, length, of_text, flags, pending = _AREA_HEADER.unpack_from(header)
    if (expected, magic, version, own_start) != (checksum(header[4:]), _MAGIC, 1, start):
        raise ValueError("it has no valid metadata area")
    if flags or pending or not (_SECTOR <= at < size and 0 < length <= _TEXT_BYTES_MAX):
        raise ValueError("it has no metadata, or a change of them was interrupted")
    text = read(start + at, min(length, size - at))
    if len(text) < length:  # The area is a ring buffer behind its header.
        text += read(start + _SECTOR, length - len(text))
    if checksum(text) != of_text:
        raise ValueError("its metadata have a wrong checksum")
    return text.rstrip(b"\0").decode(errors="replace")


def parse(text: str) -> Section:
    """Sections become dictionaries. Escapes in strings are kept."""
    try:
        return _section(deque([*filter(None, _TOKEN.findall(text)), "}"]).popleft)
    except (IndexError, RecursionError) as error:
        raise ValueError("its metadata are incomplete") from error


def _section(take: Callable[[], str]) -> Section:
    found: Section = {}
    for name in iter(take, "}"):
        found[name] = _section(take) if take() == "{" else _value(take(), take)
    return found


def _value(token: str, take: Callable[[], str]) -> object:
    if token == "[":
        return [_value(each, take) for each in iter(take, "]")]
    return token[1:-1] if token.startswith('"') else int(token)
