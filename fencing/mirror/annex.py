"""What the owner of a mirror records behind the label. Pure.

The annex holds only what the mirror can do without, so a new field needs no new label format. A label that was stored
by a release up to 0.3.0 has no annex, and counts as having an empty one.
"""

from __future__ import annotations

import hashlib
import json
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import NamedTuple

MAGIC = b"HACTL-ANNEX\0"
HEADER = struct.Struct("<12sI32s")
"""The magic, the length of the JSON, and a SHA-256 of the label's checksum and the JSON."""
BRANCHES_MAX, _BRANCHES_PINNED = 32, 8
_MERGED = "?"


class Branch(NamedTuple):
    """The labels from `first_seq` up to the next branch. The token is random."""

    first_seq: int
    token: str


class LegFault(NamedTuple):
    failures: int
    reason: str
    unix_s: int
    """When the leg was last dropped, or became complete again."""
    out: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Annex:
    history: tuple[Branch, ...] = ()
    committed: int = 0
    """The `seq` of the newest label that was known to be committed when this one was made."""
    data_unix_s: Mapping[str, int] = field(default_factory=dict)
    """When each leg was last complete."""
    pair: tuple[str, ...] = ()
    """A member and its replacement, which share one vote."""
    faults: Mapping[str, LegFault] = field(default_factory=dict)
    unequal_from: int = 0
    """From this byte on, the legs may differ in unused blocks. 0 means nowhere. Below a snapshot pool, that is
    permanent, and only makes 0.5.0 equalize them."""
    scheduled_from_unix_s: int = 0
    compared_unix_s: int = 0
    differing_bytes: int = 0
    differing_at: tuple[int, ...] = ()
    """Some of the blocks that differ, in bytes."""
    suspect: tuple[str, ...] = ()
    """While the legs differ: the leg that is not read, and the reason."""
    compare_from: int = 1
    """A comparison is due from this byte on. 0 means that none is. Releases up to 0.4.0 did not verify their copies
    and did not store this field, so its default makes the next owner compare everything."""
    compare_next: tuple[tuple[int, int], ...] = ()
    """The ranges that are due, if a comparison does not take them in ascending order. `compare_from` covers them."""
    returned_unix_s: Mapping[str, int] = field(default_factory=dict)
    """When each leg came back without proof of its continuity, since the legs were last known to be equal."""
    unverified: tuple[tuple[int, int], ...] = ()
    """The ranges of bytes that md may have counted as copied, although hactld has not verified them."""
    filled: Mapping[str, int] = field(default_factory=dict)
    """The byte up to which a blank leg has all used chunks that md has not marked."""

    def token_at(self, seq: int) -> str | None:
        """Returns None if the history does not reach back that far."""
        return next((branch.token for branch in reversed(self.history) if branch.first_seq <= seq), None)

    def branched(self, branch: Branch, needed_seq: int) -> Annex:
        """The history around `needed_seq` is kept however long a leg stays away, because that leg's commits lie there.
        Later branches are merged instead, and then match no commit."""
        history = [*self.history, branch]
        if len(history) > BRANCHES_MAX and history[1].first_seq <= needed_seq:
            del history[0]
        elif len(history) > BRANCHES_MAX:
            history[_BRANCHES_PINNED : _BRANCHES_PINNED + 2] = [Branch(history[_BRANCHES_PINNED].first_seq, _MERGED)]
        return replace(self, history=tuple(history))

    def lacks_commit(self, seq: int, other: Annex) -> bool:
        """Returns whether this history, which ends at `seq`, is known to lack the last commit of the other one."""
        token = other.token_at(other.committed)
        if token in (None, _MERGED):
            return False
        return other.committed > seq or self.token_at(other.committed) not in (None, token)


EMPTY = Annex()
_NUMBERS = [each.name for each in fields(Annex) if each.type == "int"]
_SINCE_0_4_1 = {"differing_at": (), "suspect": (), "compare_from": 1, "returned_unix_s": {}, "unverified": ()}


def to_json(annex: Annex) -> str:
    return json.dumps({each.name: getattr(annex, each.name) for each in fields(Annex)}, separators=(",", ":"))


def from_json(text: str | bytes) -> Annex:
    """Unknown fields are ignored, and an invalid annex is empty."""
    try:
        found = _SINCE_0_4_1 | json.loads(text)
        return Annex(
            history=tuple(Branch(int(seq), str(token)) for seq, token in found["history"]),
            data_unix_s={wwid: int(unix_s) for wwid, unix_s in found["data_unix_s"].items()},
            pair=tuple(map(str, found["pair"])),
            faults={
                wwid: LegFault(int(failures), str(reason), int(unix_s), bool(out))
                for wwid, (failures, reason, unix_s, out) in found["faults"].items()
            },
            differing_at=tuple(map(int, found["differing_at"])),
            suspect=tuple(map(str, found["suspect"])),
            returned_unix_s={wwid: int(unix_s) for wwid, unix_s in found["returned_unix_s"].items()},
            compare_next=tuple((int(start), int(end)) for start, end in found.get("compare_next", ())),
            unverified=tuple((int(start), int(end)) for start, end in found["unverified"]),
            filled={wwid: int(offset) for wwid, offset in found.get("filled", {}).items()},
            **{name: int(found[name]) for name in _NUMBERS},
        )
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        return EMPTY


def encode(annex: Annex, label_checksum: bytes) -> bytes:
    text = to_json(annex).encode()
    return HEADER.pack(MAGIC, len(text), hashlib.sha256(label_checksum + text).digest()) + text


def stored_bytes(head: bytes) -> int:
    """Returns the length of the annex that begins with these bytes, or 0 if there is none."""
    return HEADER.size + int(HEADER.unpack_from(head)[1]) if len(head) >= HEADER.size and head.startswith(MAGIC) else 0


def decode(block: bytes, label_checksum: bytes) -> Annex:
    text = block[HEADER.size : stored_bytes(block)]
    is_valid = text and HEADER.unpack_from(block)[2] == hashlib.sha256(label_checksum + text).digest()
    return from_json(text) if is_valid else EMPTY
