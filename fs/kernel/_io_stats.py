"""Counts the completed I/O of a volume's data devices, which tells a slow operation from a hung one.

The kernel keeps these counters for each partition and each device-mapper device, with two exceptions:

- A queue with `iostats=0` counts nothing. `enable_io_stats` switches accounting on.
- With native NVMe multipath the partitions stay at zero (`nvme_ns_head_submit_bio` sends each bio to the whole disk of
  a path). Only the namespace is counted, since Linux 6.2, and before that only its paths. Their counters include
  hactl's own labels and client records, so that I/O is noted by `own_io` and subtracted. Reservation commands are
  passthrough requests, which the kernel does not count unless `iostats_passthrough` is set.

Everything is counted in sectors, because the kernel splits and merges requests. Any thread may call these
functions, and only `enable_io_stats` waits for a disk.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import struct
import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from fs.kernel._device import device_number
from fs.kernel.host_settings import IO_STATS, PASSTHROUGH_STATS
from fs.shared._libc import Descriptor, read_text, try_read_text

SYS = Path("/sys")
RECORDER_IO = Path("/run/hactl/recorder-io")
"""The recorder is a separate process. It publishes its own I/O here, in one file for each namespace."""
SECTOR_BYTES = 512
_READS, _SECTORS_READ, _WRITES, _SECTORS_WRITTEN, _BUSY_MS = 0, 2, 4, 6, 9
_READ_MS, _WRITE_MS, _IN_FLIGHT, _DISCARDS = 3, 7, 8, 11
_PUBLISHED = struct.Struct("=QQ")


@dataclass(slots=True)
class _OwnSectors:
    """What this process read and wrote outside the data partition of one namespace."""

    started: int = 0
    ended: int = 0
    read: int = 0


@dataclass(slots=True)
class _DataSectors:
    """`ceiling` is an upper bound of the data I/O at the last sample. Only what exceeds it is added to `done`."""

    ceiling: int
    done: int = 0


_log = logging.getLogger(__name__)
_lock = threading.Lock()
_own: defaultdict[str, _OwnSectors] = defaultdict(_OwnSectors)
_data: dict[str, _DataSectors] = {}


def io_done(devices: Iterable[str]) -> int:
    """Grows whenever reads or writes of these data devices complete."""
    return sum(_sectors_done(_folder_of(device)) for device in devices)


def _sectors_done(device: Path) -> int:
    namespace = _namespace(device)
    if namespace is None:
        return sum(_sectors(device))
    with _lock:
        own = _own[namespace.name]
        # Own I/O that is in flight may or may not be in the kernel's counters yet. This order gives safe bounds.
        ended = own.ended + _published(namespace)[1]
        total = sum(_namespace_sectors(namespace))
        started = own.started + _published(namespace)[0]
        at_least, at_most = total - started, total - ended
        data = _data.setdefault(namespace.name, _DataSectors(ceiling=at_most))
        if at_least > data.ceiling:
            data.done += at_least - data.ceiling
            data.ceiling = at_most
        data.ceiling = min(data.ceiling, at_most)  # the counters fall when a path or the namespace is replaced
        return data.done


def bytes_read(device: str) -> int:
    namespace = _namespace(folder := _folder_of(device))
    read = _sectors(folder)[0] if namespace is None else _namespace_sectors(namespace)[0] - _own[namespace.name].read
    return read * SECTOR_BYTES


def request_ms(device: str) -> float | None:
    """The time that the device was busy, divided by its requests. Unlike their latency, this leaves out the time that
    they spent in a queue. None if the kernel has counted nothing."""
    counters = _counters(_folder_of(device))
    requests = counters[_READS] + counters[_WRITES] if counters else 0
    return counters[_BUSY_MS] / requests if requests else None


def io_times(device: str) -> dict[str, tuple[int, float]]:
    """For reads and for writes: how many have completed, and the seconds that they took together."""
    counters = _counters(_folder_of(device))
    fields = {"read": (_READS, _READ_MS), "write": (_WRITES, _WRITE_MS)} if counters else {}
    return {direction: (counters[done], counters[ms] / 1000) for direction, (done, ms) in fields.items()}


def io_counters(devices: Iterable[str]) -> list[list[int]]:
    return [_counters(_folder_of(device)) for device in devices]


def is_unused(before: list[list[int]], after: list[list[int]]) -> bool:
    """Returns whether two results of `io_counters` show that no request has ended between them, and that none waits."""
    return before == after and all(counters and not _is_busy(counters) for counters in after)


def pending_io(devices: Iterable[str]) -> set[tuple[str, int]]:
    return {busy for device in devices for busy in _pending(_folder_of(device))}


def _pending(device: Path) -> Iterator[tuple[str, int]]:
    """Yields the device and those of its paths that have requests in flight, each with a value that changes whenever a
    read, a write or a discard completes there. The device's own counters would hide a dead path beside a good one."""
    if not _is_busy(counters := _counters(device)):
        return
    yield device.name, _sectors_done(device) + counters[_DISCARDS]
    for path in _paths(namespace) if (namespace := _namespace(device)) else _mapped_onto(device):
        if _is_busy(counters := _read_counters(path)):
            yield path.name, counters[_READS] + counters[_WRITES] + counters[_DISCARDS]


