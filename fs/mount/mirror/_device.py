"""A mirror in the kernel that acknowledges no write which one leg lacks, until it is told to.

    records, data       linear: what clients' records and the file system are on
    md raid1            no superblock: the volume's label alone says which legs have the data
    leg                 delay 0: reads go to the disk, writes and flushes to its guard
    guard               dm mirror of the disk and a void: it holds every write from the first that fails

md alone acknowledges some writes while it waits for user space, and ignores a flush that fails: hence the guard. The
guard alone would let md drop a leg for errors of reads: hence external metadata, with which md waits then.

Catching up. md sets a chunk's bit on all legs before it writes there, and keeps it while a leg is missing. The leg that
was missing has bits of its own, for what was under way or in its cache when it failed. What either bitmap has is
copied. A new leg gets all bits, so the next owner goes on with its copy.

Growth. md can resize a bitmap, but without a superblock it leaves the old size and chunk size in the bitmap's header.
`grow` therefore replaces the bitmap. The label has the new size first, so the old header means "everything" to the next
owner. The new bitmap starts with all bits set, so no write goes unrecorded wherever the process is killed.

The methods for failures wait for no guard. All else may, and belongs on another thread.
Sources: Linux Documentation/admin-guide/md.rst, drivers/md/dm-raid1.c.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import struct
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from io import FileIO
from pathlib import Path

from fs.errors import Tolerated
from fs.kernel._device import device_number, has_write_cache, kernel_name, retry_busy
from fs.kernel._libc import read_text
from fs.kernel._tools import load_modules
from fs.mount import _dm, _udev
from fs.mount.mirror._bad_blocks import BadBlocks, breaks_at_a_bad_sector
from fs.mount.mirror._bitmaps import BITMAP_AT, BitmapArea
from fs.mount.mirror._comparison import OwnComparison
from fs.mount.mirror._layers import LegLayers, remove_mapped
from fs.mount.mirror._watch import DeviceWatch
from fs.mount.mirror.model import (
    BITMAP_BYTES,
    CLEAR_S,
    LARGE_BITMAP_BYTES,
    Bitmap,
    Comparison,
    CopyProgress,
    LegCondition,
    LegIo,
    may_start_copy,
    progress,
    ranges,
)
from fs.mount.thin._owners import LayeredOwners
from fs.stack import KINDS

_NOTES = Path("/run/hactl/comparisons")
_TOP = ("data", "records")
_METADATA = "external:/hactl/0"
"""mdadm takes this for a member of a container. `mdadm --monitor` crashes on any other degraded array whose metadata
it does not know, and then no longer watches the host's own arrays."""
_DIRTY_PERCENT = 5
"""The share of the host's dirty limit that a volume may use before it has written anything."""
_HOLD_RESYNC_S = 2.0
"""The mount and the returning clients get the disks first. md reads from one leg until the legs are equal."""
_BUSY_S = 3.0
"""md refuses changes until its own thread has seen the last one, which takes time on a busy host."""
_BUSY_POLL_S = 0.002
_SET_ARRAY_INFO = 0x40480923
_VERSION_1_NOT_PERSISTENT = struct.pack("=i32xi32x", 1, 1)
"""With version 0, which external metadata have at first, md refuses to be told where its bitmap is."""


