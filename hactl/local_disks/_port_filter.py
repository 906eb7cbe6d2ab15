"""Has the kernel refuse connections to the disks' port, except from some addresses. Failure raises OSError.

The program runs when TCP looks for a listening socket (Linux Documentation/bpf/prog_sk_lookup.rst). It therefore covers
all interfaces, never touches an established connection, and outlasts a reload of the host's firewall.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import struct
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from hactl.config.local_disks import PORT
from nodewatch._bpf import EXIT, SET, bpf, instruction, load_program

PIN = Path("/sys/fs/bpf/hactl-disks")
"""The filter lasts as long as this file, so it also works while hactld is stopped."""
_OBJ_PIN, _OBJ_GET, _LINK_CREATE, _LINK_UPDATE = 6, 7, 28, 29
_PROGRAM_TYPE, _ATTACH_TYPE = 30, 36
_FAMILY, _PROTOCOL, _REMOTE_IP4, _REMOTE_IP6, _LOCAL_PORT = 8, 12, 16, 20, 60
"""The offsets in `struct bpf_sk_lookup`."""
_LOAD_U32, _SKIP_UNLESS_EQUAL_U32 = 0x61, 0x56
_DROP, _PASS = 0, 1


def admit_only(addresses: Iterable[IPv4Address | IPv6Address]) -> None:
    """Replaces the filter without a gap."""
    path = ctypes.create_string_buffer(bytes(PIN))
    with ExitStack() as stack:

        def closed_later(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        program = closed_later(load_program(_PROGRAM_TYPE, _program(addresses), _ATTACH_TYPE))
        try:
            link = closed_later(bpf(_OBJ_GET, struct.pack("=Q", ctypes.addressof(path))))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            namespace = closed_later(os.open("/proc/thread-self/ns/net", os.O_RDONLY))
            link = closed_later(bpf(_LINK_CREATE, struct.pack("=III", program, namespace, _ATTACH_TYPE)))
            bpf(_OBJ_PIN, struct.pack("=QI", ctypes.addressof(path), link))
        else:
            bpf(_LINK_UPDATE, struct.pack("=II", link, program))


def admit_all() -> None:
    PIN.unlink(missing_ok=True)


def _program(addresses: Iterable[IPv4Address | IPv6Address]) -> bytes:
    ours = {_LOCAL_PORT: PORT, _PROTOCOL: socket.IPPROTO_TCP}
    admitting = b"".join(_if_equal(_source(address), _verdict(_PASS)) for address in addresses)
    return _if_equal(ours, admitting + _verdict(_DROP)) + _verdict(_PASS)


def _source(address: IPv4Address | IPv6Address) -> dict[int, int]:
    family, at = (socket.AF_INET, _REMOTE_IP4) if address.version == 4 else (socket.AF_INET6, _REMOTE_IP6)
    words = enumerate(memoryview(address.packed).cast("i"))
    return {_FAMILY: family} | {at + 4 * number: word for number, word in words}


def _if_equal(fields: Mapping[int, int], code: bytes) -> bytes:
    for offset, value in reversed([*fields.items()]):
        skip = instruction(_SKIP_UNLESS_EQUAL_U32, to=2, offset=len(code) // len(instruction(EXIT)), value=value)
        code = instruction(_LOAD_U32, to=2, source=1, offset=offset) + skip + code
    return code


def _verdict(verdict: int) -> bytes:
    return instruction(SET, value=verdict) + instruction(EXIT)
