"""Readings of the kernel's counters."""

from fs.nfs.load.requests import Segments
from fs.nfs.load.traffic import TrafficCounters, parse_entries

MIB, MSS = 1 << 20, 1448


def export_stats(entries):
    """Takes the path, the address, the start time, and the bytes read and written."""
    lines = (
        f"{path}\tclient@{address}\t{since_s}\n\tfh_stale: 0\n\tio_read: {read}\n\tio_write: {written}\n\n"
        for path, address, since_s, read, written in entries
    )
    return "# Version 1.1\n# Path Client Start-time\n#\tStats\n" + "".join(lines)


def reading(at_s, entries=(), segments=None, *, requests=None, disk=None, names=None):
    """`segments` has those received and sent, by address. The tree is at /t, and /t itself only leads to exports."""
    return TrafficCounters(
        at_s=at_s,
        entries=parse_entries(export_stats(entries), lambda path: path.removeprefix("/t")),
        connections={host.encode(): Segments(host, *counts, MSS) for host, counts in (segments or {}).items()},
        requests=requests,
        disk=disk or {},
        names=names or {},
    )
