"""A gate that the kernel shuts to the nanosecond: a program that drops every packet of a link after a deadline.

The deadline lies in memory that this process shares with the kernel, so a renewal is one store of 8 bytes: no system
call, and no lock of the kernel to wait for. Once attached, the program stays when this process ends, and the deadline
with it. It counts CLOCK_BOOTTIME, as `clock_ms` does: time in which the host was suspended has passed for it, too.

Needs bpf(2), which a kernel may refuse (lockdown=confidentiality), and Linux 5.7 for the clock.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import struct

from nodewatch._bpf import EXIT, SET, bpf, instruction, load_program

_MAP_CREATE = 0
_ARRAY, _MMAPABLE, _SCHED_CLS = 2, 1 << 10, 3
_DEADLINE = struct.Struct("=Q")

_LOAD_ADDRESS, _LOAD_U64, _CALL, _SKIP_IF_ABOVE = 0x18, 0x79, 0x85, 0x2D
_MAP_VALUE = 2  # BPF_PSEUDO_MAP_VALUE
_KTIME_GET_BOOT_NS = 125
_TC_ACT_UNSPEC, _TC_ACT_SHOT = -1, 2


def _program(map_fd: int) -> bytes:
    """Drops the packet unless deadline > now. Other filters may still drop what it lets pass."""
    return b"".join(
        (
            instruction(_LOAD_ADDRESS, to=1, source=_MAP_VALUE, value=map_fd) + instruction(0),
            instruction(_LOAD_U64, to=6, source=1),
            instruction(_CALL, value=_KTIME_GET_BOOT_NS),
            instruction(_SKIP_IF_ABOVE, to=6, source=0, offset=2),
            instruction(SET, value=_TC_ACT_SHOT),
            instruction(EXIT),
            instruction(SET, value=_TC_ACT_UNSPEC),
            instruction(EXIT),
        )
    )


class Deadline:
    """Passed, to begin with."""

    def __init__(self) -> None:
        """Raises OSError where the kernel refuses."""
        shared = bpf(_MAP_CREATE, struct.pack("=5I", _ARRAY, 4, _DEADLINE.size, 1, _MMAPABLE))
        try:
            self._memory = mmap.mmap(shared, mmap.PAGESIZE)
            self.program = load_program(_SCHED_CLS, _program(shared))
            """To be attached to both directions of a link."""
        finally:
            os.close(shared)

    @property
    def at_ms(self) -> int:
        return int(_DEADLINE.unpack_from(self._memory)[0]) // 1_000_000

    @at_ms.setter
    def at_ms(self, at_ms: int) -> None:
        # One aligned store, so the program never reads half of it.
        ctypes.c_uint64.from_buffer(self._memory).value = at_ms * 1_000_000

    def close(self) -> None:
        """What is attached stays, with the deadline that it has."""
        self._memory.close()
        os.close(self.program)


def refused() -> str:
    """Why this kernel cannot have such gates; "" = it can."""
    if _clock_is_shifted():
        return "this process runs in a time namespace with a separate clock"
    try:
        Deadline().close()
    except OSError as error:
        return error.strerror or str(error)
    return ""


def _clock_is_shifted() -> bool:
    """The program reads the host's clock."""
    try:
        with open("/proc/self/timens_offsets", encoding="ascii") as file:
            return any(set(line.split()[1:]) != {"0"} for line in file)
    except FileNotFoundError:  # a kernel without time namespaces
        return False
