"""One disk as this node reaches it: its WWID, whether it is in use here, and the label's two blocks on it.

Labels are read and written with O_DIRECT: what counts is what the device has, not what this node's cache has.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import ClassVar

from fencing.devices import _device_mapper
from fencing.devices._nvme_host import controller_state, controllers, host_id
from fencing.devices._nvme_paths import NvmePaths
from fencing.devices._scsi_paths import BlockPaths, one_command_at_a_time, path_names, state_of
from fencing.devices._sgutils import SgPort
from fencing.devices.multipath import MultipathPort
from fencing.devices.scsi import LIO_WWID_PREFIX
from fencing.errors import CONFLICT, LabelError, NotDelivered, OutcomeUnknown, Refused, is_shortage
from fencing.label import (
    BLOCK_BYTES,
    COPIES,
    LABEL_BYTES_MAX,
    FoundLabel,
    Label,
    bytes_needed,
    encode,
    newest,
)
from fencing.port import LabelStore, Lun, ReservationPort

MIB = 1 << 20
LABEL_OFFSETS = (MIB, MIB + (64 << 10))
RECORDS_OFFSET, RECORDS_END = MIB + (128 << 10), 3 * MIB
"""For what else hactl keeps of a volume: `fs/kernel/record.py`."""
LABEL_AREA_END = 4 * MIB
QUIET_S = 0.5
"""udev is done with a disk in some 50 ms."""
SLOW_QUIET_S = 10.0
_TURNOVER = 32
"""After so many completions, the commands from before are assumed to have ended."""
RIVAL_S = 1.0
"""How long LIO gets to finish a reservation command, which includes a synchronous write of a file."""
SECTOR_BYTES = 512
"""The unit of sizes in sysfs, whatever the disk's own sectors have."""

assert len(LABEL_OFFSETS) == COPIES
assert LABEL_OFFSETS[0] + LABEL_BYTES_MAX <= LABEL_OFFSETS[1]
assert LABEL_OFFSETS[1] + LABEL_BYTES_MAX <= RECORDS_OFFSET


def _aligned(length: int) -> memoryview:
    """Returns a buffer for O_DIRECT. A new mapping for each read would cost more than the read."""
    room = bytearray(length + BLOCK_BYTES)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(room)) % BLOCK_BYTES
    return memoryview(room)[start : start + length]


