"""The few NFSv4.1 requests that the relay must understand, and the one reply that it makes up (pure).

A message includes its record marker. The formats are those of RFC 5531 and RFC 8881.
"""

from __future__ import annotations

from typing import NamedTuple

from fs.nfs.v3.wire.rpc import LAST_FRAGMENT, MalformedXdr, XdrReader, numbers, opaque, record

_CALL, _REPLY = 0, 1
_COMPOUND_CALL = numbers(_CALL, 2, 100003, 4, 1)
_ACCEPTED_REPLY = numbers(_REPLY, 0, 0, 0, 0)
_ACCESS, _CREATE, _GETATTR, _GETFH, _LINK, _OPEN, _PUTFH, _REMOVE, _RENAME = 3, 6, 9, 10, 11, 18, 22, 28, 29
_SAVEFH, _SEQUENCE, _RECLAIM_COMPLETE = 32, 53, 58
_NOENT, _BADSESSION = 2, 10052
_RESTART_RECLAIM_NEEDED = 0x100
_DEVICES, _SYMLINK = (3, 4), 5
_CLAIM_NULL, _CLAIM_PREVIOUS = 0, 1
_EXCLUSIVE, _EXCLUSIVE_WITH_ATTRIBUTES = 2, 3
_SHARE_READ, _SHARE_WRITE = 1, 2
_MODE_ATTRIBUTE = 1 << 33 - 32
_HEAD_BYTES, _FIELD_BYTES, _HANDLE_BYTES, _BITMAP_WORDS = 8192, 1024, 128, 8


class Entry(NamedTuple):
    """A name in the directory with this file handle."""

    directory: bytes
    name: bytes


class Removal(NamedTuple):
    """A REMOVE, or a RENAME if it has a `target`. `refusal` is the reply that says that `entry` does not exist."""

    entry: Entry
    target: Entry | None
    refusal: bytes
    uid: int | None


class ExclusiveCreation(NamedTuple):
    entry: Entry
    verifier: bytes


class OtherCreation(NamedTuple):
    """A CREATE, a LINK, or an OPEN that creates a missing file."""

    entry: Entry
    uid: int | None


class Reclaim(NamedTuple):
    """An OPEN with CLAIM_PREVIOUS. `without_mode` is the same request, except that it does not ask for the mode."""

    file: bytes
    owner_bits: int
    without_mode: bytes


class ReclaimComplete(NamedTuple):
    pass


NameChange = Removal | ExclusiveCreation | OtherCreation
Request = NameChange | Reclaim | ReclaimComplete


def changed_directories(request: Request | None) -> set[bytes]:
    match request:
        case Removal(entry, target):
            return {entry.directory, (target or entry).directory}
        case ExclusiveCreation(Entry(directory)) | OtherCreation(Entry(directory)):
            return {directory}
    return set()


def message_bytes(stream: bytes | bytearray) -> int:
    """Returns the length of the first message, or 0 if that is not known yet."""
    at = 0
    while len(stream) >= at + 4:
        marker = int.from_bytes(stream[at : at + 4])
        at += 4 + (marker & ~LAST_FRAGMENT)
        if marker & LAST_FRAGMENT:
            return at
    return 0


def xid(message: bytes) -> bytes:
    return message[4:8]


def is_call(message: bytes) -> bool:
    """Calls and replies flow in both directions, because the callback channel uses the same connection."""
    return message[8:12] == numbers(_CALL)


def is_bad_session(reply: bytes) -> bool:
    return reply[8:32] == _ACCEPTED_REPLY + numbers(_BADSESSION)


def parse(call: bytes) -> Request | None:
    """Returns None for every other request, including a malformed or fragmented one."""
    if call[:4] != numbers(LAST_FRAGMENT | len(call) - 4) or call[8:28] != _COMPOUND_CALL:
        return None
    reader = XdrReader(call[:_HEAD_BYTES])
    try:
        reader.fixed(28)
        uid = user.uid if (user := reader.credential()) else None
        reader.skip_authentication()
        tag, _minor_version, count = reader.opaque(_FIELD_BYTES), reader.number(), reader.number()
        return _parse_operations(call, reader, tag, count, uid) if reader.number() == _SEQUENCE else None
    except MalformedXdr:
        return None


