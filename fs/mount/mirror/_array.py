"""The md array of a mirror: its attributes in sysfs, its bitmap, and the devices on top of it.

Source: Linux Documentation/admin-guide/md.rst.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import threading
import time
from collections.abc import Iterator
from functools import lru_cache
from io import FileIO
from pathlib import Path

from fs.errors import Tolerated
from fs.kernel._device import device_number, retry_busy
from fs.mount.mirror._bitmaps import BitmapArea
from fs.mount.mirror._layers import LegLayers
from fs.mount.mirror.model import BITMAP_BYTES, CLEAR_S, LARGE_BITMAP_BYTES, Bitmap, ranges
from fs.shared import _dm
from fs.shared._libc import read_text

TOP = ("data", "records")
BUSY_S = 3.0
"""md refuses changes until its own thread has seen the last one, which takes time on a busy host."""
BUSY_POLL_S = 0.002
_WORD_BYTES = 32


class MdArray:
    """On each disk, the mirrored area begins at `records_at`. Failure raises OSError."""

    def __init__(self, name: str, records_at: int) -> None:
        self.name, self.area = name, BitmapArea(records_at)
        arrays = Path("/sys/block").glob(f"md_{name}_*")
        self.number = max((int(array.name.rpartition("_")[2]) for array in arrays), default=0)
        """Each assembly takes a new md device: Linux 7 keeps a stopped one, with flags that make its writes fail."""
        offsets = {self.get(f"{member}/offset") for member in self.members()}
        large = str(self.area.data_offset(LARGE_BITMAP_BYTES) >> 9) in offsets
        self.room = LARGE_BITMAP_BYTES if large else BITMAP_BYTES
        """The room for the bitmap of the running array, which an earlier process may have assembled."""
        self.layers = LegLayers(name, lambda: (records_at - self.data_offset) >> 9)
        self.changing = threading.Lock()
        """It is held while devices are created or removed."""

    @property
    def directory(self) -> Path:
        return _directory(self.name, self.number)

    @property
    def device(self) -> str:
        return f"/dev/{self.directory.parent.name}"

    @property
    def data_offset(self) -> int:
        """Where the mirrored area begins on a leg device, in bytes."""
        return self.area.data_offset(self.room)

    @property
    def bitmap(self) -> Bitmap:
        return Bitmap(int(self.get("component_size")) << 10, self.room)

    def get(self, name: str) -> str:
        with Tolerated(errno.ENOENT, errno.ENODEV, errno.EBUSY):  # It is not there, or is being removed.
            return read_text(f"{self.directory}/{name}").strip()
        return ""

    def put(self, name: str, value: object, within_s: float = BUSY_S) -> None:
        """A buffered file would repeat a refused write when it is closed, and hide that the second one succeeded."""
        try:
            with FileIO(self.directory / name, "w") as file:
                retry_busy(lambda: file.write(str(value).encode()), within_s, BUSY_POLL_S)
        except OSError as error:
            error.filename = f"{self.directory / name} = {value}"
            raise

    def members(self) -> list[str]:
        return [member.name for member in self.directory.glob("dev-*")]

    def member(self, wwid: str) -> str:
        return f"dev-{os.path.basename(self.layers.leg(wwid))}"

    def idle(self) -> bool:
        """Linux 6.1 also reports this for a moment before md begins a copy or a resynchronization."""
        return self.get("sync_action") == "idle"

    def resyncing(self) -> bool:
        """Returns whether the legs that are in sync may still differ, as they do after a crash."""
        return self.get("resync_start") != "none"

    def position(self) -> int:
        """Returns the byte up to which md's running action has finished, or 0."""
        sectors = self.get("sync_completed").partition(" ")[0]
        return int(sectors) << 9 if sectors.isdecimal() else 0

    def add(self, leg: str, slot: int, *, write_mostly: bool = False) -> None:
        member = f"dev-{os.path.basename(leg)}"
        self.put("new_dev", device_number(leg))
        self.put(f"{member}/state", "insync")  # In a running array, this excludes what the bitmap has marked.
        if write_mostly:
            self.put(f"{member}/state", "writemostly")
        self.put(f"{member}/offset", self.data_offset >> 9)
        self.put(f"{member}/size", self.get("component_size"))
        self.put(f"{member}/slot", slot)

    def locate_bitmap(self, sector: int | str) -> None:
        """Linux 7 accepts this only from an array that runs and is idle, and each refusal makes it busy again."""

        def attempt() -> None:
            if not self.idle():
                raise OSError(errno.EBUSY, "md does not become idle", str(self.directory))
            self.put("bitmap/location", sector, within_s=0)

        retry_busy(attempt, BUSY_S, BUSY_POLL_S)

    def start_resync(self, chunks: int, *, held: bool = False) -> None:
        """md clears the other bits that it has read, without a copy. A `held` one waits for `Copier.tune`."""
        if held:
            self.put("sync_action", "frozen")
        self.mark(chunks)
        self.put("bitmap/time_base", CLEAR_S)
        if not held:
            self.put("sync_action", "idle")
        self.put("array_state", "active")

    def mark(self, chunks: int) -> None:
        """The marks are on the disks when this returns."""
        for text in ranges(chunks):
            self.put("bitmap_set_bits", text)

    @contextlib.contextmanager
    def unless_changing(self) -> Iterator[bool]:
        """Never waits. Yields whether the devices stay as they are meanwhile."""
        is_still = self.changing.acquire(blocking=False)
        try:
            yield is_still
        finally:
            if is_still:
                self.changing.release()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """After a failure it stays so: md would use a leg that is half attached."""
        self.put("sync_action", "frozen")
        yield
        self.put("sync_action", "idle")

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Waits for all I/O, also for writes that a guard holds, and queues further I/O."""
        try:
            for part in TOP:
                _dm.suspend(f"{self.name}-{part}")
            yield
        finally:
            self.continue_io()

    def continue_io(self) -> None:
        """Ends a pause of the I/O, also that of a process which was killed. It waits only for a masked leg."""
        self.layers.unmask()
        for name in self.top_devices():
            _dm.resume(name)

    def route(self, part: str, *, writes: str = "", flushes: str = "") -> None:
        """Sends them through other devices of md's size, or else to md, which always gets the reads.

        Clients wait only for the requests in flight. A freeze would make them wait for the whole page cache."""
        sectors = {each: (_dm.status(f"{self.name}-{each}") or ("", 0, ""))[1] for each in TOP}
        start = sectors["records"] if part == "data" else 0
        routes = " ".join(f"{device} {start} 0" for device in (self.device, writes, flushes))
        table = f"delay {routes}" if writes else f"linear {self.device} {start}"
        demand_stable_writes(_dm.load(f"{self.name}-{part}", (sectors[part], table), freeze=False))

    def top_devices(self) -> set[str]:
        return {f"{self.name}-{part}" for part in TOP}.intersection(_dm.names(self.name))


def demand_stable_writes(device: str) -> None:
    """Each leg gets a page separately, so the legs would differ if the file system changed it during the write.
    Linux 6.12 forgets this setting with each new table."""
    Path("/sys/block", os.path.basename(device), "queue/stable_writes").write_text("1")


def admit_first_writes(md: Path, within_s: float) -> None:
    """Confirms the metadata of a new array whenever md waits for that, unless a leg has failed.

    md waits at the first write, and again at the end of its resynchronization. With a single leg, both happen during
    the mount, in either order."""
    until_s, changes = time.monotonic() + within_s, select.poll()
    with FileIO(md / "array_state", "r+") as state, FileIO(md / "sync_action") as action:
        for file in (state, action):
            changes.register(file, select.POLLPRI)
        while (left_s := until_s - time.monotonic()) > 0:
            found = [os.pread(file.fileno(), _WORD_BYTES, 0).strip() for file in (action, state)]
            if found == [b"idle", b"active"] or any("blocked" in read_text(leg) for leg in md.glob("dev-*/state")):
                return
            if found[1] == b"write-pending":
                os.pwrite(state.fileno(), b"active\n", 0)
            changes.poll(left_s * 1000)


@lru_cache(256)
def _directory(name: str, number: int) -> Path:
    return Path(f"/sys/block/md_{name}_{number}/md")
