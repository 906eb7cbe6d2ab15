"""Decodes a disk's label as docs/internals/disk-format.md describes it, without the product's code. Pure."""

import hashlib
import json
import struct
from collections.abc import Mapping
from dataclasses import dataclass

MIB = 1 << 20
COPY_OFFSETS = (MIB, MIB + (64 << 10))
COPY_BYTES = 16 << 10
BITMAP_OFFSET = MIB + (96 << 10)
BLANK, COMPLETE, COPYING = "blank", "complete", "copying"

_MAGIC = b"HACTL-LABEL\r\n\x1a\n\0"
_HEADER = struct.Struct("<16sIIQ")
_JSON_OFFSET = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Label:
    epoch: int
    seq: int
    owner: str
    wwid: str
    """The member that carries this label."""
    states: Mapping[str, str]
    """The state of each member, by its WWID."""

    @property
    def age(self) -> tuple[int, int]:
        return self.epoch, self.seq


def decode(copy: bytes) -> Label | None:
    """Returns None unless the copy is the intact label of a mirror."""
    if not copy.startswith(_MAGIC):
        return None
    text = copy[_JSON_OFFSET : _JSON_OFFSET + _HEADER.unpack_from(copy)[2]]
    if hashlib.sha256(copy[: _HEADER.size] + text).digest() != copy[_HEADER.size : _JSON_OFFSET]:
        return None
    fields = json.loads(text)
    if not fields.get("states"):
        return None
    wwids = fields["wwids"]
    states = dict(zip(wwids, fields["states"], strict=True))
    return Label(
        epoch=fields["epoch"], seq=fields["seq"], owner=fields["owner"], wwid=wwids[fields["member"]], states=states
    )


def newest(*labels: Label | None) -> Label | None:
    return max(filter(None, labels), key=lambda label: label.age, default=None)
