"""Device-mapper by its ioctls (linux/dm-ioctl.h). A mirror has nine devices, and two are looked at ten times a second:
too much for a process of dmsetup each. Without a cookie, udev's rules start no program for them.

dmsetup is left only among LVM's tools (`stack.py`), where a removal must wait until udev has removed the links.
"""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Sequence
from functools import cache

from fs.shared._libc import ioctl_in_place

# version, bytes, where data start, targets, open count, flags, event, padding, device, name, UUID
_HEADER = struct.Struct("=3I3IiIIIQ128s129s7x")
_TARGET = struct.Struct("=QQiI16s")
_BUFFER_BYTES = 2048
"""It holds most answers. The status of a multipath device with more than about 60 paths needs a second call."""
_LISTED = struct.Struct("=QI")
CONTROL = "/dev/mapper/control"
_LIST, _CREATE, _REMOVE, _SUSPEND, _LOAD, _STATUS, _MESSAGE = 2, 3, 4, 6, 9, 12, 14
_READ_ONLY, _SUSPENDED, _SKIP_LOCKFS, _NO_FLUSH = 1, 1 << 1, 1 << 10, 1 << 11
_TABLE, _BUFFER_FULL, _DEFERRED = 1 << 4, 1 << 8, 1 << 17


@cache
def _control() -> int:
    return os.open(CONTROL, os.O_RDWR)


def _call(
    command: int, name: str, flags: int = 0, targets: Sequence[bytes] = (), uuid: str = "", size: int = _BUFFER_BYTES
) -> bytearray:
    """Only the commands that read report a full buffer, so repeating one changes nothing."""
    size += sum(map(len, targets))
    header = _HEADER.pack(4, 0, 0, size, _HEADER.size, len(targets), 0, flags, 0, 0, 0, name.encode(), uuid.encode())
    buffer = bytearray(b"".join((header, *targets)).ljust(size, b"\0"))
    control = _control()
    try:
        ioctl_in_place(control, 0xC000FD00 | _HEADER.size << 16 | command, buffer)
    except OSError as error:
        error.filename = name
        raise
    if _HEADER.unpack_from(buffer)[7] & _BUFFER_FULL:
        return _call(command, name, flags, targets, uuid, 4 * size)
    return buffer


def names(prefix: str) -> list[str]:
    """Lists the devices whose names begin so, including those without a table."""
    try:
        answer = _call(_LIST, "", size=_BUFFER_BYTES << 3)
    except FileNotFoundError:  # Device-mapper is not loaded.
        return []
    at, step, found = _HEADER.size, 1, []
    while step:
        device, step = _LISTED.unpack_from(answer, at)
        if device and answer.startswith(prefix.encode(), start := at + _LISTED.size):
            found.append(answer[start : answer.index(0, start)].decode())
        at += step
    return found


def create(name: str, *targets: tuple[int, str], uuid: str = "", read_only: bool = False) -> str:
    """Each target is given by its sectors and its table, as in `linear /dev/sda 0`. Returns the device's path."""
    if status(name) is None:  # else a process was killed here
        _call(_CREATE, name, uuid=uuid)
    try:
        return load(name, *targets, read_only=read_only)
    except OSError:
        remove(name)
        raise


def load(name: str, *targets: tuple[int, str], read_only: bool = False, freeze: bool = True) -> str:
    """Replaces the table, and resumes the device. `freeze` first makes its file system write all of its cache."""
    start, packed = 0, []
    for sectors, table in targets:
        kind, _, arguments = table.encode().partition(b" ")
        arguments += bytes(8 - len(arguments) % 8)  # The text ends with a zero, and the next target is aligned.
        packed.append(_TARGET.pack(start, sectors, 0, _TARGET.size + len(arguments), kind) + arguments)
        start += sectors
    _call(_LOAD, name, _READ_ONLY if read_only else 0, packed)
    return _path(_call(_SUSPEND, name, 0 if freeze else _SKIP_LOCKFS))


def suspend(name: str, *, freeze: bool = False) -> None:
    """What the target holds back is kept for the next table. `freeze` completes it, and freezes the file system."""
    _call(_SUSPEND, name, _SUSPENDED | (0 if freeze else _SKIP_LOCKFS | _NO_FLUSH))


def message(name: str, text: str) -> None:
    """Sends the text to the target at sector 0."""
    _call(_MESSAGE, name, targets=[bytes(8) + text.encode()])


def resume(name: str) -> None:
    """It does nothing to a device that is not suspended and has no new table."""
    _call(_SUSPEND, name)


def remove(name: str, *, deferred: bool = False) -> None:
    """With `deferred`, an open device is removed when it is closed."""
    _call(_REMOVE, name, _DEFERRED if deferred else 0)


def first_target(name: str) -> tuple[int, str]:
    """Returns the number of targets, and the table of the first one."""
    answer = _call(_STATUS, name, _NO_FLUSH | _TABLE)
    return _HEADER.unpack_from(answer)[5], _first_words(answer)


def has_target(name: str, kind: str) -> bool:
    return kind.encode() + b"\0" in _call(_STATUS, name, _NO_FLUSH | _TABLE)[_HEADER.size :]


def status(name: str, *, flush: bool = False) -> tuple[str, int, str] | None:
    """(path, sectors, its target's kind and status; "" while it is suspended or has none). None: no such device."""
    try:
        answer = _call(_STATUS, name, 0 if flush else _NO_FLUSH)
    except OSError as error:
        if error.errno == errno.ENXIO:
            return None
        raise
    sectors = _TARGET.unpack_from(answer, _HEADER.size)[1]
    return _path(answer), sectors, "" if _HEADER.unpack_from(answer)[7] & _SUSPENDED else _first_words(answer)


def _first_words(answer: bytearray) -> str:
    parts = _TARGET.unpack_from(answer, _HEADER.size)[4], answer[_HEADER.size + _TARGET.size :]
    return " ".join(part.partition(b"\0")[0].decode() for part in parts).strip()


def _path(answer: bytearray) -> str:
    return f"/dev/dm-{os.minor(_HEADER.unpack_from(answer)[10])}"
