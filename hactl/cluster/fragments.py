"""Long messages between two hactlds: node watch carries 60,000 bytes at most, so they are compressed and cut.

A report has some 250 bytes a volume. A message that fits is sent as it is; a longer one is deflated (reports repeat
themselves: twenty to one) and cut.

Messages between two processes keep their order, and arrive once or not at all. So a fragment that does not continue the
ones before shows that something was lost: the rest is dropped, and the message comes again a second later. All sizes
are checked before anything is built from what was received.
"""

from __future__ import annotations

import base64
import json
import zlib
from dataclasses import dataclass, field
from typing import Any

from fs.shared.decode import DecodeError, structure
from hactl.cluster.messages import MessageError

WHOLE_BYTES_MAX = 40_000
FRAGMENT_CHARS = 48_000
FRAGMENTS_MAX = 64
BODY_BYTES_MAX = 64_000_000
KIND = "fragment"


@dataclass(frozen=True, slots=True, kw_only=True)
class Fragment:
    """Part `number` (from 0) of the `of` parts of message `ident`."""

    kind: str
    ident: int
    number: int
    of: int
    text: str


def split(body: dict[str, Any], *, ident: int) -> list[dict[str, Any]]:
    """What to send for one body, in order; `ident` differs from that of the sender's last one. Raises MessageError if
    it is still too long (with some 100,000 volumes)."""
    text = json.dumps(body, separators=(",", ":")).encode()
    if len(text) <= WHOLE_BYTES_MAX:
        return [body]
    packed = base64.b64encode(zlib.compress(text, 1)).decode()
    pieces = [packed[at : at + FRAGMENT_CHARS] for at in range(0, len(packed), FRAGMENT_CHARS)]
    if len(pieces) > FRAGMENTS_MAX or len(text) > BODY_BYTES_MAX:
        raise MessageError(f"a message of {len(text)} bytes is too long to be sent: too many volumes for this version")
    return [
        {"kind": KIND, "ident": ident, "number": number, "of": len(pieces), "text": piece}
        for number, piece in enumerate(pieces)
    ]


@dataclass(slots=True)
class Reassembly:
    _begun: dict[str, tuple[int, list[str]]] = field(default_factory=dict)
    """By sender: its newest message, and the fragments that came."""

    def take(self, sender: str, body: object) -> object | None:
        """A whole body as soon as there is one; None while fragments are missing. Raises MessageError."""
        if not isinstance(body, dict) or body.get("kind") != KIND:
            return body
        try:
            part = structure(Fragment, body)
        except DecodeError as wrong:
            raise MessageError(f"fragment: {wrong}") from wrong
        if not part.number < part.of <= FRAGMENTS_MAX or len(part.text) > FRAGMENT_CHARS:
            raise MessageError(f"fragment {part.number} of {part.of} with {len(part.text)} characters")
        ident, pieces = self._begun.pop(sender, (part.ident, []))
        if part.number == 0:
            ident, pieces = part.ident, []
        if ident != part.ident or part.number != len(pieces):
            raise MessageError("a fragment of a message whose other fragments were lost")
        pieces.append(part.text)
        if len(pieces) < part.of:
            self._begun[sender] = (ident, pieces)
            return None
        return _join("".join(pieces))


def _join(text: str) -> object:
    try:
        inflate = zlib.decompressobj()
        plain = inflate.decompress(base64.b64decode(text, validate=True), BODY_BYTES_MAX)
        if not inflate.eof:
            raise MessageError("a message that is truncated or too long")
        return json.loads(plain)
    except (ValueError, zlib.error, RecursionError) as wrong:
        raise MessageError(f"a message in fragments that cannot be decoded: {wrong}") from wrong
