"""One device of this node in a preflight: its paths, its scratch area, and whether it may be written at all.

Every path is read and written by itself and past the page cache: what counts is what the device answers on that path.
"""

from __future__ import annotations

import errno
import mmap
import os
import threading
import time
from collections.abc import Sequence
from contextlib import closing

from fencing.devices._disk import DiskLabels, RawDisk, in_use, is_nvme, label_on, size_bytes, wwid
from fencing.devices._nvme_paths import NvmePaths
from fencing.devices._partitions import contents
from fencing.devices._scsi_paths import identity_of
from fencing.devices._sgutils import SgPort, on_standby
from fencing.errors import CONFLICT
from fencing.model import cluster_tag
from fencing.port import ReservationPort
from fencing.preflight._facts import head_of, path_names
from fencing.preflight.node_acts import NEVER_REFUSED
from fencing.preflight.scratch_area import (
    BLOCK_BYTES,
    MIB,
    SCRATCH_BYTES,
    SCRATCH_END,
    SCRATCH_OFFSET,
    only_stamps,
)

WRITERS = 16
"""For each path. Each writer has its own part of the area, and so always one write in flight."""
WRITE_BYTES = SCRATCH_BYTES // WRITERS
JOIN_S = 30.0
READ_S_MAX = 20.0
"""A long read of a slow path ends here, and counts for what it read."""
CHECKED_BYTES = 5 * MIB


class ScratchDisk:
    """A `DiskUnderTest`. OSError if this node does not see the device."""

    def __init__(self, name: str, tag: int) -> None:
        """`name` is the WWID, `tag` the cluster's."""
        self._wwid = name
        self._tag = tag
        self._paths = path_names(name)
        if not self._paths:
            raise OSError(errno.ENODEV, f"no disk with the WWID {name} on this node")
        self._active = [path for path in self._paths if not on_standby(path)] or self._paths
        self._head = head_of([*self._active, *self._paths])
        self._ports: dict[tuple[str, str], ReservationPort] = {}
        self._disks = {path: RawDisk(path, name) for path in self._paths}
        self._flood: _Flood | None = None

    def paths(self) -> Sequence[str]:
        return tuple(self._paths)

    def port(self, path: str) -> ReservationPort:
        """OSError if it cannot be opened. It is opened again if the kernel removed the disk and found it again."""
        opened = path, identity_of(os.path.basename(path))
        if opened not in self._ports:
            if wwid(path) != self._wwid:
                raise OSError(errno.ENODEV, f"{path} now refers to another disk")
            # not `open_lun`, which joins all paths of a SCSI disk; NVMe registers hosts, not paths
            self._ports[opened] = NvmePaths(path) if is_nvme(path) else SgPort(path)
        return self._ports[opened]

    def hindrance(self) -> str:
        if size_bytes(self._head) < CHECKED_BYTES:
            return f"it has only {size_bytes(self._head) // MIB} MiB, but preflight needs {CHECKED_BYTES // MIB}"
        used = in_use(self._head)
        if used:
            return used
        with closing(DiskLabels(self._active[0], self._wwid)) as labels:
            label, what = label_on(labels)
        if label is None:
            return what or self._data()
        if cluster_tag(label.cluster_uuid) != self._tag:
            return what
        return f"volume {label.volume} is to be served" if label.wanted == "started" else ""

    def _data(self) -> str:
        """What is on a disk without a label, but for the stamps of an interrupted preflight."""
        found = contents(self._head)
        if not found:
            return ""
        others = [at for at in range(0, CHECKED_BYTES, MIB) if at != SCRATCH_OFFSET]
        path = self._active[0]
        if not any(any(self._read(path, at, MIB)) for at in others) and only_stamps(self.read_scratch(path)):
            return ""
        return f"it is not empty: {', '.join(found)}"

    def write(self, path: str, block: int, data: bytes) -> str:
        offset = SCRATCH_OFFSET + block * BLOCK_BYTES
        if offset + len(data) > SCRATCH_END:
            raise ValueError(f"{len(data)} bytes at block {block} would leave the scratch area")
        try:
            done = self._disks[path].write_at(offset, data)
        except OSError as error:
            return _error_name(error)
        return "" if done == len(data) else f"{done} of {len(data)} bytes written"

    def read_scratch(self, path: str) -> bytes:
        return self._read(path, SCRATCH_OFFSET, SCRATCH_BYTES)

    def read_long(self, path: str, mib: int) -> tuple[int, float, str]:
        size = size_bytes(path)
        end = min(mib * MIB, size)
        last = (size - 1) // BLOCK_BYTES * BLOCK_BYTES
        began, at = time.monotonic(), 0
        try:
            # and the last block: a LUN may be shorter than it claims
            while at < end and time.monotonic() - began < READ_S_MAX:
                at += len(self._read(path, at, min(MIB, end - at)))
            at_end, seconds = at, time.monotonic() - began
            at = last
            self._read(path, last, min(BLOCK_BYTES, size - last))
        except OSError as error:
            return at, time.monotonic() - began, f"{_error_name(error)} at byte {at}"
        return at_end, seconds, ""

    def flood(self, paths: Sequence[str], stamp: bytes) -> None:
        self.flood_end(0)
        self._flood = _Flood([self._disks[path].writer() for path in paths if path in self._active], stamp)

    def flooded(self) -> int:
        return self._flood.acknowledged if self._flood else 0

    def flood_end(self, wait_s: float) -> dict[str, int]:
        flood, self._flood = self._flood, None
        return flood.end(wait_s) if flood else {}

    def close(self) -> None:
        for port in self._ports.values():
            port.close()
        for disk in self._disks.values():
            disk.close()

    def _read(self, path: str, offset: int, length: int) -> bytes:
        data = self._disks[path].read_at(offset, length)
        if len(data) != length:
            raise OSError(errno.EIO, f"{len(data)} of {length} bytes read")
        return data


class _Flood:
    """Writers that go on until their first error, or until they are stopped."""

    def __init__(self, descriptors: Sequence[int], stamp: bytes) -> None:
        self._stop = threading.Event()
        self._counts = [0] * (WRITERS * len(descriptors))
        self._ended: list[str] = []
        data = stamp * (WRITE_BYTES // BLOCK_BYTES)
        self._threads = [
            threading.Thread(target=self._run, args=(number, descriptor, data), daemon=True)
            for number, descriptor in enumerate(each for each in descriptors for _ in range(WRITERS))
        ]
        for thread in self._threads:
            thread.start()

    @property
    def acknowledged(self) -> int:
        return sum(self._counts)

    def end(self, wait_s: float) -> dict[str, int]:
        _join(self._threads, wait_s)
        self._stop.set()
        _join(self._threads, JOIN_S)
        ended = {why: self._ended.count(why) for why in self._ended}
        hanging = sum(thread.is_alive() for thread in self._threads)
        return {**ended, **({"still in progress": hanging} if hanging else {})}

    def _run(self, number: int, descriptor: int, data: bytes) -> None:
        why, offset = NEVER_REFUSED, SCRATCH_OFFSET + number % WRITERS * WRITE_BYTES
        with mmap.mmap(-1, len(data)) as buffer:
            buffer[:] = data
            while not self._stop.is_set():
                try:
                    os.pwrite(descriptor, buffer, offset)
                except OSError as error:
                    why = _error_name(error)
                    break
                self._counts[number] += 1
        self._ended.append(why)


def _join(threads: Sequence[threading.Thread], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))


def _error_name(error: OSError) -> str:
    # EBADE is the block layer's "reservation conflict"
    return CONFLICT if error.errno == errno.EBADE else errno.errorcode.get(error.errno or 0, str(error))
