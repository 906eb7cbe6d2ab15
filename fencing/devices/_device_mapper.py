"""dm-multipath devices: which paths a map has, and its partitions, which are dm devices of their own (kpartx)."""

from __future__ import annotations

import os
import re
from pathlib import Path

from fencing.errors import is_shortage
from fs.shared import _dm
from fs.shared._libc import Descriptor

SYS_BLOCK = Path("/sys/class/block")
_MULTIPATH = "mpath-"
_PARTITION = re.compile(r"part(\d+)-mpath-")
_FAILED_PATH = re.compile(r" (\d+:\d+) F ")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
"""No text in sysfs is longer."""


def read_attribute(name: str, path: str) -> str:
    """As `attribute`, but raises OSError. In 3 system calls, where `Path.read_text` makes 12: every look at a disk
    reads a dozen of them."""
    with Descriptor(os.open(f"{SYS_BLOCK}/{name}/{path}", os.O_RDONLY)) as descriptor:
        # a device may answer with any bytes
        return " ".join(os.read(descriptor, _PAGE_BYTES).decode(errors="backslashreplace").split())


def attribute(name: str, path: str) -> str:
    """An attribute of a block device in sysfs, "" if it has none. OSError only for what `is_shortage` knows."""
    try:
        return read_attribute(name, path)
    except OSError as error:
        if is_shortage(error):
            raise
        return ""


def is_multipath(name: str) -> bool:
    """Is this kernel name ("dm-3") the device above the paths of one disk?"""
    return attribute(name, "dm/uuid").startswith(_MULTIPATH)


def uuid_wwid(name: str) -> str:
    """The WWID that a map was made for, "" if it is no multipath map."""
    return attribute(name, "dm/uuid").removeprefix(_MULTIPATH) if is_multipath(name) else ""


def paths_of(name: str) -> list[str]:
    """Kernel names of the paths in a map, also of failed ones."""
    return _names(SYS_BLOCK / name / "slaves")


def failed_paths(name: str) -> frozenset[str]:
    """Numbers ("8:16") of the paths of a map that multipathd, or an I/O error, took out of use."""
    try:
        found = _dm.status(dm_name(name))
    except OSError:
        return frozenset()  # without it only the kernel's SCSI layer tells
    return frozenset(_FAILED_PATH.findall(found[2] if found else ""))


def holders_of(name: str) -> list[str]:
    """Kernel names of the devices that are made of this one."""
    return _names(SYS_BLOCK / name / "holders")


def partitions_of(name: str) -> dict[int, str]:
    """Number -> kernel name of the partitions of a map that there are now."""
    found = {}
    for holder in holders_of(name):
        match = _PARTITION.match(attribute(holder, "dm/uuid"))
        if match:
            found[int(match[1])] = holder
    return found


def partition_path(name: str, number: int) -> str:
    """Where a partition of a map is, or will be: by its dm name, for minor numbers change."""
    made = partitions_of(name).get(number)
    return f"/dev/mapper/{dm_name(made) if made else f'{dm_name(name)}-part{number}'}"


def dm_name(name: str) -> str:
    return (SYS_BLOCK / name / "dm/name").read_text().strip()


def _names(folder: Path) -> list[str]:
    try:
        return sorted(entry.name for entry in folder.iterdir())
    except OSError as error:
        if is_shortage(error):
            raise
        return []
