"""Says how much each client has written, from nfsd's `export_stats` (`svc_export_show` in fs/nfsd/export.c)."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from fs.shared._libc import try_read_text

_ENTRY = re.compile(r"\t[^@\s]+@(\S+)\t\d+\n(?:\t.*\n)*?\tio_write: (\d+)")


def bytes_written(control: Path) -> Counter[str]:
    """Returns them by address, since the exports last changed. It waits neither for the disk nor for nfsd."""
    written = Counter[str]()
    for address, count in _ENTRY.findall(try_read_text(control / "export_stats")):
        written[address] += int(count)
    return written
