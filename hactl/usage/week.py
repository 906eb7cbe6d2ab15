"""The file with the last week of one volume's load. Every function blocks, and may raise OSError.

The file has a slot of 512 bytes for each minute of a week, so it never grows beyond 5 MiB. Minute M of Unix time is in
slot M modulo 10,080. A slot has a `Tally` as JSON in zlib's format, with as many of the busiest exports and clients as
fit. Nothing is flushed. A slot that fails zlib's checksum, or that is of another week, counts as empty.
"""

from __future__ import annotations

import json
import os
import re
import zlib
from contextlib import suppress
from pathlib import Path

from fs.shared._libc import Descriptor
from fs.shared.decode import structure
from hactl.errors import RequestRefused
from hactl.protocol.codec import encode
from hactl.usage.requests import WEEK_MINUTES
from hactl.usage.tally import Tally, merged, trimmed

SLOT_BYTES = 512
NAMED_MAX = 8


def path_of(directory: Path, uuid: str) -> Path:
    if not re.fullmatch(r"[\w-]{1,64}", uuid, re.ASCII):
        raise RequestRefused(f"{uuid!r:.80} is not the UUID of a volume")
    return directory / uuid


def add(path: Path, tally: Tally) -> None:
    """Adds to what the minute already has, which may be from another primary."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    minute = tally.unix_s // 60
    with Descriptor(os.open(path, os.O_RDWR | os.O_CREAT, 0o600)) as file:
        whole = merged([*filter(None, [_read(file, minute)]), tally])
        for limit in reversed(range(NAMED_MAX + 1)):
            packed = zlib.compress(json.dumps(encode(trimmed(whole, limit)), separators=(",", ":")).encode())
            if len(packed) <= SLOT_BYTES:
                os.pwrite(file, packed.ljust(SLOT_BYTES, b"\0"), minute % WEEK_MINUTES * SLOT_BYTES)
                return


def read(path: Path, first: int, last: int, step: int) -> dict[int, Tally]:
    """Returns a tally for each `step` minutes of which any is known, by the first of those minutes."""
    found = {}
    with suppress(FileNotFoundError), Descriptor(os.open(path, os.O_RDONLY)) as file:
        for start in range(first, last + 1, step):
            minutes = range(start, min(start + step, last + 1))
            if tallies := [*filter(None, (_read(file, minute) for minute in minutes))]:
                found[start] = trimmed(merged(tallies), NAMED_MAX)
    return found


def _read(file: int, minute: int) -> Tally | None:
    slot = os.pread(file, SLOT_BYTES, minute % WEEK_MINUTES * SLOT_BYTES)
    try:
        tally = structure(Tally, json.loads(zlib.decompress(slot)))
    except (zlib.error, ValueError):
        return None
    return tally if tally.unix_s // 60 == minute else None


def remove_outdated(directory: Path, now_unix_s: float) -> None:
    """Removes the files of volumes that were last served more than a week ago."""
    for path in directory.glob("*"):
        if path.stat().st_mtime < now_unix_s - WEEK_MINUTES * 60:
            path.unlink()