class RawDisk:
    """A whole disk, read and written past the cache, with sectors of up to 4096 bytes. OSError if that fails.

    The descriptor for writing is opened once and stays: closing it makes udev read the partition table again, which
    takes the partitions away for a moment, perhaps just when one is to be mounted. A shared lock prevents that, too.
    """

    WRITING = os.O_WRONLY
    around_io: ClassVar[Callable[[int, int, bool], AbstractContextManager[None]]] = lambda *_: nullcontext()
    """Surrounds each read and write, given the descriptor, the length and whether it is a write. hactld uses it to tell
    this I/O from that of a file system."""

    def __init__(self, device: str, wwid: str) -> None:
        """Nothing is opened before it is needed; then `wwid` must still be the disk's."""
        self._device = device
        self._wwid = wwid
        self._reader = -1
        self._writer = -1
        self.answered_s = 0.0
        """The monotonic time at which the last read succeeded."""

    def read_at(self, offset: int, length: int) -> bytes:
        """Fewer bytes where the disk ends."""
        if self._reader < 0:
            self._reader = self._open(os.O_RDONLY)
        with _aligned(length) as buffer, RawDisk.around_io(self._reader, length, False):
            got = os.preadv(self._reader, [buffer], offset)
            self.answered_s = time.monotonic()
            return bytes(buffer[:got])

    def read_unaligned(self, offset: int, length: int) -> bytes:
        skipped = offset % BLOCK_BYTES
        whole_blocks = -(-(skipped + length) // BLOCK_BYTES) * BLOCK_BYTES
        return self.read_at(offset - skipped, whole_blocks)[skipped : skipped + length]

    def write_at(self, offset: int, data: bytes) -> int:
        """How many bytes were written."""
        with _aligned(len(data)) as buffer, RawDisk.around_io(self.writer(), len(data), True):
            buffer[:] = data
            return os.pwrite(self.writer(), buffer, offset)

    def writer(self) -> int:
        """The descriptor for writing."""
        if self._writer < 0:
            self._writer = self._open(self.WRITING)
            lock_against_udev(self._writer)
        return self._writer

    def close(self) -> None:
        for descriptor in (self._reader, self._writer):
            if descriptor >= 0:
                os.close(descriptor)
        self._reader = self._writer = -1

    def _open(self, flags: int) -> int:
        descriptor = os.open(self._device, flags | os.O_DIRECT | os.O_CLOEXEC)
        try:
            now = wwid(self._device)
            if now != self._wwid:
                raise OSError(errno.ENODEV, f"this device name now refers to disk {now} instead of {self._wwid}")
        except OSError:
            os.close(descriptor)
            raise
        return descriptor


class DiskLabels(RawDisk):
    """The LabelStore of a whole disk."""

    WRITING = os.O_WRONLY | os.O_DSYNC

    def read(self) -> FoundLabel | None:
        blocks = [self._read_block(offset) for offset in LABEL_OFFSETS]
        if not any(blocks):
            raise NotDelivered(
                "input/output error on both copies", device=self._device, operation="read label", sense="EIO"
            )
        return newest(blocks, device=self._device)

    def write(self, label: Label, slot: int) -> None:
        self._write_block(encode(label), slot)

    def erase(self) -> None:
        """Blank both copies, and the records beside them: for a disk that is about to become something else."""
        for slot in range(COPIES):
            self._write_block(bytes(LABEL_BYTES_MAX), slot)
        self.erase_records()

    def erase_records(self) -> None:
        self._write(RECORDS_OFFSET, bytes(RECORDS_END - RECORDS_OFFSET))

    @contextmanager
    def quiet(self) -> Iterator[None]:
        """Waits until no command of this node is on its way to the disk, and keeps udev from reading it. Other readers
        are not waited for longer than QUIET_S, unless the disk is slow. Raises NotDelivered."""
        if self._reader < 0:
            self._reader = self._open(os.O_RDONLY)
        # not the reader if there is a writer, whose own lock would be in the way
        descriptor, end = self._writer if self._writer >= 0 else self._reader, time.monotonic() + QUIET_S
        with one_command_at_a_time(os.path.basename(self._device)):
            try:
                while not (lock_against_udev(descriptor, fcntl.LOCK_EX) and self._idle()):
                    if time.monotonic() >= end:
                        self._await_slow_commands()
                        break
                    time.sleep(0.001)
                yield
            finally:
                lock_against_udev(descriptor, fcntl.LOCK_SH if descriptor == self._writer else fcntl.LOCK_UN)

    def _await_slow_commands(self) -> None:
        """A command that outlasts the wait would deadlock LIO. A busy reader keeps the disk from ever being idle, but
        its earlier commands have ended when many later ones have. A multipath map may queue I/O that no target has."""
        attribute = partial(_device_mapper.attribute, os.path.basename(self._device))
        if not self._wwid.startswith(LIO_WWID_PREFIX) or not (first := attribute("device/iodone_cnt")):
            return
        until_s = time.monotonic() + SLOW_QUIET_S
        while not self._idle() and abs(int(attribute("device/iodone_cnt") or first, 16) - int(first, 16)) < _TURNOVER:
            if time.monotonic() >= until_s:
                what = "the disk has not completed this node's earlier commands"
                raise NotDelivered(what, device=self._device, operation="preempt")
            time.sleep(0.01)

    def _idle(self) -> bool:
        inflight = _device_mapper.attribute(os.path.basename(self._device), "inflight")
        return not any(map(int, inflight.split()))

    def _write_block(self, block: bytes, slot: int) -> None:
        self._write(LABEL_OFFSETS[slot], block)

    def _write(self, offset: int, block: bytes) -> None:
        try:
            written = self.write_at(offset, block)
        except OSError as error:
            raise _write_error(self._device, error) from error
        if written != len(block):
            raise OutcomeUnknown(
                f"{written} of {len(block)} bytes written", device=self._device, operation="write label"
            )

    def _read_block(self, offset: int) -> bytes | None:
        """None: the medium cannot give this block. NotDelivered: the device cannot be asked."""
        try:
            head = self.read_at(offset, BLOCK_BYTES)
            needed = bytes_needed(head)
            return head if needed <= BLOCK_BYTES else self.read_at(offset, needed)
        except OSError as error:
            if error.errno in (errno.EIO, errno.EILSEQ, errno.ENODATA):
                return None
            raise NotDelivered(
                (error.strerror or str(error)).lower(),
                device=self._device,
                operation="read label",
                sense=errno.errorcode.get(error.errno or 0, ""),
            ) from error


class NoLabels(DiskLabels):
    """The LabelStore of a disk with adopted data. It has no label, and cannot be opened for writing."""

    def read(self) -> None:
        return None

    def writer(self) -> int:
        raise OSError(errno.EROFS, "the disk holds the data of an adopted volume")


def label_on(labels: LabelStore) -> tuple[Label | None, str]:
    """The label that is there, and what it is."""
    try:
        found = labels.read()
    except LabelError as error:
        return None, f"an unusable label ({error.what})"
    if found is None:
        return None, ""
    return found.label, f'volume "{found.label.volume}" of cluster "{found.label.cluster_name}"'


def lock_against_udev(descriptor: int, kind: int = fcntl.LOCK_SH) -> bool:
    """udev rescans only disks that nobody has locked, and reads only those that nobody has locked for
    himself alone (systemd, "Locking Block Device Access"). False: udev or a partitioning tool has the disk just now."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _write_error(device: str, error: OSError) -> NotDelivered | Refused | OutcomeUnknown:
    # EBADE is the block layer's "reservation conflict" (blk_status BLK_STS_RESV_CONFLICT; was NEXUS)
    if error.errno == errno.EBADE:
        return Refused(CONFLICT, device=device, operation="write label", sense=CONFLICT)
    kind = NotDelivered if error.errno in (errno.ENXIO, errno.ENODEV, errno.ENOENT, errno.EROFS) else OutcomeUnknown
    sense = errno.errorcode.get(error.errno or 0, "")
    return kind((error.strerror or str(error)).lower(), device=device, operation="write label", sense=sense)


def open_lun(device: str, *, labelled: bool = True) -> Lun:
    """A disk with its reservation port and its labels. OSError if it cannot be opened or has no WWID."""
    path = f"/dev/{block_name(device)}"
    name = wwid(path)
    nexus = host_id(path) if is_nvme(path) else b""
    port = _open_paths(path, name)
    if wwid(path) != name:
        port.close()
        raise OSError(errno.ENODEV, "the device name changed to another disk while it was being opened", path)
    labels = (DiskLabels if labelled else NoLabels)(path, name)
    return Lun(
        wwid=name,
        port=port,
        labels=labels,
        in_use=partial(in_use, path),
        size_bytes=partial(size_bytes, path),
        nexus=nexus,
        quiet=labels.quiet,
        labelled=labelled,
        await_rival=partial(time.sleep, RIVAL_S) if name.startswith(LIO_WWID_PREFIX) else None,
    )


def _open_paths(path: str, wwid: str) -> ReservationPort:
    """Commands go down each path by itself: the kernel would send one for a dm device down any of them. An NVMe
    namespace is registered for the host, whatever its paths: its head is the one to ask (`_nvme_paths.py`)."""
    name = os.path.basename(path)
    if is_nvme(path):
        return NvmePaths(path)
    if _device_mapper.is_multipath(name):
        return MultipathPort(path, BlockPaths(wwid, head=True))
    if len(path_names(wwid)) > 1:
        return MultipathPort(path, BlockPaths(wwid, head=False, data=name), mapped=False)
    return SgPort(path, only_path=True)


def is_nvme(device: str) -> bool:
    return block_name(device).startswith("nvme")


def block_name(device: str) -> str:
    """The kernel's name of a whole disk ("sda", "dm-3") from a path or link. OSError if it is none."""
    path = os.path.realpath(device)
    mode = os.stat(path)
    name = os.path.basename(path)
    if not stat.S_ISBLK(mode.st_mode):
        raise OSError(errno.ENOTBLK, "not a block device", device)
    if os.path.exists(f"/sys/class/block/{name}/partition"):
        raise OSError(errno.EINVAL, "it is a partition, but reservations apply to whole disks", device)
    return name


def wwid(device: str) -> str:
    """The name that the disk itself has, the same on every node and path. OSError if it has none.

    A multipath device has that of its paths; without any path left, the NAA identifier that its map was made for.
    """
    name = block_name(device)
    for path in (name, *_device_mapper.paths_of(name)) if _device_mapper.is_multipath(name) else (name,):
        found = _device_mapper.attribute(path, "device/wwid") or _device_mapper.attribute(path, "wwid")
        if found:
            return found
    mapped = _device_mapper.uuid_wwid(name)
    if mapped.startswith("3"):  # how scsi_id writes an identifier of type NAA
        return f"naa.{mapped[1:]}"
    raise OSError(
        errno.ENODATA,
        "the disk reports no unique name (WWID, VPD page 83), so nodes could confuse it with another",
        device,
    )


def path_states(devices: Iterable[str]) -> dict[str, dict[str, str]]:
    """Of each disk, its paths by kernel name, and what is wrong with each ("" = it works). Waits for no path."""
    found: dict[str, dict[str, str]] = {}
    for device in devices:
        name = os.path.basename(os.path.realpath(device))
        if _device_mapper.is_multipath(name):
            failed = _device_mapper.failed_paths(name)
            found[device] = {path: _path_trouble(path, failed) for path in _device_mapper.paths_of(name)}
        elif name.startswith("nvme"):
            found[device] = {each: _wrong(controller_state(each), "live") for each in controllers(device)}
        else:
            found[device] = {name: _path_trouble(name, frozenset())}
    return found


def _path_trouble(name: str, failed: frozenset[str]) -> str:
    unused = "failed" if _device_mapper.attribute(name, "dev") in failed else ""
    return _wrong(state_of(name), "running") or unused


def _wrong(state: str, good: str) -> str:
    return "" if state == good else state or "gone"


def size_bytes(device: str) -> int:
    """Bytes of a disk or partition."""
    name = os.path.basename(os.path.realpath(device))
    return int(_device_mapper.read_attribute(name, "size")) * SECTOR_BYTES


def in_use(device: str) -> str:
    """What this node does with the disk, "" for nothing: a mount of it or of a partition, md, dm, swap.

    Of a multipath device the partitions are dm devices above it; they alone are no use of it.
    """
    name = os.path.basename(os.path.realpath(device))
    if not name.startswith("dm-"):
        return _exclusively_open(name)
    partitions = _device_mapper.partitions_of(name)
    others = sorted(set(_device_mapper.holders_of(name)) - set(partitions.values()))
    if not partitions:
        return _exclusively_open(name)
    return ", ".join(
        [f"used by {other}" for other in others] + list(filter(None, map(_exclusively_open, partitions.values())))
    )


def uses_of(name: str, *, but: str) -> str:
    """`in_use` of the disk with a WWID, through whatever this node has for it except the path `but`."""
    entries = sorted(os.listdir(_device_mapper.SYS_BLOCK))
    maps = [entry for entry in entries if _device_mapper.is_multipath(entry) and is_called(entry, name)]
    paths = [path for path in path_names(name) if path != but]
    return ", ".join(filter(None, (in_use(f"/dev/{entry}") for entry in maps or paths)))


def is_called(entry: str, name: str) -> bool:
    """Has the disk of this kernel name that WWID?"""
    try:
        return wwid(f"/dev/{entry}") == name
    except OSError as error:
        if is_shortage(error):
            raise
        return False


def _exclusively_open(name: str) -> str:
    try:
        os.close(os.open(f"/dev/{name}", os.O_RDONLY | os.O_EXCL | os.O_NONBLOCK | os.O_CLOEXEC))
    except OSError as error:
        if is_shortage(error):
            raise
        if error.errno != errno.EBUSY:
            return ""  # it cannot be opened: the first command will report why
        return _users(name) or "opened exclusively"
    return ""


def _users(name: str) -> str:
    found = [f"mounted on {where}" for where in _mount_points(name)]
    for holders in Path(f"/sys/class/block/{name}").glob("**/holders"):
        found += [f"used by {holder.name}" for holder in holders.iterdir()]
    return ", ".join(sorted(set(found)))


def _mount_points(name: str) -> list[str]:
    numbers = {
        path.read_text().strip()
        for path in Path(f"/sys/class/block/{name}").glob("**/dev")
        if path.parent.name.startswith(name)
    }
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    return [fields[4] for fields in map(str.split, lines) if fields[2] in numbers]
