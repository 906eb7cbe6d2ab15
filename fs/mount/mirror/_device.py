"""A mirror in the kernel that acknowledges no write which one leg lacks, until it is told to.

    records, data       linear: what clients' records and the file system are on
    merger              except during a copy: a loop device that joins adjacent writes of the data
    shield              during a copy: it holds every write from the first that md refuses
    md raid1            no superblock: the volume's label alone says which legs have the data
    leg                 delay 0: reads go to the disk, writes and flushes to its guard
    guard               dm mirror of the disk and a void: it holds every write from the first that fails

md alone acknowledges some writes while it waits for user space, and ignores a flush that fails: hence the guard. The
guard alone would let md drop a leg for errors of reads: hence external metadata, with which md waits then.

The methods for failures wait for no guard. All else may, and belongs on another thread.
Source: Linux drivers/md/dm-raid1.c.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
import threading
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from io import FileIO
from pathlib import Path

from fs.errors import Tolerated
from fs.kernel._device import device_number, has_write_cache, kernel_name
from fs.kernel._tools import load_modules
from fs.mount import _udev
from fs.mount.mirror import _growth
from fs.mount.mirror._array import TOP, MdArray, admit_first_writes, demand_stable_writes
from fs.mount.mirror._bad_blocks import BadBlocks
from fs.mount.mirror._bitmaps import BITMAP_AT, flush
from fs.mount.mirror._copier import Copier
from fs.mount.mirror._layers import is_intact, remove_mapped
from fs.mount.mirror._merger import Merger
from fs.mount.mirror._reader import LegReader, in_background
from fs.mount.mirror._scrub import cancel_scrub
from fs.mount.mirror._shield import Shield
from fs.mount.mirror._watch import DeviceWatch, connection_states
from fs.mount.mirror.model import Bitmap, Extent, LegCondition, LegIo, leg_order, starts_avoided
from fs.mount.mirror.used import UsedBlocks
from fs.mount.thin._owners import LayeredOwners
from fs.shared import _dm
from fs.shared._libc import read_text
from fs.stack import KINDS

_METADATA = "external:/hactl/0"
"""mdadm takes this for a member of a container. `mdadm --monitor` crashes on any other degraded array whose metadata
it does not know, and then no longer watches the host's own arrays."""
_DIRTY_PERCENT = 5
"""The share of the host's dirty limit that a volume may use before it has written anything."""
_HOLD_RESYNC_S = 2.0
"""The mount and the returning clients get the disks first. md reads from one leg until the legs are equal."""
_SCRATCH_BYTES = 1 << 20
"""The scratch area lies directly in front of the file system."""
_SET_ARRAY_INFO = 0x40480923
_VERSION_1_NOT_PERSISTENT = struct.pack("=i32xi32x", 1, 1)
"""With version 0, which external metadata have at first, md refuses to be told where its bitmap is."""


