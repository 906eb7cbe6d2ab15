"""Says how much each client has written, from nfsd's `export_stats` (`svc_export_show` in fs/nfsd/export.c)."""

from __future__ import annotations

import re
from collections import Counter
from contextlib import suppress
from pathlib import Path

from fs.nfs.load._export_stats import read_export_stats

_ENTRY = re.compile(r"\t[^@\s]+@(\S+)\t\d+\n(?:\t.*\n)*?\tio_write: (\d+)")


def bytes_written(control: Path) -> Counter[str]:
    """Returns them by address, since the exports last changed. It does not wait for the disk."""
    written = Counter[str]()
    with suppress(OSError):
        for address, count in _ENTRY.findall(read_export_stats(control)):
            written[address] += int(count)
    return written