def _is_busy(counters: list[int]) -> bool:
    return len(counters) > _DISCARDS and counters[_IN_FLIGHT] > 0


def _mapped_onto(device: Path) -> Iterator[Path]:
    """Yields all devices below one of device-mapper. md is not followed, because it does not wait for a failed leg."""
    with contextlib.suppress(OSError):  # The map was removed meanwhile.
        for lower in (device / "slaves").iterdir() if device.name.startswith("dm-") else ():
            yield lower
            yield from _mapped_onto(lower)


def _counters(device: Path) -> list[int]:
    return _read_counters(_namespace(device) or device)


def _read_counters(device: Path) -> list[int]:
    return [int(word) for word in try_read_text(f"{device}/stat").split()]


@contextlib.contextmanager
def own_io(descriptor: int, length: int, write: bool, *, recorder: bool = False) -> Iterator[None]:
    """Surrounds each direct read or write of a label or a client record, so that it does not count as progress."""
    device = os.fstat(descriptor).st_rdev
    namespace = _namespace(_folder(f"{os.major(device)}:{os.minor(device)}"))
    if namespace is None:
        yield
        return
    sectors = length // SECTOR_BYTES
    with _lock:
        if recorder and namespace.name not in _own:
            before = _published(namespace)[0]  # by the previous recorder
            _own[namespace.name] = _OwnSectors(started=before, ended=before)
        own = _own[namespace.name]
        own.started += sectors
    if recorder:
        _publish(namespace, own)
    try:
        yield
    finally:
        with _lock:
            own.ended += sectors
            own.read += 0 if write else sectors
        if recorder:
            _publish(namespace, own)


def enable_io_stats(volume: str, devices: Iterable[str]) -> None:
    """Makes the kernel count their I/O. A change briefly freezes the queue, so this waits for a disk that hangs."""
    if changed := [setting for device in devices for setting in _enable(_folder_of(device))]:
        _log.warning("volume=%s set %s: hactl needs I/O statistics to see progress", volume, ", ".join(changed))


def _enable(device: Path) -> Iterator[str]:
    disk = device.parent if (device / "partition").exists() else device
    wanted = {disk / IO_STATS.path: str(IO_STATS.value)}
    if _namespace(device) is not None:
        wanted |= {path / IO_STATS.path: str(IO_STATS.value) for path in _paths(disk)}
        wanted[disk / PASSTHROUGH_STATS.path] = str(PASSTHROUGH_STATS.value)
    for setting, value in wanted.items():
        with contextlib.suppress(OSError):  # the device is gone, or this kernel lacks the setting
            if read_text(setting).strip() != value:
                setting.write_text(value)
                yield f"{setting.parent.parent.name}/queue/{setting.name}={value}"


def _folder_of(device: str) -> Path:
    """A missing device gets a directory that does not exist, and so has no counters."""
    return _folder(device_number(device) or "none")


def _folder(number: str) -> Path:
    try:
        return _linked(SYS, os.readlink(f"{SYS}/dev/block/{number}"))
    except OSError:
        return SYS / "dev/block" / number


@lru_cache(256)
def _linked(sysfs: Path, target: str) -> Path:
    return Path(os.path.normpath(sysfs / "dev/block" / target))


@lru_cache(256)
def _namespace(device: Path) -> Path | None:
    """The multipath NVMe namespace that the device is, or is a partition of."""
    return next((disk for disk in (device, device.parent) if disk.parent.name.startswith("nvme-subsys")), None)


def _paths(namespace: Path) -> list[Path]:
    """The paths of nvme0n1 are the hidden disks nvme0c*n1."""
    return list((SYS / "block").glob(re.sub(r"(n\d+)$", r"c*\1", namespace.name)))


def _namespace_sectors(namespace: Path) -> tuple[int, int]:
    if any(counted := _sectors(namespace)):
        return counted
    paths = [_sectors(path) for path in _paths(namespace)]
    return sum(read for read, _ in paths), sum(written for _, written in paths)


def _sectors(device: Path) -> tuple[int, int]:
    """Sectors read and sectors written."""
    counters = _read_counters(device)
    return (counters[_SECTORS_READ], counters[_SECTORS_WRITTEN]) if counters else (0, 0)


def _published(namespace: Path) -> tuple[int, int]:
    """The recorder's sectors, started and ended."""
    try:
        return _PUBLISHED.unpack((RECORDER_IO / namespace.name).read_bytes())
    except (OSError, struct.error):
        return 0, 0


def _publish(namespace: Path, own: _OwnSectors) -> None:
    with contextlib.suppress(OSError):  # a full /run must not keep a client from being recorded
        RECORDER_IO.mkdir(exist_ok=True)
        with Descriptor(os.open(RECORDER_IO / namespace.name, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)) as fd:
            os.pwrite(fd, _PUBLISHED.pack(own.started, own.ended), 0)
