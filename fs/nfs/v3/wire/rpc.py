"""ONC RPC messages (RFC 5531) and their XDR encoding (RFC 4506), as far as NFSv3's side protocols need them (pure).

Anybody who reaches the floating IP can send these messages.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import NamedTuple

from fs.rules.access import Credential

MESSAGE_BYTES_MAX = 4096
"""The longest call has a path of 1024 bytes, and a credential and a verifier of 400 each."""
TEXT_BYTES_MAX = 1024
LAST_FRAGMENT = 0x80000000
AUTH_SYS = 1
GROUPS_MAX = 16
_AUTH_BYTES_MAX, _MACHINE_NAME_BYTES_MAX = 400, 255
_CALL, _REPLY = 0, 1
_RPC_VERSION = 2
_ACCEPTED = 0
_NO_AUTH = (0, 0)
SUCCESS, PROGRAM_UNAVAILABLE, VERSION_MISMATCH, PROCEDURE_UNAVAILABLE, GARBAGE_ARGUMENTS, SYSTEM_ERROR = range(6)


class MalformedXdr(ValueError):
    """A message ends too early, or has a field that is too long."""


class XdrReader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self.offset = 0

    def fixed(self, length: int) -> bytes:
        start, self.offset = self.offset, self.offset + length + -length % 4
        if self.offset > len(self._data):
            raise MalformedXdr("the message ends too early")
        return self._data[start : start + length]

    def number(self) -> int:
        return int.from_bytes(self.fixed(4))

    def opaque(self, length_max: int) -> bytes:
        if (length := self.number()) > length_max:
            raise MalformedXdr(f"a field has {length} bytes, but at most {length_max} are allowed")
        return self.fixed(length)

    def text(self) -> str:
        return self.opaque(TEXT_BYTES_MAX).decode("utf-8", "surrogateescape")

    def skip_authentication(self) -> None:
        self.number()
        self.opaque(_AUTH_BYTES_MAX)

    def credential(self) -> Credential | None:
        """Returns None unless it is a valid one of the flavor AUTH_SYS (RFC 5531, appendix A)."""
        flavor, body = self.number(), XdrReader(self.opaque(_AUTH_BYTES_MAX))
        try:
            body.number()
            body.opaque(_MACHINE_NAME_BYTES_MAX)
            uid, gid, count = body.number(), body.number(), body.number()
            groups = tuple(body.number() for _ in range(min(count, GROUPS_MAX)))
        except MalformedXdr:
            return None
        return Credential(uid, gid, groups) if flavor == AUTH_SYS else None


def numbers(*values: int) -> bytes:
    return struct.pack(f"!{len(values)}I", *values)


def opaque(data: bytes) -> bytes:
    return numbers(len(data)) + data + bytes(-len(data) % 4)


def record(message: bytes) -> bytes:
    """Frames a message for TCP, as a single fragment."""
    return numbers(LAST_FRAGMENT | len(message)) + message


def text(value: str) -> bytes:
    return opaque(value.encode("utf-8", "surrogateescape"))


def linked_list(items: Iterable[bytes]) -> bytes:
    return b"".join(numbers(1) + item for item in items) + numbers(0)


class RpcCaller(NamedTuple):
    """Where a call came from. `own` is the address that it was sent to, and `protocol` is "tcp" or "udp"."""

    host: str
    port: int
    own: str
    protocol: str
    user: Credential | None = None
    """The identity that the call claims."""


Procedure = Callable[[XdrReader, RpcCaller], Awaitable[bytes]]
"""Takes the arguments and returns the encoded result. An OSError becomes SYSTEM_ERROR."""


class RpcProgram(NamedTuple):
    """`versions` has the procedures of each version by their numbers. Procedure 0, NULL, is implied."""

    number: int
    versions: Mapping[int, Mapping[int, Procedure]]


async def answer(program: RpcProgram, message: bytes, caller: RpcCaller) -> bytes | None:
    """Returns the reply, or None if the message is not a call."""
    reader = XdrReader(message)
    try:
        xid, kind, rpc_version, number, version, procedure = (reader.number() for _ in range(6))
        caller = caller._replace(user=reader.credential())
        reader.skip_authentication()
    except MalformedXdr:
        return None
    if (kind, rpc_version) != (_CALL, _RPC_VERSION):
        return None
    head = numbers(xid, _REPLY, _ACCEPTED, *_NO_AUTH)
    if number != program.number:
        return head + numbers(PROGRAM_UNAVAILABLE)
    if version not in program.versions:
        return head + numbers(VERSION_MISMATCH, min(program.versions), max(program.versions))
    if procedure == 0:
        return head + numbers(SUCCESS)
    if procedure not in program.versions[version]:
        return head + numbers(PROCEDURE_UNAVAILABLE)
    try:
        return head + numbers(SUCCESS) + await program.versions[version][procedure](reader, caller)
    except MalformedXdr:
        return head + numbers(GARBAGE_ARGUMENTS)
    except OSError:
        return head + numbers(SYSTEM_ERROR)


class RpcCall(NamedTuple):
    program: int
    version: int
    procedure: int
    arguments: bytes = b""

    def encode(self, xid: int) -> bytes:
        head = numbers(xid, _CALL, _RPC_VERSION, self.program, self.version, self.procedure, *_NO_AUTH, *_NO_AUTH)
        return head + self.arguments


def result(message: bytes) -> tuple[int, XdrReader] | None:
    """Returns the xid and the result if the message is the reply to a call that succeeded."""
    reader = XdrReader(message)
    try:
        xid, kind, status = (reader.number() for _ in range(3))
        reader.skip_authentication()
        return (xid, reader) if (kind, status, reader.number()) == (_REPLY, _ACCEPTED, SUCCESS) else None
    except MalformedXdr:
        return None