class MirrorDevice:
    """Legs are known by their WWIDs. On each disk the mirror begins at `records_at`, and the file system at `data_at`.
    Failure raises OSError."""

    def __init__(self, uuid: str, records_at: int, data_at: int) -> None:
        self._name = f"hactl_{uuid.replace('-', '')[:16]}"
        self._array = array = MdArray(self._name, records_at)
        self._layers, self._records_bytes = array.layers, data_at - records_at
        self.records, self.data = (f"/dev/hactl/{uuid}-{part}" for part in ("records", "data"))
        self.shield = Shield(array)
        self.copier, self._merger = Copier(array, self.shield), Merger(array)
        self.reader = LegReader(array, scratch=range(self._records_bytes - _SCRATCH_BYTES, self._records_bytes))
        self._owners = LayeredOwners(self.data)
        self.bad_blocks = BadBlocks(array=array, owners=self._owners, records_bytes=self._records_bytes)

    @staticmethod
    def prepare(volume: str) -> None:
        load_modules(volume, KINDS["mirror"].modules)

    def assembled(self) -> bool:
        return os.path.exists(self.data)

    def assemble(
        self,
        disks: Mapping[str, str],
        slots: int,
        data_bytes: int,
        suspect: str | None = None,
        near: Collection[str] = (),
    ) -> None:
        """From the complete, fenced legs. It reads no `suspect` one, and prefers the `near` ones if all are equal."""
        if self.assembled():
            return
        _udev.pause()
        self.disassemble()
        array, bitmap = self._array, Bitmap.best_for(self._records_bytes + data_bytes)
        array.number, array.room = array.number + 1, bitmap.room
        with array.changing:
            self._layers.make_void((array.data_offset + bitmap.size) >> 9)
            legs = {wwid: self._layers.make(wwid, disk) for wwid, disk in sorted(disks.items())}
            dirty = 0
            for leg in legs.values():
                dirty |= array.area.read(leg, bitmap)
            for leg in legs.values():
                array.area.write(leg, bitmap, dirty)
            Path("/sys/module/md_mod/parameters/new_array").write_text(os.path.basename(array.device))
            array.put("metadata_version", _METADATA)
            with open(array.device, "rb", buffering=0) as opened:
                fcntl.ioctl(opened, _SET_ARRAY_INFO, _VERSION_1_NOT_PERSISTENT)
            array.put("level", "raid1")
            array.put("raid_disks", slots)
            array.put("component_size", bitmap.size >> 10)
            for slot, wwid in enumerate(leg_order(legs, suspect=suspect, near=near, may_differ=bool(dirty))):
                array.add(legs[wwid], slot)
                # Until the array runs, giving a leg its slot clears this flag (`slot_store` in md.c).
                if starts_avoided(wwid, suspect=suspect, near=near, may_differ=bool(dirty)):
                    array.put(f"{array.member(wwid)}/state", "writemostly")
            array.put("resync_start", "none")
            for _ in range(2):  # with the module's start_ro, the first one starts it read-only
                array.put("array_state", "active")
            array.put("safe_mode_delay", 0)
            array.locate_bitmap(BITMAP_AT >> 9)
            self.copier.held_until_s = time.monotonic() + _HOLD_RESYNC_S
            array.start_resync(dirty, held=bool(dirty) and len(legs) > 1)
            os.makedirs(os.path.dirname(self.data), exist_ok=True)
            split = self._records_bytes >> 9
            os.symlink(_dm.create(f"{self._name}-records", (split, f"linear {array.device} 0")), self.records)
            data = _dm.create(f"{self._name}-data", (data_bytes >> 9, f"linear {array.device} {split}"))
            demand_stable_writes(data)
            os.symlink(data, self.data)

    def limit_dirty_pages(self) -> None:
        """LIO allocates memory to write a leg of its own host, so dirty pages must never fill the page cache. The
        host's dirty limit follows a shortage of memory only slowly, unless it is strict for the device."""
        settings = Path(f"/sys/class/bdi/{device_number(self.data)}")
        if (settings / "strict_limit").exists():  # Linux 6.2 and later have it.
            (settings / "strict_limit").write_text("1")
            with Tolerated(errno.EINVAL):  # Other devices have reserved the whole limit.
                (settings / "min_ratio").write_text(str(_DIRTY_PERCENT))

    def is_running(self) -> bool:
        return self._array.get("array_state") not in ("", "clear", "inactive")

    @staticmethod
    def pause_udev() -> None:
        """Precedes a planned move. The removal of a device starts a worker of udev, as its creation does."""
        _udev.pause()

    def withdraw(self) -> None:
        """Removes the devices above md."""
        with self._array.changing:
            for link in (self.data, self.records):
                Path(link).unlink(missing_ok=True)
            self.reader.stop()
            self.bad_blocks.owners.stop()
            with ThreadPoolExecutor(len(TOP)) as threads:  # Each removal waits for the kernel's RCU.
                list(threads.map(remove_mapped, self._array.top_devices()))
            self.shield.remove()

    def stop(self) -> None:
        """Afterwards nothing writes to the legs. Their devices stay, because removing them takes much longer."""
        self.withdraw()
        with self._array.changing:
            if self._array.get("array_state") not in ("", "clear"):
                self._array.put("array_state", "clear")

    def disassemble(self) -> None:
        """Whatever there is of it."""
        self.stop()
        with self._array.changing:
            self._layers.remove_all()
            self.copier.synced.clear()

    # -- failures -------------------------------------------------------------------------------------------------

    def legs(self, wwids: Collection[str]) -> dict[str, LegCondition]:
        """Of those that are attached."""
        with self._array.unless_changing() as is_still:
            settled = is_still and self.assembled()
            found = {wwid: self._condition(wwid, settled) for wwid in wwids}
        return {wwid: condition for wwid, condition in found.items() if condition}

    def _condition(self, wwid: str, settled: bool) -> LegCondition | None:
        guard = self._layers.guard(wwid)
        if guard is None or not (guard[2] or settled):
            return None
        if guard[2] == "error":
            return LegCondition.CUT
        if not is_intact(guard) or "faulty" in self._state(wwid):
            return LegCondition.FAILED
        return LegCondition.SYNCED if wwid in self.copier.synced else LegCondition.WORKING

    def _state(self, wwid: str) -> str:
        return self._array.get(f"{self._array.member(wwid)}/state")

    def watch(self, disks: Mapping[str, str]) -> DeviceWatch:
        """Device-mapper announces a failed write, and md a failed read or a new action. A leg that hangs shows only
        by its requests in flight, and neither a lost connection nor a changed setting is announced."""
        legs = [kernel_name(self._layers.leg(wwid)) for wwid in disks]
        states = ["array_state", "sync_action", *(f"dev-{leg}/state" for leg in legs)]
        expected = {f"/sys/block/{name}/inflight": "0 0" for name in (*legs, kernel_name(self.data))}
        expected |= {f"/sys/block/{leg}/queue/iostats": "1" for leg in legs}
        caches = (f"/sys/block/{kernel_name(disk)}/queue/write_cache" for disk in disks.values())
        expected |= {path: read_text(path) for path in caches} | connection_states(disks.values())
        return DeviceWatch([_dm.CONTROL, *(f"{self._array.directory}/{name}" for name in states)], expected)

    def errors(self, wwid: str) -> str | None:
        """Returns which kind of I/O has failed on a leg that is not cut yet."""
        if (guard := self._layers.guard(wwid)) and guard[2] and not is_intact(guard):
            return "write errors"
        return "read errors" if "faulty" in self._state(wwid) else None

    def io(self, wwids: Collection[str]) -> dict[str, LegIo]:
        return {wwid: io for wwid in wwids if (io := self._layers.io(wwid))}

    def probe(self, wwid: str) -> None:
        self._layers.probe(wwid)

    def is_released(self, wwid: str) -> bool:
        """Returns whether the mirror has no I/O at this leg, and sends it no more."""
        state = self._state(wwid)
        io = self._layers.io(wwid)
        return io is None or (not io.busy and (not state or "faulty" in state))

    def cut(self, wwids: Collection[str]) -> None:
        """These legs get no more writes, and WHAT THEY HELD BACK IS ACKNOWLEDGED if another leg has it. All stop before
        any is released."""
        self._layers.cut(wwids)

    def unblock(self, wwid: str) -> None:
        """Lets md go on without a leg that is cut. Not on this thread: md's lock may be held by a write that waits."""
        member = self._array.member(wwid)
        state = self._array.get(f"{member}/state")

        def drop(file: FileIO) -> None:
            with file:
                for word in (b"faulty", b"-blocked"):
                    with contextlib.suppress(OSError):  # it is md's last leg, or gone
                        file.write(word)

        if state and ("faulty" not in state or "blocked" in state):
            # Opened here: by the time that the thread runs, the name may be that of another leg.
            file = FileIO(self._array.directory / member / "state", "w")
            dropping = threading.Thread(target=drop, args=[file], daemon=True)
            dropping.start()
            dropping.join(1)

    def resume(self) -> None:
        """md also waits for its metadata after each change of a leg, and after each copy."""
        if self._array.get("array_state") == "write-pending":
            self._array.put("array_state", "active")

    def admit_first_writes(self, within_s: float) -> None:
        """Does the work of `resume` for the mount, which would otherwise wait for the owner's next call."""
        with contextlib.suppress(OSError):  # The array was stopped.
            admit_first_writes(self._array.directory, within_s)

    # -- changes --------------------------------------------------------------------------------------------------

    def merge_writes(self, volume: str) -> None:
        """Is called regularly. It waits until the mount and the returning clients have had the disks."""
        if time.monotonic() >= self.copier.held_until_s:
            self._merger.insert(volume)

    def pass_flushes(self, wwid: str, disk: str) -> None:
        """Reloads a leg whose disk has gained a write cache: device-mapper looks at that only when it loads a table."""
        guard = self._layers.guard(wwid)
        layers = (guard[0], self._layers.leg(wwid)) if guard and is_intact(guard) else ()
        if not all(map(has_write_cache, layers)) and has_write_cache(disk):
            with self._array.changing, self._array.suspended():
                flush(self._layers.reload(wwid, disk))

    def cancel_scrub(self) -> str | None:
        """A check would keep the mirror from growing, and a repair would overwrite an arbitrary leg."""
        return cancel_scrub(self._array)

    def data_bytes(self) -> int:
        """Returns the room for the file system, or 0 if the mirror is not assembled."""
        found = _dm.status(f"{self._name}-data")
        return found[1] << 9 if found else 0

    def data_extent(self) -> Extent:
        """Returns the file system's part of the mirrored area."""
        return self._records_bytes, self._records_bytes + self.data_bytes()

    def skips_unused(self) -> bool | None:
        """Returns whether a snapshot pool makes each block equal on the legs when it allocates it, so that unused ones
        need no copy and no comparison. Returns None until the volume is mounted."""
        return self._owners.zeroes_new_blocks()

    def find_used(self) -> Future[UsedBlocks]:
        """The result has every block whose first write was complete before this call."""
        return in_background(lambda: self._owners.used_blocks(self._records_bytes))

    def idle(self) -> bool:
        """Returns whether md is not copying, and the legs that are in sync need no resynchronization."""
        return self._array.idle() and not self._array.resyncing()

    def grow(self, disks: Mapping[str, str], data_bytes: int, *, skips_unused: bool = False) -> None:
        """Extends an idle mirror on all its attached legs, while I/O waits. md then copies the new part. A label with
        this size must be committed BEFORE. After a failure, no leg may be attached until a repetition has succeeded."""
        start, bitmap = self._records_bytes, Bitmap(self._records_bytes + data_bytes, self._array.room)
        added = self._owners.added_blocks(start, data_bytes) if skips_unused else UsedBlocks()
        chunks = added.chunks(bitmap) if added.flags else bitmap.beyond(start + self.data_bytes())
        _growth.grow(self._array, disks, records_bytes=start, bitmap=bitmap, chunks=chunks)

    def continue_io(self) -> None:
        self._array.continue_io()
