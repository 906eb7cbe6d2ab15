"""Which clients may reclaim their state after a takeover: nfsd's questions, and hactl's answers (pure).

nfsd keeps no record of its own. It asks a process through a pipe, and goes on when that has answered; messages:
linux/nfsd/cld.h, versions 1 and 2, questions: fs/nfsd/nfs4recover.c. A reply has the size of its request.
"""

from __future__ import annotations

import errno
import json
import struct
from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import NamedTuple


class Question(IntEnum):
    CREATE = 0
    REMOVE = 1
    GRACE_DONE = 3
    GRACE_START = 4
    GET_VERSION = 5


_VERSION = 2
NAME_BYTES_MAX, HASH_BYTES_MAX = 1024, 32

# version, command, status, number of the request
_HEADER = struct.Struct("=BBhI")
_NAME = struct.Struct(f"=H{NAME_BYTES_MAX}s")
# of the client's Kerberos principal; version 2 only
_HASH = struct.Struct(f"=B{HASH_BYTES_MAX}s")
BYTES_MAX = _HEADER.size + _NAME.size + _HASH.size


class Recorded(NamedTuple):
    """Names of clients, each with the hash of its Kerberos principal (b"" without).

    `done`: who is recorded by this server, in grace those that have reclaimed. `before`: in grace, who was recorded by
    the previous one; None outside of it. `dormant`: who is taken out of `done` while it is idle (`dormancy.py`).
    """

    done: Mapping[bytes, bytes]
    before: Mapping[bytes, bytes] | None = None
    dormant: Mapping[bytes, bytes] = {}

    @property
    def may_reclaim(self) -> Mapping[bytes, bytes]:
        return self.done if self.before is None else self.before


NOBODY = Recorded(done={})


def answer(recorded: Recorded, request: bytes) -> tuple[Recorded, list[bytes]]:
    """What must be on stable storage before the replies are sent (but see `can_wait`), and those."""
    replies = [reply(request)]
    match _HEADER.unpack_from(request)[1]:
        case Question.CREATE:
            name, principal = _client(request)
            recorded = Recorded({**recorded.done, name: principal}, recorded.before, _without(recorded.dormant, name))
        case Question.REMOVE:
            gone, _ = _client(request)
            recorded = Recorded(_without(recorded.done, gone), recorded.before, _without(recorded.dormant, gone))
        case Question.GRACE_START:
            # If the last server ended in its grace, those of the one before may still reclaim.
            recorded = Recorded(done={}, before=recorded.may_reclaim)
            each = (_entry(*client) for client in recorded.may_reclaim.items())
            replies = [*(reply(request, -errno.EINPROGRESS, entry) for entry in each), *replies]
        case Question.GRACE_DONE:
            recorded = recorded._replace(before=None)
        case Question.GET_VERSION:
            replies = [reply(request, 0, bytes([_VERSION]))]
        case _:
            replies = [reply(request, -errno.EOPNOTSUPP)]
    return recorded, replies


def _without(clients: Mapping[bytes, bytes], gone: bytes) -> Mapping[bytes, bytes]:
    return {name: principal for name, principal in clients.items() if name != gone} if gone in clients else clients


def begins_grace(request: bytes) -> bool:
    return bool(_HEADER.unpack_from(request)[1] == Question.GRACE_START)


def ends_grace(request: bytes) -> bool:
    return bool(_HEADER.unpack_from(request)[1] == Question.GRACE_DONE)


def with_dormant(recorded: Recorded, names: Collection[bytes]) -> Recorded:
    """Makes exactly these of the recorded clients dormant."""
    known = {**recorded.done, **recorded.dormant}.items()
    return recorded._replace(
        done={name: principal for name, principal in known if name not in names},
        dormant={name: principal for name, principal in known if name in names},
    )


def with_spared(recorded: Recorded, spared: Mapping[bytes, bytes]) -> Recorded:
    """Lets these clients reclaim as well. Clients are spared only outside a grace period, or at its end."""
    return recorded._replace(done={**spared, **recorded.done}) if spared else recorded


def can_wait(old: Recorded, new: Recorded) -> bool:
    """Whether nfsd may go on before this change is written: clients have reclaimed, and grace goes on. A server that
    followed now would not ask who is done."""
    return new.before is not None and new.before == old.before and old.done.keys() <= new.done.keys()


def with_returned(recorded: Recorded, connected: Collection[bytes]) -> Recorded:
    """Restores what a recorder that was killed in grace had not written yet (`can_wait`). Without it, these clients
    would be dropped from the record when grace ends, and would lose their locks at the next failover."""
    returned = {name: principal for name, principal in (recorded.before or {}).items() if name in connected}
    return recorded._replace(done={**returned, **recorded.done})


def reply(request: bytes, status: int = 0, content: bytes | None = None) -> bytes:
    """`content` takes the place of the request's own."""
    version, command, _, number = _HEADER.unpack_from(request)
    rest = request[_HEADER.size :]
    if content is not None:
        rest = content[: len(rest)].ljust(len(rest), b"\0")
    return _HEADER.pack(version, command, status, number) + rest


def _client(request: bytes) -> tuple[bytes, bytes]:
    """Name and hash. Version 1 has no hash."""
    length, name = _NAME.unpack_from(request, _HEADER.size)
    hash_length, principal = _HASH.unpack(request[_HEADER.size + _NAME.size :].ljust(_HASH.size, b"\0"))
    return name[:length], principal[:hash_length]


def _entry(name: bytes, principal: bytes) -> bytes:
    return _NAME.pack(len(name), name) + _HASH.pack(len(principal), principal)


def encode(recorded: Recorded) -> bytes:
    """JSON, in which each byte is a character. Waking a client never makes it longer, so that always fits."""
    lists = {"done": _texts(recorded.done), "before": None if recorded.before is None else _texts(recorded.before)}
    if recorded.dormant:
        lists["dormant"] = _texts(recorded.dormant)
    return json.dumps(lists, ensure_ascii=False).encode()


def _texts(clients: Mapping[bytes, bytes]) -> dict[str, str]:
    return {name.decode("latin-1"): principal.decode("latin-1") for name, principal in clients.items()}


NOT_DECODED = (ValueError, KeyError, TypeError, AttributeError)


def decode(data: bytes) -> Recorded:
    """NOT_DECODED if it is none."""
    found = json.loads(data)
    done, before = (None if found[key] is None else _bytes(found[key]) for key in ("done", "before"))
    return Recorded(done=done or {}, before=before, dormant=_bytes(found.get("dormant", {})))


def _bytes(clients: dict[str, str]) -> dict[bytes, bytes]:
    return {name.encode("latin-1"): principal.encode("latin-1") for name, principal in clients.items()}
