"""Parses /proc/PID/mountinfo (pure). Format: Linux Documentation/filesystems/proc.rst, 3.5."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

from fs.nfs.export import unquote


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    """`device` is MAJOR:MINOR, `options` are those of the mount and of the superblock together."""

    device: str
    path: str
    fstype: str
    options: frozenset[str]


@lru_cache(maxsize=1)  # it is read several times a second, and seldom changes
def parse(text: str) -> tuple[Mount, ...]:
    """In the kernel's order: a later mount on the same path covers an earlier one."""
    return tuple(_parse_line(line) for line in text.split("\n") if " - " in line)


def _parse_line(line: str) -> Mount:
    left, _, right = line.partition(" - ")
    words, tail = left.split(" "), right.split(" ")
    return Mount(
        device=words[2],
        path=unquote(words[4].encode(errors="surrogateescape")).decode(errors="surrogateescape"),
        fstype=tail[0],
        options=frozenset(words[5].split(",") + (tail[2].split(",") if len(tail) > 2 else [])),
    )


def at(mounts: tuple[Mount, ...], path: str) -> Mount | None:
    """What is visible at exactly this path."""
    found = [mount for mount in mounts if mount.path == path]
    return found[-1] if found else None
