"""The system call bpf(2), which a kernel may refuse (lockdown=confidentiality). Failure raises OSError."""

from __future__ import annotations

import ctypes
import errno
import platform
import struct

from fs.shared._libc import syscall

SET, EXIT = 0xB7, 0x95
_SYSCALL = {"x86_64": 321, "aarch64": 280, "riscv64": 280, "ppc64le": 361, "s390x": 351}
_PROG_LOAD = 5
_ATTRIBUTES = 128
"""Bytes, the unknown ones 0."""
_INSTRUCTION = struct.Struct("=BBhi")


def instruction(code: int, *, to: int = 0, source: int = 0, offset: int = 0, value: int = 0) -> bytes:
    return _INSTRUCTION.pack(code, source << 4 | to, offset, value)


def bpf(command: int, attributes: bytes) -> int:
    """Most commands return a descriptor, which is closed when another program is executed."""
    number = _SYSCALL.get(platform.machine())
    if number is None:
        raise OSError(errno.ENOSYS, f"no bpf(2) known for {platform.machine()}")
    return syscall(number, command, ctypes.create_string_buffer(attributes, _ATTRIBUTES), _ATTRIBUTES)


def load_program(kind: int, code: bytes, attach_type: int = 0) -> int:
    program, licence = ctypes.create_string_buffer(code), ctypes.create_string_buffer(b"GPL")
    count, addresses = len(code) // _INSTRUCTION.size, map(ctypes.addressof, (program, licence))
    return bpf(_PROG_LOAD, struct.pack("=IIQQ44xI", kind, count, *addresses, attach_type))
