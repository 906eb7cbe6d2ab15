"""Finds the devices that share blocks with a device, and reads their labels. A device need not have a WWID."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress

from fencing.devices import _device_mapper
from fencing.devices._disk import LABEL_OFFSETS, wwid
from fencing.errors import FencingError, NotDelivered
from fencing.label import LABEL_BYTES_MAX, Label, newest


def overlapping(device: str) -> dict[str, str]:
    """Returns the device itself, those that it is a part of, and those that are parts of it, each with its WWID or "".
    Other partitions of the same disk are not among them. No disk is read."""
    directory, name = os.path.split(os.path.realpath(device))
    others = (os.path.join(directory, other) for other in (*_walk(name, _below), *_walk(name, _above)))
    found = dict.fromkeys([device, *others], "")
    for path in found:
        with suppress(OSError):
            found[path] = wwid(path)
    return found


def read_label(device: str) -> Label | FencingError | None:
    """Returns an error instead of raising it, as `Disk.label` has it."""
    try:
        with open(os.open(device, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as disk:
            os.posix_fadvise(disk.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # LIO and other nodes bypass this cache.
            copies = [os.pread(disk.fileno(), LABEL_BYTES_MAX, offset) for offset in LABEL_OFFSETS]
        found = newest(copies, device=device)
    except OSError as error:
        return NotDelivered(error.strerror or str(error), device=device, operation="read label")
    except FencingError as error:
        return error
    return found.label if found else None


def _walk(name: str, neighbours: Callable[[str], list[str]]) -> Iterator[str]:
    for other in neighbours(name):
        yield other
        yield from _walk(other, neighbours)


def _below(name: str) -> list[str]:
    if _device_mapper.attribute(name, "partition"):
        return [(_device_mapper.SYS_BLOCK / name).resolve().parent.name]
    if file := _device_mapper.attribute(name, "loop/backing_file"):
        return [os.path.basename(file)] if os.path.dirname(file) == "/dev" else []
    if _device_mapper.is_multipath(name):  # Its paths show nothing more, and some may be down.
        return []
    # The blocks of a thin pool include the labels of unrelated thin volumes.
    parts = _device_mapper.paths_of(name)
    return [part for part in parts if not _device_mapper.attribute(part, "dm/uuid").endswith("-tpool")]


def _above(name: str) -> list[str]:
    partitions = sorted(path.parent.name for path in (_device_mapper.SYS_BLOCK / name).glob("*/partition"))
    return [*partitions, *_device_mapper.holders_of(name)]