class MirrorDevice:
    """Legs are known by their WWIDs. On each disk the mirror begins at `records_at`, and the file system at `data_at`.
    Failure raises OSError."""

    def __init__(self, uuid: str, records_at: int, data_at: int) -> None:
        self._name = f"hactl_{uuid.replace('-', '')[:16]}"
        arrays = Path("/sys/block").glob(f"md_{self._name}_*")
        self._number = max((int(each.name.rpartition("_")[2]) for each in arrays), default=0)
        """Each assembly takes a new md device: Linux 7 keeps a stopped one, with flags that make its writes fail."""
        self._area = BitmapArea(records_at)
        offsets = {self._get(f"{member.name}/offset") for member in self._md.glob("dev-*")}
        large = str(self._area.data_offset(LARGE_BITMAP_BYTES) >> 9) in offsets
        self._room = LARGE_BITMAP_BYTES if large else BITMAP_BYTES
        """The room for the bitmap of the running array, which an earlier process may have assembled."""
        self._records_bytes = data_at - records_at
        self.records, self.data = (f"/dev/hactl/{uuid}-{part}" for part in ("records", "data"))
        self._changing = threading.Lock()
        self._layers = LegLayers(self._name, lambda: (records_at - self._area.data_offset(self._room)) >> 9)
        self._comparison = OwnComparison(_NOTES / self._name, self._records_bytes >> 9, self._get, self._set)
        self.bad_blocks = BadBlocks(
            get=self._get,
            put=self._set,
            marked=lambda wwid: (self._bitmap, self._area.read(self._layers.leg(wwid), self._bitmap)),
            suspended=self._suspended,
            layers=self._layers,
            owners=LayeredOwners(self.data),
            records_at=records_at,
            records_bytes=self._records_bytes,
        )
        self._synced: set[str] = set()
        self._held_until_s = 0.0
        self._copy_began: tuple[float, int] | None = None

    @staticmethod
    def prepare(volume: str) -> None:
        load_modules(volume, KINDS["mirror"].modules)

    def assembled(self) -> bool:
        return os.path.exists(self.data)

    def assemble(self, disks: Mapping[str, str], slots: int, data_bytes: int) -> None:
        """From the complete legs, which the caller has fenced. Where they differ after a crash, md makes them equal."""
        if self.assembled():
            return
        _udev.pause()
        self.disassemble()
        bitmap = Bitmap.best_for(self._records_bytes + data_bytes)
        self._number, self._room = self._number + 1, bitmap.room
        sectors, array = (self._area.data_offset(self._room) + bitmap.size) >> 9, f"/dev/{self._md.parent.name}"
        with self._changing:
            self._layers.make_void(sectors)
            legs = [self._layers.make(wwid, disk) for wwid, disk in sorted(disks.items())]
            dirty = 0
            for leg in legs:
                dirty |= self._area.read(leg, bitmap)
            for leg in legs:
                self._area.write(leg, bitmap, dirty)
            Path("/sys/module/md_mod/parameters/new_array").write_text(self._md.parent.name)
            self._set("metadata_version", _METADATA)
            with open(array, "rb", buffering=0) as opened:
                fcntl.ioctl(opened, _SET_ARRAY_INFO, _VERSION_1_NOT_PERSISTENT)
            self._set("level", "raid1")
            self._set("raid_disks", slots)
            self._set("component_size", bitmap.size >> 10)
            for slot, leg in enumerate(legs):
                self._add(leg, slot)
            self._set("resync_start", "none")
            for _ in range(2):  # with the module's start_ro, the first one starts it read-only
                self._set("array_state", "active")
            self._set("safe_mode_delay", 0)
            self._locate_bitmap(BITMAP_AT >> 9)
            self._held_until_s = time.monotonic() + _HOLD_RESYNC_S
            self._start_copy(dirty, held=bool(dirty) and len(legs) > 1)
            os.makedirs(os.path.dirname(self.data), exist_ok=True)
            split = self._records_bytes >> 9
            os.symlink(_dm.create(f"{self._name}-records", (split, f"linear {array} 0")), self.records)
            data = _dm.create(f"{self._name}-data", (data_bytes >> 9, f"linear {array} {split}"))
            # Each leg gets a page separately, so the legs would differ if the file system changed it during the write.
            Path("/sys/block", os.path.basename(data), "queue/stable_writes").write_text("1")
            os.symlink(data, self.data)

    def limit_dirty_pages(self) -> None:
        """LIO allocates memory to write a leg of its own host, so dirty pages must never fill the page cache. The
        host's dirty limit follows a shortage of memory only slowly, unless it is strict for the device."""
        settings = Path(f"/sys/class/bdi/{device_number(self.data)}")
        if (settings / "strict_limit").exists():  # Linux 6.2 and later have it.
            (settings / "strict_limit").write_text("1")
            with Tolerated(errno.EINVAL):  # Other devices have reserved the whole limit.
                (settings / "min_ratio").write_text(str(_DIRTY_PERCENT))

    def stop(self) -> None:
        """Afterwards nothing writes to the legs. Their devices stay, because removing them takes much longer."""
        with self._changing:
            for link in (self.data, self.records):
                Path(link).unlink(missing_ok=True)
            self.bad_blocks.owners.stop()
            with ThreadPoolExecutor(len(_TOP)) as threads:  # Each removal waits for the kernel's RCU.
                list(threads.map(remove_mapped, self._top_devices()))
            if self._get("array_state") not in ("", "clear"):
                self._set("array_state", "clear")
            self._comparison.forget()

    def disassemble(self) -> None:
        """Whatever there is of it."""
        self.stop()
        with self._changing:
            self._layers.remove_all()
            self._synced.clear()
            self._copy_began = None

    # -- failures -------------------------------------------------------------------------------------------------

    def legs(self, wwids: Collection[str]) -> dict[str, LegCondition]:
        """Of those that are attached."""
        with contextlib.ExitStack() as held:
            if still := self._changing.acquire(blocking=False):
                held.callback(self._changing.release)
            settled = still and self.assembled()
            found = {wwid: self._condition(wwid, settled) for wwid in wwids}
        return {wwid: condition for wwid, condition in found.items() if condition}

    def _condition(self, wwid: str, settled: bool) -> LegCondition | None:
        guard = self._layers.guard(wwid)
        if guard is None or not (guard[2] or settled):
            return None
        if guard[2] == "error":
            return LegCondition.CUT
        member = self._member(wwid)
        state = self._get(f"{member}/state")
        if " AA " not in guard[2] or "faulty" in state:
            return LegCondition.FAILED
        if wwid in self._synced:
            return LegCondition.SYNCED
        unplaced = self._get(f"{member}/offset") != str(self._area.data_offset(self._room) >> 9)
        if settled and (unplaced or ("in_sync" in state and self._get(f"{member}/slot") == "none")):
            return LegCondition.FAILED  # `attach` was interrupted
        return LegCondition.WORKING

    def watch(self, disks: Mapping[str, str]) -> DeviceWatch:
        """Device-mapper announces a failed write, and md a failed read or a new action. A leg that hangs shows only
        by its requests in flight, and a setting that another program changes is not announced either."""
        legs = [kernel_name(self._layers.leg(wwid)) for wwid in disks]
        states = ["array_state", "sync_action", *(f"dev-{leg}/state" for leg in legs)]
        expected = {f"/sys/block/{name}/inflight": "0 0" for name in (*legs, kernel_name(self.data))}
        expected |= {f"/sys/block/{leg}/queue/iostats": "1" for leg in legs}
        caches = (f"/sys/block/{kernel_name(disk)}/queue/write_cache" for disk in disks.values())
        expected |= {path: read_text(path) for path in caches}
        return DeviceWatch([_dm.CONTROL, *(f"{self._md}/{name}" for name in states)], expected)

    def errors(self, wwid: str) -> str | None:
        """Returns which kind of I/O has failed on a leg that is not cut yet."""
        if (guard := self._layers.guard(wwid)) and guard[2] and " AA " not in guard[2]:
            return "write errors"
        return "read errors" if "faulty" in self._get(f"{self._member(wwid)}/state") else None

    def io(self, wwids: Collection[str]) -> dict[str, LegIo]:
        return {wwid: io for wwid in wwids if (io := self._layers.io(wwid))}

    def probe(self, wwid: str) -> None:
        self._layers.probe(wwid)

    def is_released(self, wwid: str) -> bool:
        """Returns whether the mirror has no I/O at this leg, and sends it no more."""
        state = self._get(f"{self._member(wwid)}/state")
        io = self._layers.io(wwid)
        return io is None or (not io.busy and (not state or "faulty" in state))

    def cut(self, wwids: Collection[str]) -> None:
        """These legs get no more writes, and WHAT THEY HELD BACK IS ACKNOWLEDGED if another leg has it. All stop before
        any is released."""
        self._layers.cut(wwids)

    def unblock(self, wwid: str) -> None:
        """Lets md go on without a leg that is cut. Not on this thread: md's lock may be held by a write that waits."""
        member = self._member(wwid)
        state = self._get(f"{member}/state")

        def drop(file: FileIO) -> None:
            with file:
                for word in (b"faulty", b"-blocked"):
                    with contextlib.suppress(OSError):  # it is md's last leg, or gone
                        file.write(word)

        if state and ("faulty" not in state or "blocked" in state):
            # Opened here: by the time that the thread runs, the name may be that of another leg.
            dropping = threading.Thread(target=drop, args=[FileIO(self._md / member / "state", "w")], daemon=True)
            dropping.start()
            dropping.join(1)

    def resume(self) -> None:
        """md also waits for its metadata after each change of a leg, and after each copy."""
        if self._get("array_state") == "write-pending":
            self._set("array_state", "active")

    def await_first_write(self, within_s: float) -> None:
        """md holds the first write after an assembly until `resume`, and announces it in sysfs."""
        with FileIO(self._md / "array_state") as state:
            if state.read().strip() == b"clean":
                change = select.poll()
                change.register(state, select.POLLPRI)
                change.poll(within_s * 1000)

    # -- catching up ----------------------------------------------------------------------------------------------

    def detach(self, wwid: str) -> None:
        """A leg that is cut."""
        with self._changing:
            if self._get(state := f"{self._member(wwid)}/state"):
                self._set(state, "remove")
            self._synced.discard(wwid)
            self._layers.remove(wwid)

    def resize(self, slots: int) -> None:
        """md keeps its bits while a slot is empty."""
        if self._get("raid_disks") != str(slots):
            with self._frozen():
                self._set("raid_disks", slots)

    def may_start_copy(self) -> bool:
        """`dirty_all`, `attach` and `grow` must wait until this returns True, or md could read from a stale leg."""
        slots = {self._get(f"{member.name}/slot"): member.name for member in self._md.glob("dev-*")}
        in_sync = {int(slot): "in_sync" in self._get(f"{slots[slot]}/state") for slot in slots if slot.isdecimal()}
        return may_start_copy(in_sync, resyncing=self._resyncing())

    def dirty_all(self) -> None:
        """On the disks when this returns."""
        with self._frozen():
            self._mark_missed(self._bitmap.everything)

    def attach(self, wwid: str, disk: str, *, limited: bool = False) -> None:
        """It gets every write from now on, and a copy of what it may have missed. A `limited` copy advances only as
        `bad_blocks` allows."""
        with self._changing, self._frozen():
            self._set("sync_min", 0)
            self._set("sync_max", 0 if limited else "max")
            leg, bitmap = self._layers.make(wwid, disk), self._bitmap
            missed = self._area.read(leg, bitmap)
            for source in self._md.glob("dev-*"):
                if "in_sync" in self._get(f"{source.name}/state"):
                    missed |= self._area.read(f"/dev/{source.name.removeprefix('dev-')}", bitmap)
            self._mark_missed(missed)
            # If md aborts the copy at a read error, it may count that chunk as copied. Only this bitmap then keeps it.
            self._area.write(leg, bitmap, missed)
            taken = {each.read_text().strip() for each in self._md.glob("dev-*/slot")}
            self._add(leg, min(slot for slot in range(len(taken) + 1) if str(slot) not in taken))
            self._copy_began = None

    def confirm(self, wwid: str) -> None:
        """A working leg becomes SYNCED if md has copied all to it."""
        if "in_sync" in self._get(f"{self._member(wwid)}/state"):
            _flush(self._layers.leg(wwid))
            self._synced.add(wwid)

    def copy_aborted(self, wwid: str) -> bool:
        """Returns whether md has given up the copy to a working leg, as it does if the source is unreadable. The leg's
        own bitmap then keeps the chunks that it still needs."""
        return self.idle() and "in_sync" not in self._get(f"{self._member(wwid)}/state")

    @staticmethod
    def needs_limited_copies() -> bool:
        return breaks_at_a_bad_sector()

    def pass_flushes(self, wwid: str, disk: str) -> None:
        """Reloads a leg whose disk has gained a write cache: device-mapper looks at that only when it loads a table."""
        guard = self._layers.guard(wwid)
        layers = (guard[0], self._layers.leg(wwid)) if guard and " AA " in guard[2] else ()
        if not all(map(has_write_cache, layers)) and has_write_cache(disk):
            with self._changing, self._suspended():
                _flush(self._layers.reload(wwid, disk))

    def tune(self, copy_mb_s: int, far: Mapping[str, bool]) -> None:
        """`far` legs are read only if no other one has the data. That waits for the end of a resynchronization, in
        which the flag would make md overwrite the leg that it has been reading from."""
        self._set("sync_speed_max", copy_mb_s * 10**6 >> 10)
        for wwid in far:
            self._layers.count_io(wwid)
        if self._get("sync_action") == "frozen" and time.monotonic() >= self._held_until_s:
            self._set("sync_action", "idle")  # The assembly or an interrupted change has left it frozen.
        if self._resyncing():
            return
        for wwid, avoided in far.items():
            state = f"{self._member(wwid)}/state"
            if avoided != ("write_mostly" in self._get(state)):
                self._set(state, "writemostly" if avoided else "-writemostly")

    def copied(self, source: str) -> CopyProgress:
        """By the bitmap of a complete leg: md's own figures count what it skips."""
        bitmap, position = self._bitmap, self._get("sync_completed").partition(" ")[0]
        passed = (int(position) << 9) // bitmap.chunk_bytes if position.isdecimal() else 0
        left = (self._area.read(self._layers.leg(source), bitmap) >> passed).bit_count() * bitmap.chunk_bytes
        now_s = time.monotonic()
        began_s, first = self._copy_began = self._copy_began or (now_s, left)
        return progress(first, left, now_s - began_s)

    # -- comparing ------------------------------------------------------------------------------------------------

    def start_comparison(self, equalize_from: int = 0) -> None:
        """md keeps writes out of the region that it is comparing, so a write in flight is no difference. The area in
        front of the file system is left out, because storage checks write to it on single legs."""
        self._comparison.start(equalize_from)

    def cancel_comparison(self) -> None:
        if self.comparison().running:
            self._set("sync_action", "idle")
            until_s = time.monotonic() + _BUSY_S
            while not self.idle() and time.monotonic() < until_s:
                time.sleep(_BUSY_POLL_S)

    def comparison(self) -> Comparison:
        return self._comparison.state()

    def cancel_foreign_action(self) -> str | None:
        """Cancels a check or repair that another program has started, and returns which it was."""
        return self._comparison.cancel_foreign()

    # -- growth ---------------------------------------------------------------------------------------------------

    def data_bytes(self) -> int:
        """Returns the room for the file system, or 0 if the mirror is not assembled."""
        found = _dm.status(f"{self._name}-data")
        return found[1] << 9 if found else 0

    def idle(self) -> bool:
        """Returns whether md is neither copying nor about to."""
        return self._get("sync_action") == "idle"

    def grow(self, disks: Mapping[str, str], data_bytes: int) -> None:
        """Extends an idle mirror on all its attached legs, while I/O waits. md then copies the new part. A label with
        this size must be committed BEFORE. After a failure, no leg may be attached until a repetition has succeeded."""
        bitmap = Bitmap(self._records_bytes + data_bytes, self._room)
        before = self._records_bytes + self.data_bytes()
        with self._changing, self._suspended():
            interrupted = self._get("bitmap/location") == "none"
            self._locate_bitmap("none")
            self._layers.make_void((self._area.data_offset(self._room) + bitmap.size) >> 9)
            legs = [self._layers.reload(wwid, disk) for wwid, disk in sorted(disks.items())]
            with self._frozen():
                for leg in legs:
                    self._set(f"dev-{os.path.basename(leg)}/size", bitmap.size >> 10)
                self._set("component_size", bitmap.size >> 10)
                self._set("resync_start", "none")
            for leg in legs:
                self._area.write(leg, bitmap, bitmap.everything)
            self._locate_bitmap(BITMAP_AT >> 9)
            # The old bitmap also knew what a missing leg lacks.
            self._start_copy(bitmap.beyond(0 if interrupted or self._get("degraded") != "0" else before))
            table = f"linear /dev/{self._md.parent.name} {self._records_bytes >> 9}"
            _dm.load(f"{self._name}-data", (data_bytes >> 9, table))

    def continue_io(self) -> None:
        """Ends a pause of the I/O, also that of a process which was killed. It waits only for a masked leg."""
        self._layers.unmask()
        for name in self._top_devices():
            _dm.resume(name)

    def _top_devices(self) -> set[str]:
        return {f"{self._name}-{part}" for part in _TOP}.intersection(_dm.names(self._name))

    @contextlib.contextmanager
    def _suspended(self) -> Iterator[None]:
        """Waits for all I/O, also for writes that a guard holds, and queues further I/O."""
        try:
            for part in _TOP:
                _dm.suspend(f"{self._name}-{part}")
            yield
        finally:
            self.continue_io()

    # -- devices --------------------------------------------------------------------------------------------------

    def _add(self, leg: str, slot: int) -> None:
        member = f"dev-{os.path.basename(leg)}"
        self._set("new_dev", device_number(leg))
        self._set(f"{member}/state", "insync")  # in a running array: but for what the bitmap has
        self._set(f"{member}/offset", self._area.data_offset(self._room) >> 9)
        self._set(f"{member}/size", self._get("component_size"))
        self._set(f"{member}/slot", slot)

    def _locate_bitmap(self, sector: int | str) -> None:
        """Linux 7 accepts this only from an array that runs and is idle, and each refusal makes it busy again."""

        def attempt() -> None:
            if not self.idle():
                raise OSError(errno.EBUSY, "md does not become idle", str(self._md))
            self._set("bitmap/location", sector, within_s=0)

        retry_busy(attempt, _BUSY_S, _BUSY_POLL_S)

    def _start_copy(self, chunks: int, *, held: bool = False) -> None:
        """md clears the other bits that it has read, without a copy. A `held` copy waits for `tune`."""
        if held:
            self._set("sync_action", "frozen")
        self._dirty(chunks)
        self._set("bitmap/time_base", CLEAR_S)
        if not held:
            self._set("sync_action", "idle")
        self._set("array_state", "active")

    def _resyncing(self) -> bool:
        """Returns whether the legs that are in sync may still differ, as they do after a crash."""
        return self._get("resync_start") != "none"

    def _mark_missed(self, chunks: int) -> None:
        """Marks the chunks that a missing leg needs, in a frozen array. md concludes that the other legs need a
        resynchronization too, so that is taken back (see `may_start_copy`)."""
        resyncing = self._resyncing()
        self._dirty(chunks)
        if not resyncing:
            self._set("resync_start", "none")

    def _dirty(self, chunks: int) -> None:
        for text in ranges(chunks):
            self._set("bitmap_set_bits", text)

    @contextlib.contextmanager
    def _frozen(self) -> Iterator[None]:
        """After a failure it stays so: md would use a leg that is half attached."""
        self._set("sync_action", "frozen")
        yield
        self._set("sync_action", "idle")

    @property
    def _md(self) -> Path:
        return _md_directory(self._name, self._number)

    @property
    def _bitmap(self) -> Bitmap:
        return Bitmap(int(self._get("component_size")) << 10, self._room)

    def _member(self, wwid: str) -> str:
        return f"dev-{os.path.basename(self._layers.leg(wwid))}"

    def _get(self, name: str) -> str:
        with Tolerated(errno.ENOENT, errno.ENODEV, errno.EBUSY):  # it is not there, or is being removed
            return read_text(f"{self._md}/{name}").strip()
        return ""

    def _set(self, name: str, value: object, within_s: float = _BUSY_S) -> None:
        """A buffered file would repeat a refused write when it is closed, and hide that the second one succeeded."""
        try:
            with FileIO(self._md / name, "w") as file:
                retry_busy(lambda: file.write(str(value).encode()), within_s, _BUSY_POLL_S)
        except OSError as error:
            error.filename = f"{self._md / name} = {value}"
            raise


@lru_cache(256)
def _md_directory(name: str, number: int) -> Path:
    return Path(f"/sys/block/md_{name}_{number}/md")


def _flush(leg: str) -> None:
    with open(leg, "rb", buffering=0) as opened:
        os.fsync(opened)
