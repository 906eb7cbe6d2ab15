"""Reads `export_stats` while nfsd drops no entry.

Linux 6.12 frees the counters of a dropped entry at once, although a reader may still be adding them up
(`svc_export_put` and `e_show` in fs/nfsd/export.c). A reader holds an entry only during one read(2).
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from io import FileIO
from pathlib import Path

_READ_BYTES, _WAIT_S = 1 << 16, 1.0
_turn = threading.Condition()
_dropping: set[object] = set()


@contextmanager
def dropping_entries() -> Iterator[None]:
    """Must surround a flush of `nfsd.export` and a stop of nfsd. These may hang, so they do not wait for each other."""
    with _turn:
        _dropping.add(token := object())
    try:
        yield
    finally:
        with _turn:
            _dropping.remove(token)
            _turn.notify_all()


def read_export_stats(control: Path) -> str:
    """Raises OSError."""

    def read_part() -> bytes:
        with _turn:
            if not _turn.wait_for(lambda: not _dropping, _WAIT_S):
                raise TimeoutError("an NFS server of this node is stopping or changing its exports")
            return file.read(_READ_BYTES)

    with FileIO(control / "export_stats") as file:
        return os.fsdecode(b"".join(iter(read_part, b"")))
