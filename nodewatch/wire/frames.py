"""Frames: what every datagram looks like, and why each bad one is thrown away.

    clear    magic 2 | format 1 | newer 1 | sender 2 | generation 8 | seq 8 | nonce 12      (34 bytes, big endian)
    sealed   ChaCha20-Poly1305 over the body, the clear part as associated data
    stamp    8 bytes of a keyed BLAKE2b over all before

Each process of each node seals under a key of its own: HKDF-SHA256(cluster key, salt = cluster uuid, info = sender and
generation). A body is sealed once and may go to every peer.

Nonce: a keyed hash of the frame's header and body. So it looks random, and differs whenever what is sealed differs. A
virtual machine that is restored from a snapshot goes on with a generation and seqs that were used before, and perhaps
with the state of its random generator too: a counter would repeat nonces then, and random numbers might. A hash repeats
only for the same frame, which gives nothing away.

Stamp: made with one key for the whole cluster, so that a forged datagram costs its receiver a microsecond. To open a
frame takes the key of its sender's process, which must be derived for a new one. What is authentic is decided by the
seal.

Format: nodes of two releases run side by side during an upgrade. A frame tells its format, and how many newer ones its
sender knows; each node sends in the newest that all others know (`Admission.common_format`). Every format keeps the
clear part and the stamp as they are, so that a node of a release too old or too new can be named.

Replay: within a generation a window refuses what was seen. Frames of an older generation are refused. A
*newer* generation is not believed before it names our own generation (`transport/admission.py`): recordings of
earlier processes cannot do that.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from hmac import compare_digest
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from nodewatch.config.keyring import KEY_BYTES

MAGIC = b"hN"
OLDEST_FORMAT = 2
NEWEST_FORMAT = 2
_HEADER = struct.Struct(">2sBBHQQ")
_NONCE_BYTES = 12
HEADER_BYTES = _HEADER.size + _NONCE_BYTES
_STAMP_BYTES = 8
TAG_BYTES = 16 + _STAMP_BYTES
"""What follows the body."""
MAX_DATAGRAM = 4096
"""Nearly all fit an Ethernet frame. IP cuts the one that does not: all that a leader knows of dozens of revocations."""
WINDOW = 256
"""How far behind the newest frame a late one may be."""

# Why a datagram was dropped. These are the keys of `View.drops`.
TOO_SHORT = "shorter than any frame"
NOT_OURS = "not a hactl-nodewatch frame"
OTHER_FORMAT = "in a format that this release of hactl does not know"
UNKNOWN_SENDER = "node number not in the configuration"
WRONG_KEY = "wrong cluster key, or from another cluster"
WRONG_SOURCE = "not from the address configured for that node"
REPLAYED = "replayed or duplicated"
OLD_GENERATION = "from an earlier process of its sender"
OWN_NUMBER = "sent with this node's own number"
MALFORMED = "authentic, but not understood"
TOO_LONG = "longer than any frame"


class Header(NamedTuple):
    format: int
    newer: int
    sender: int
    generation: int
    seq: int


def parse_header(datagram: bytes) -> Header | str:
    """The clear part, or the reason for dropping the datagram. Nothing in it is trusted yet."""
    if len(datagram) < HEADER_BYTES + TAG_BYTES:
        return TOO_SHORT if datagram[:2] == MAGIC or len(datagram) < 2 else NOT_OURS
    magic, *header = _HEADER.unpack_from(datagram)
    if magic != MAGIC:
        return NOT_OURS
    if len(datagram) > MAX_DATAGRAM:
        return TOO_LONG
    return Header(*header)


class Stamp:
    """Tells forged datagrams from those that some node of the cluster made, for little."""

    def __init__(self, cluster_key: bytes, cluster_uuid: str) -> None:
        self._key = _derive(cluster_key, cluster_uuid, b"stamp")

    def fits(self, datagram: bytes) -> bool:
        return compare_digest(self.of(datagram[:-_STAMP_BYTES]), datagram[-_STAMP_BYTES:])

    def of(self, frame: bytes) -> bytes:
        return blake2b(frame, key=self._key, digest_size=_STAMP_BYTES).digest()


class Cipher:
    """Seals and opens the frames of one process of one node."""

    def __init__(self, cluster_key: bytes, cluster_uuid: str, sender: int, generation: int) -> None:
        process = struct.pack(">HQ", sender, generation)
        self._aead = ChaCha20Poly1305(_derive(cluster_key, cluster_uuid, b"seal" + process))
        self._nonce_key = _derive(cluster_key, cluster_uuid, b"nonce" + process)
        self._stamp = Stamp(cluster_key, cluster_uuid)
        self.sender = sender
        self.generation = generation

    def seal(self, seq: int, body: bytes, form: int = NEWEST_FORMAT) -> bytes:
        """A whole datagram. Each seq once only: a window refuses the second. `form`: the format of the body."""
        header = _HEADER.pack(MAGIC, form, NEWEST_FORMAT - form, self.sender, self.generation, seq)
        nonce = blake2b(header + body, key=self._nonce_key, digest_size=_NONCE_BYTES).digest()
        clear = header + nonce
        frame = clear + self._aead.encrypt(nonce, body, clear)
        return frame + self._stamp.of(frame)

    def open(self, datagram: bytes) -> bytes | None:
        """The body of a datagram; None if it was not sealed by this process."""
        clear = datagram[:HEADER_BYTES]
        try:
            return self._aead.decrypt(clear[_HEADER.size :], datagram[HEADER_BYTES:-_STAMP_BYTES], clear)
        except InvalidTag:
            return None


def _derive(cluster_key: bytes, cluster_uuid: str, purpose: bytes) -> bytes:
    info = b"hactl node watch 2 " + purpose
    return HKDF(algorithm=hashes.SHA256(), length=KEY_BYTES, salt=cluster_uuid.encode(), info=info).derive(cluster_key)


class ReplayWindow:
    """Which seqs of one generation were seen: the newest, and a bit for each of the WINDOW before it."""

    def __init__(self) -> None:
        self.newest = 0
        self._mask = 0

    def seen(self, seq: int) -> bool:
        """Would `accept` refuse it?"""
        behind = self.newest - seq
        return behind >= WINDOW or (behind >= 0 and bool(self._mask & 1 << behind))

    def accept(self, seq: int) -> bool:
        """True the first time. Call only with an authentic seq."""
        if self.seen(seq):
            return False
        ahead = seq - self.newest
        if ahead > 0:
            self._mask = (self._mask << ahead | 1) & ((1 << WINDOW) - 1) if ahead < WINDOW else 1
            self.newest = seq
        else:
            self._mask |= 1 << -ahead
        return True