def _parse_operations(call: bytes, reader: XdrReader, tag: bytes, count: int, uid: int | None) -> Request | None:
    slot, highest_slot, _cache_this = reader.fixed(24), reader.number(), reader.number()
    results = [numbers(_SEQUENCE, 0) + slot + numbers(highest_slot, highest_slot, _RESTART_RECLAIM_NEEDED)]
    current = saved = b""

    def refusal(operation: int) -> bytes:
        body = numbers(_NOENT) + opaque(tag) + numbers(len(results) + 1) + b"".join(results)
        return record(xid(call) + _ACCEPTED_REPLY + body + numbers(operation, _NOENT))

    for left in reversed(range(count - 1)):
        operation = reader.number()
        if operation == _PUTFH:
            current = reader.opaque(_HANDLE_BYTES)
        elif operation == _SAVEFH:
            saved = current
        elif operation == _REMOVE:
            return Removal(_entry(current, reader), None, refusal(operation), uid)
        elif operation == _RENAME:
            return Removal(_entry(saved, reader), _entry(current, reader), refusal(operation), uid)
        elif operation in (_CREATE, _LINK):
            if operation == _CREATE:
                _skip_file_type(reader)
            return OtherCreation(_entry(current, reader), uid)
        elif operation == _OPEN:
            return _parse_open(call, reader, current, left, uid)
        else:
            return ReclaimComplete() if operation == _RECLAIM_COMPLETE and not reader.number() else None
        results.append(numbers(operation, 0))
    return None


def _skip_file_type(reader: XdrReader) -> None:
    if (kind := reader.number()) == _SYMLINK:
        reader.opaque(_HEAD_BYTES)
    elif kind in _DEVICES:
        reader.fixed(8)


def _entry(directory: bytes, reader: XdrReader) -> Entry:
    name = reader.opaque(255)
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise MalformedXdr("not the name of a directory entry")
    return Entry(directory, name)


def _parse_open(call: bytes, reader: XdrReader, handle: bytes, operations_left: int, uid: int | None) -> Request | None:
    _seqid, access, deny, _client = reader.number(), reader.number(), reader.number(), reader.fixed(8)
    reader.opaque(_FIELD_BYTES)
    verifier = None
    if creates := reader.number():
        if (how := reader.number()) in (_EXCLUSIVE, _EXCLUSIVE_WITH_ATTRIBUTES):
            verifier = reader.fixed(8)
        if how != _EXCLUSIVE:
            reader.fixed(4 * min(reader.number(), _BITMAP_WORDS))
            reader.opaque(_HEAD_BYTES)
    claim = reader.number()
    if claim == _CLAIM_NULL and creates:
        entry = _entry(handle, reader)
        return OtherCreation(entry, uid) if verifier is None else ExclusiveCreation(entry, verifier)
    if claim != _CLAIM_PREVIOUS:
        return None
    reader.number()
    # nfsd demands write permission for denying reads (`do_open_permission` in fs/nfsd/nfs4proc.c).
    bits = (0o400 if access & _SHARE_READ else 0) | (0o200 if access & _SHARE_WRITE or deny & _SHARE_READ else 0)
    return Reclaim(handle, bits, _without_mode(call, reader, operations_left))


def _without_mode(call: bytes, reader: XdrReader, operations_left: int) -> bytes:
    for _ in range(operations_left):
        operation = reader.number()
        if operation == _ACCESS:
            reader.number()
        elif operation == _GETATTR and reader.number() >= 2:
            reader.number()
            return call[: reader.offset] + numbers(reader.number() & ~_MODE_ATTRIBUTE) + call[reader.offset :]
        elif operation != _GETFH:
            break
    return call
