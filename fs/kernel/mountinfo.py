"""Parses /proc/PID/mountinfo (pure). Format: Linux Documentation/filesystems/proc.rst, 3.5."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass
from functools import lru_cache

from fs.kernel.words import unquote


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    """`device` is MAJOR:MINOR, `options` are those of the mount and of the superblock together."""

    device: str
    path: str
    fstype: str
    options: frozenset[str]
    ident: str = ""
    parent: str = ""
    """The `ident` of the mount that contains the mount point."""
    root: str = "/"
    """The directory of the file system that is visible at `path`."""
    source: str = ""


@lru_cache(maxsize=1)  # it is read several times a second, and seldom changes
def parse(text: str) -> tuple[Mount, ...]:
    """In the kernel's order: a later mount on the same path covers an earlier one."""
    return tuple(_parse_line(line) for line in text.split("\n") if " - " in line)


@lru_cache(maxsize=1024)
def _parse_line(line: str) -> Mount:
    left, _, right = line.partition(" - ")
    words, tail = left.split(" "), right.split(" ")
    return Mount(
        device=words[2],
        path=unquote(words[4]),
        fstype=tail[0],
        options=frozenset(words[5].split(",") + (tail[2].split(",") if len(tail) > 2 else [])),
        ident=words[0],
        parent=words[1],
        root=unquote(words[3]),
        source=unquote(tail[1]) if len(tail) > 1 else "",
    )


def at(mounts: tuple[Mount, ...], path: str) -> Mount | None:
    """What is visible at exactly this path."""
    found = [mount for mount in mounts if mount.path == path]
    return found[-1] if found else None


def covered(mounts: tuple[Mount, ...], mount: Mount) -> tuple[str, str] | None:
    """The directory below a mount, as (device, path in that file system). It is the same in every mount namespace.

    None if the parent mount is not listed, as in a chroot."""
    parent = next((each for each in mounts if each.ident == mount.parent), None)
    if parent is None:
        return None
    return parent.device, posixpath.normpath(posixpath.join(parent.root, posixpath.relpath(mount.path, parent.path)))


def local_blockers(mounts: tuple[Mount, ...], volume: Mount) -> tuple[Mount, ...]:
    """The mounts in the volume's own namespace that keep it busy: those on top of it, and bind mounts of it."""
    return tuple(
        each for each in mounts if each != volume and (each.device == volume.device or each.parent == volume.ident)
    )


def foreign_blockers(mounts: tuple[Mount, ...], device: str, mount_point: tuple[str, str] | None) -> tuple[Mount, ...]:
    """The mounts of a device in another namespace that survive the removal of its mount point, given by `covered`."""
    places = ((each, covered(mounts, each)) for each in mounts if each.device == device)
    return tuple(each for each, place in places if place is None or (place != mount_point and place[0] != device))
