"""Runs on a lab node: `mirror_driver.py SCENARIO` uses a MirrorDevice on two sparse disks, and prints what it saw."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

sys.path.insert(0, "/usr/lib/hactl")

from fs.mount.mirror._bitmaps import read_direct
from fs.mount.mirror._device import MirrorDevice
from fs.mount.mirror.model import ALL_CHUNKS, CLEAR_S, Bitmap, BlockState, LegCondition
from fs.shared import _dm
from hactl.volume.storage.mirror.copies import CopyFailed, VerifiedCopy
from hactl.volume.storage.mirror.rescue import Rescue

MIB, BLOCK = 1 << 20, 4096
RECORDS_AT, DATA_AT, SMALL_BITMAP_AT = MIB + (128 << 10), 4 * MIB, MIB + (96 << 10)


def output(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class Rig:
    """The legs `a` and `b` begin as those of a clean mirror with a small bitmap."""

    def __init__(self, folder: Path, data_bytes: int, disk_bytes: int, legs="ab") -> None:
        self.unverified, self.fallible = (), {}
        self.uuid, self.data_bytes = str(uuid.uuid4()), data_bytes
        self.small = Bitmap(DATA_AT - RECORDS_AT + data_bytes)
        self.disks: dict[str, str] = {}
        output("modprobe", "loop")
        for leg in legs:
            with open(folder / leg, "wb") as file:
                file.truncate(DATA_AT + disk_bytes)
            self.disks[leg] = output("losetup", "--find", "--show", str(folder / leg))
            write(self.disks[leg], SMALL_BITMAP_AT, self.small.encode(0))
        MirrorDevice.prepare("test")
        self.restart()
        threading.Thread(target=self._keep, daemon=True).start()

    def _keep(self) -> None:
        """md holds writes after each copy until the keeper lets them continue."""
        while True:
            with suppress(OSError):  # The array is being stopped.
                self.device.resume()
            time.sleep(0.1)

    def restart(self) -> None:
        self.device = MirrorDevice(self.uuid, RECORDS_AT, DATA_AT)

    def assemble(self, legs: str = "ab") -> None:
        self.device.disassemble()
        self.device.assemble({leg: self.disks[leg] for leg in legs}, 2, self.data_bytes)
        self.device._merger.insert("v1")

    def wait(self, done: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + 3 * CLEAR_S + 25
        while not done():
            assert time.monotonic() < deadline_s, Path("/proc/mdstat").read_text()
            time.sleep(0.05)

    def release_copy(self, mb_s):
        self.wait(lambda: self.device.copier.tune(mb_s, {}) or self.action() != "frozen")

    def action(self):
        return self.device._array.get("sync_action")

    def clean(self) -> bool:
        """Returns whether md has cleared all bits on both legs."""
        return self.device.idle() and not self.device.copier.marks().chunks

    def lose(self, leg: str) -> None:
        self.device.cut([leg])
        self.device.unblock(leg)
        self.device.copier.detach(leg)

    def attach(self, leg):
        marks = self.device.copier.attach(leg, self.disks[leg], self.unverified)
        return VerifiedCopy(
            device=self.device,
            rescue=Rescue(self.device.bad_blocks),
            marks=marks,
            targets={leg: self.disks[leg]},
            announce=lambda extents: setattr(self, "unverified", extents),
            began_s=time.monotonic(),
        )

    def step(self, copy, source="a", window=64 * MIB):
        copy.step({source: self.disks[source]}, window, time.monotonic())

    def finish(self, copy, source):
        """As the keeper does it."""
        [leg] = copy.targets
        self.wait(lambda: self.step(copy, source, 16 * MIB) or (copy.is_verified and self.device.idle()))
        self.device.copier.confirm(leg)
        self.device.copier.rest()
        self.device._merger.insert("v1")
        self.unverified = ()
        assert self.device.legs(leg) == {leg: LegCondition.SYNCED}

    def return_b(self) -> int:
        """Returns how many MiB were written to it, apart from the last chunk, which every copy has."""
        before, bitmap = self.written_sectors("b"), self.device._array.bitmap
        self.finish(self.attach("b"), "a")
        return (self.written_sectors("b") - before - (((bitmap.size - 1) % bitmap.chunk_bytes + 1) >> 9)) >> 11

    def spoil(self, leg, at=None, *, heals=False):
        """The disk gets one bad block, or none. The first call must precede the assembly."""
        loop, name = self.fallible.setdefault(leg, self.disks[leg]), f"fallible-{leg}"
        sectors = int(Path("/sys/block", Path(loop).name, "size").read_text())
        if at is None or heals:
            self.disks[leg] = _dm.create(name, (sectors, f"dust {loop} 0 512"))
            for text in () if at is None else (f"addbadblock {at >> 9}", "enable"):
                _dm.message(name, text)
        else:
            end = (at + BLOCK) >> 9
            _dm.load(name, (at >> 9, f"linear {loop} 0"), (8, "error"), (sectors - end, f"linear {loop} {end}"))

    def sysfs(self, leg: str) -> Path:
        return Path("/sys/block", Path(self.disks[leg]).name)

    def written_sectors(self, leg: str) -> int:
        return int((self.sysfs(leg) / "stat").read_text().split()[6])

    def flushes(self, leg: str) -> int:
        return int((self.sysfs(leg) / "stat").read_text().split()[15])

    def scatter(self, count: int, seed: int, first: int = 0) -> list[int]:
        offsets = [Random(seed + number).randrange(first, self.data_bytes, BLOCK) for number in range(count)]
        for at in offsets:
            write(self.device.data, at, block_for(at))
        return offsets

    def missing(self, offsets: list[int]) -> int:
        """Returns how many of these blocks are not on both legs."""
        return sum(any(read(disk, DATA_AT + at) != block_for(at) for disk in self.disks.values()) for at in offsets)

    def close(self) -> None:
        self.device.disassemble()
        for leg in self.fallible:
            _dm.remove(f"fallible-{leg}", deferred=True)
        output("losetup", "--detach", *(self.disks | self.fallible).values())


def block_for(at: int) -> bytes:
    return b"%031d\n" % at * (BLOCK // 32)


def write(device: str, at: int, data: bytes) -> None:
    with open(device, "r+b", buffering=0) as disk:
        os.pwrite(disk.fileno(), data, at)
        os.fsync(disk.fileno())


def read(device: str, at: int) -> bytes:
    with open(device, "rb", buffering=0) as disk:
        os.posix_fadvise(disk.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return os.pread(disk.fileno(), BLOCK, at)


def large(folder: Path) -> dict[str, object]:
    """A leg of 8 TiB misses ten writes, across a restart of the process and a new assembly."""
    rig = Rig(folder, 8 << 40, 8 << 40)
    try:
        for disk in rig.disks.values():  # An older release crashed while it wrote to leg a.
            write(disk, SMALL_BITMAP_AT, rig.small.encode(0b10))
        write(rig.disks["a"], DATA_AT + 100 * MIB, block_for(100 * MIB))
        before, began_s = rig.written_sectors("b"), time.monotonic()
        rig.assemble()
        seen: dict[str, object] = {"assembly_s": round(time.monotonic() - began_s, 2)}
        rig.release_copy(200)
        rig.wait(rig.device.idle)
        seen["converted_mib"] = (rig.written_sectors("b") - before) >> 11
        seen["small_is_void"] = rig.small.decode(read(rig.disks["a"], SMALL_BITMAP_AT)) == rig.small.everything
        rig.wait(rig.clean)
        rig.restart()
        seen["adopted"] = [condition.value for condition in rig.device.legs("ab").values()]
        rig.lose("b")
        offsets = rig.scatter(5, seed=0)
        rig.assemble("a")
        offsets += rig.scatter(5, seed=5)
        seen["copied_mib"] = rig.return_b()
        return seen | {"missing": rig.missing([100 * MIB, *offsets])}
    finally:
        rig.close()


def beyond_small(folder: Path) -> dict[str, object]:
    """A mirror outgrows the chunks of its small bitmap. The next owner must find the writes that a leg missed."""
    rig = Rig(folder, (1016 << 30) - 8 * MIB, 1017 << 30)
    try:
        rig.assemble()
        rig.wait(rig.device.idle)
        rig.data_bytes += 16 * MIB
        rig.device.grow(rig.disks, rig.data_bytes)
        rig.wait(rig.clean)
        rig.lose("b")
        offsets = rig.scatter(4, seed=0)
        rig.assemble("a")
        return {"copied_mib": rig.return_b(), "missing": rig.missing(offsets)}
    finally:
        rig.close()


def killed(folder: Path) -> dict[str, object]:
    """A process is killed before each step of a growth in turn, and the next one finishes it."""
    rig, kills, missing = Rig(folder, 8 * MIB, 256 * MIB), 0, 0
    try:
        rig.assemble()
        while True:
            rig.wait(rig.device.idle)
            rig.data_bytes += 4 * MIB
            only_on_a = rig.data_bytes - BLOCK
            write(rig.disks["a"], DATA_AT + only_on_a, block_for(only_on_a))
            if not grow_until(rig, step=kills):
                return {"kills": kills, "missing": missing}
            kills += 1
            rig.restart()
            rig.device.continue_io()
            rig.device.copier.tune(100, {})
            write(rig.device.data, kills * BLOCK, block_for(kills * BLOCK))
            rig.wait(rig.device.idle)
            if rig.device.data_bytes() < rig.data_bytes:
                rig.device.grow(rig.disks, rig.data_bytes)
            rig.wait(rig.device.idle)
            missing += rig.missing([only_on_a, kills * BLOCK])
    finally:
        rig.close()


def grow_until(rig: Rig, step: int) -> bool:
    """Returns whether the process was killed, which happens before so many changes of md or device-mapper."""
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, -signal.SIGKILL)
        return bool(code)
    steps, code = iter(range(1000)), 1

    def count(frame, event, _):
        changes = event == "call" and frame.f_code.co_name in ("put", "write_direct", "load", "suspend")
        if changes and next(steps) == step:
            os.kill(os.getpid(), signal.SIGKILL)

    try:
        sys.setprofile(count)
        rig.device.grow(rig.disks, rig.data_bytes)
        code = 0
    finally:
        os._exit(code)


def stale_first_leg(folder: Path) -> dict[str, object]:
    """The leg in md's first slot misses writes. They are read while it is copied, as a returning and as a new leg."""
    rig, seen = Rig(folder, 128 * MIB, 128 * MIB), dict[str, object]()
    try:
        rig.assemble()
        for seed, case in enumerate(("returning", "new")):
            rig.wait(rig.device.idle)
            rig.scatter(20, seed=1000)
            rig.lose("a")
            offsets = rig.scatter(20, seed=100 * seed, first=64 * MIB)
            rig.device.copier.tune(1, {})
            if case == "new":
                rig.device.copier.mark(ALL_CHUNKS)
            copy = rig.attach("a")
            stale = sum(read(rig.device.data, at) != block_for(at) for at in offsets)
            copying = not rig.device.idle()
            rig.device.copier.tune(1000, {})
            rig.finish(copy, "b")
            rig.device.copier.tune(1000, {"a": False})
            seen[case] = {"stale_reads": stale, "during_copy": copying, "missing": rig.missing(offsets)}
        return seen
    finally:
        rig.close()


def far_leg_avoided(folder: Path) -> dict[str, object]:
    """Returns how many legs md avoids directly after an assembly of equal legs."""
    rig = Rig(folder, 128 * MIB, 128 * MIB)
    try:
        for disk in rig.disks.values():
            write(disk, SMALL_BITMAP_AT, rig.small.encode(0))
        rig.device.assemble(rig.disks, 2, rig.data_bytes, near={"a"})
        return {"avoided": Path("/proc/mdstat").read_text().count("(W)"), "action": rig.action()}
    finally:
        rig.close()


def torn_write(folder: Path) -> dict[str, object]:
    """A crash has left a write only on the first leg, which is the far one of the next owner."""
    rig, at, far = Rig(folder, 128 * MIB, 128 * MIB), 120 * MIB, {"a": True, "b": False}
    try:
        write(rig.disks["a"], SMALL_BITMAP_AT, rig.small.encode(rig.small.everything))
        write(rig.disks["a"], DATA_AT + at, block_for(at))
        rig.assemble()
        values = {read(rig.device.data, at)}
        rig.device.disassemble()  # A stop must keep the marks of a copy that is still held.
        rig.device.assemble(rig.disks, 2, rig.data_bytes, near={"a"})
        assert rig.action() == "frozen"
        rig.release_copy(1)
        rig.device.copier.tune(1, far)
        values.add(read(rig.device.data, at))
        copying = not rig.device.idle()
        rig.device.copier.tune(1000, far)
        rig.wait(rig.device.idle)
        rig.device.copier.tune(1000, far)
        values.add(read(rig.device.data, at))
        assert not rig.missing([at])
        return {"values": len(values), "during_copy": copying, "avoided": Path("/proc/mdstat").read_text().count("(W)")}
    finally:
        rig.close()


def suspect_first(folder):
    """The leg that would come first has a wrong block, in a chunk that a crash has left marked."""
    rig, at = Rig(folder, 16 * MIB, 16 * MIB), 10 * MIB
    try:
        write(rig.disks["b"], SMALL_BITMAP_AT, rig.small.encode(rig.small.everything))
        write(rig.disks["b"], DATA_AT + at, block_for(at))
        rig.device.assemble(rig.disks, 2, rig.data_bytes, suspect="a")
        is_right = read(rig.device.data, at) == block_for(at)
        rig.release_copy(200)
        rig.wait(rig.device.idle)
        return {"read": is_right, "missing": rig.missing([at])}
    finally:
        rig.close()


def gained_cache(folder: Path) -> dict[str, object]:
    """Both disks get a write cache after the assembly. Returns their flushes during 100 synchronous writes."""
    rig = Rig(folder, 8 * MIB, 8 * MIB)
    try:
        for leg in rig.disks:
            (rig.sysfs(leg) / "queue/write_cache").write_text("write through")
        rig.assemble()
        for leg, disk in rig.disks.items():
            # Since Linux 6.12 at the latest, mappings inherit only the mode that the driver reports, not this setting.
            for mode in rig.sysfs(leg).glob("holders/*/queue/write_cache"):
                mode.write_text("write through")
            (rig.sysfs(leg) / "queue/write_cache").write_text("write back")
            rig.device.pass_flushes(leg, disk)
        before = {leg: rig.flushes(leg) for leg in rig.disks}
        output("dd", "if=/dev/zero", f"of={rig.device.data}", "bs=4k", "count=100", "oflag=direct,dsync")
        return {leg: rig.flushes(leg) - before[leg] for leg in rig.disks}
    finally:
        rig.close()


def skipped_range(folder):
    """A sector goes bad between hactld's read and md's.

    The copy must fail. The next owner must repeat the range, although md has cleared its marks."""
    rig, at, seen = Rig(folder, 64 * MIB, 64 * MIB), 30 * MIB, {}
    try:
        rig.spoil("a")
        rig.assemble("a")
        for offset in range(at, at + MIB, 16 * BLOCK):
            write(rig.device.data, offset, block_for(offset))
        rig.wait(rig.device.copier.may_start)
        copy, allow = rig.attach("b"), rig.device.copier.allow
        rig.step(copy)
        rig.wait(lambda: copy._collect_reading() or copy._windows)
        rig.spoil("a", DATA_AT + at)
        allow(copy._allowed)
        try:
            rig.finish(copy, "a")
        except CopyFailed as failure:
            seen["failure"] = str(failure)
        seen["write"] = write_or_wait(rig)
        rig.device.disassemble()
        rig.spoil("a")
        for disk in rig.disks.values():
            write(disk, SMALL_BITMAP_AT, rig.small.encode(0))
        rig.assemble("a")
        rig.wait(rig.device.copier.may_start)
        rig.finish(rig.attach("b"), "a")
        return seen | {"missing": rig.missing(list(range(at, at + MIB, 16 * BLOCK)))}
    finally:
        rig.close()


def write_or_wait(rig):
    """Returns what a client would see of its write. A held write must end when the shield is cut."""
    with ThreadPoolExecutor(1) as thread:
        written = thread.submit(write, rig.device.data, 0, block_for(0))
        rig.wait(lambda: written.done() or rig.device.shield.has_failed())
        if written.done():
            return "failed" if written.exception() else "done"
        rig.device.shield.cut()
        return "held" if written.exception(30) else "acknowledged without a disk"


def wrong_copy(folder):
    """The target loses one block after md has written it. Writers race with the verification of other blocks."""
    rig, at, seen = Rig(folder, 32 * MIB, 32 * MIB), 20 * MIB, {}
    hot = "while :; do dd if=/dev/urandom of=$0 bs=4k count=64 oflag=direct status=none; done"
    try:
        rig.assemble("a")
        with subprocess.Popen(["sh", "-c", hot, rig.device.data], start_new_session=True) as writer:
            try:
                for case in ("damaged", "sound"):
                    write(rig.device.data, at, block_for(at))
                    rig.wait(rig.device.copier.may_start)
                    copy = rig.attach("b")
                    rig.step(copy)
                    rig.wait(lambda copy=copy: copy._collect_reading() or copy._windows)
                    rig.device.copier.allow(copy._allowed)
                    rig.wait(lambda copy=copy: rig.device.copier.position() >= copy._allowed)
                    if case == "damaged":
                        write(rig.disks["b"], DATA_AT + at, bytes(BLOCK))
                    try:
                        seen[case] = rig.finish(copy, "a") or rig.missing([at])
                    except CopyFailed as failure:
                        seen[case] = failure.target
                        seen["finished_by_md"] = rig.device.copier.is_in_sync("b")
                        rig.lose("b")
            finally:
                os.killpg(writer.pid, signal.SIGKILL)
        return seen
    finally:
        rig.close()


def bad_bitmap(folder):
    """The bitmap cannot be read at an assembly, and then on a returning leg."""
    rig, seen = Rig(folder, 32 * MIB, 32 * MIB), {}
    try:
        write(rig.disks["a"], DATA_AT + 20 * MIB, block_for(20 * MIB))
        rig.spoil("a", SMALL_BITMAP_AT, heals=True)
        rig.spoil("b")
        rig.assemble()
        rig.release_copy(200)
        rig.wait(rig.device.idle)
        seen["assembly"] = rig.missing([20 * MIB])
        rig.assemble()
        rig.lose("b")
        write(rig.disks["a"], DATA_AT + 10 * MIB, block_for(10 * MIB))
        rig.spoil("b", SMALL_BITMAP_AT, heals=True)
        rig.wait(lambda: rig.release_copy(200) or rig.device.copier.may_start())
        rig.finish(rig.attach("b"), "a")
        return seen | {"return": rig.missing([10 * MIB])}
    finally:
        rig.close()


def third_leg(folder):
    """A crash has left a write on only one of two complete legs, and a third leg waits for its copy."""
    rig, at = Rig(folder, 32 * MIB, 32 * MIB, "abc"), 20 * MIB
    try:
        write(rig.disks["a"], SMALL_BITMAP_AT, rig.small.encode(rig.small.everything))
        write(rig.disks["a"], DATA_AT + at, block_for(at))
        rig.device.assemble({leg: rig.disks[leg] for leg in "ab"}, 3, rig.data_bytes)
        rig.wait(lambda: rig.device.copier.may_start() or rig.device.copier.tune(200, {}))
        rig.finish(rig.attach("c"), "a")
        return {"missing": rig.missing([at])}
    finally:
        rig.close()


def lost_on_both(folder):
    """A client reads a block that both complete legs have lost, and that md has skipped on the third.

    md skips a block only while other I/O is pending, so the scenario restores the old contents behind a copy."""
    rig, at, far, seen = Rig(folder, 64 * MIB, 64 * MIB, "abc"), 8 * MIB, 60 * MIB, {}
    device, offset = rig.device, DATA_AT - RECORDS_AT + at

    def client_reads(at):
        try:
            return "right" if read_direct(device.data, at, BLOCK) == block_for(at) else "wrong"
        except OSError:
            return "error"

    def begin():
        rig.wait(device.copier.may_start)
        device.copier.mark(ALL_CHUNKS)
        copy = rig.attach("c")
        rig.step(copy, window=2 * MIB)
        return copy

    try:
        for leg in "ab":
            rig.spoil(leg)
        device.assemble({leg: rig.disks[leg] for leg in "ab"}, 3, rig.data_bytes)
        for each in (at, far):
            write(device.data, each, block_for(each))
        copy = begin()
        device.copier.tune(200, {"a": True})  # The target lies between b and the leg that md repairs it from.
        rig.spoil("b", DATA_AT + far, heals=True)
        seen["repaired"] = client_reads(far), device.errors("c")
        rig.finish(copy, "a")
        device.copier.tune(200, {"b": True, "c": False})
        seen["complete"] = client_reads(rig.data_bytes - BLOCK) != "error", device.errors("c")
        rig.lose("c")
        device.copier.allow(end := begin()._announced)
        rig.wait(lambda: device.copier.position() >= end)
        with device._array.frozen():  # md records how far the leg has been copied.
            write(rig.disks["c"], DATA_AT + at, block_for(0))
        seen["recheck"] = device.reader.recheck("ab", "c", [offset], repair_source=False)[offset].name
        rig.restart()
        rig.device.continue_io()
        for leg in "ab":
            rig.spoil(leg, DATA_AT + at, heals=True)
        seen["read"] = client_reads(at)
        return seen | {"intact": [read(rig.fallible[leg], DATA_AT + at) == block_for(at) for leg in "ab"]}
    finally:
        rig.close()


def half_attached(folder):
    """md calls a leg `in_sync` before it has a slot."""
    rig = Rig(folder, 8 * MIB, 8 * MIB)
    try:
        rig.assemble("a")
        array = rig.device._array
        array.put = lambda name, *rest, put=array.put: put(name, *rest) if "slot" not in name else 1 / 0
        with suppress(ZeroDivisionError):
            rig.attach("b")
        with suppress(OSError):
            rig.device.copier.confirm("b")
        return {"state": array.get(f"{array.member('b')}/state"), "leg": rig.device.legs("b")["b"].value}
    finally:
        rig.close()


def kept_marks(folder):
    """A leg misses no write, but returns from a snapshot that is a few seconds old, after a planned move."""
    rig = Rig(folder, 32 * MIB, 32 * MIB)
    try:
        rig.assemble()
        write(rig.device.data, 10 * MIB, block_for(10 * MIB))
        rig.device.copier.keep_marks(True)
        time.sleep(3 * CLEAR_S)  # md would have cleared the bit by now.
        rig.lose("b")
        rig.device.copier.pin_marks()
        rig.assemble("a")
        write(rig.disks["b"], DATA_AT + 10 * MIB, bytes(BLOCK))
        write(rig.disks["b"], SMALL_BITMAP_AT, rig.small.encode(0))
        rig.wait(rig.device.copier.may_start)
        return {"copied_mib": rig.return_b(), "missing": rig.missing([10 * MIB])}
    finally:
        rig.close()


def frozen_marks(folder):
    """Returns the chunks that a stop leaves marked after one write, without and with `freeze_marks`."""
    rig, marked = Rig(folder, 32 * MIB, 32 * MIB), []
    try:
        for legs in ("", "ab"):
            rig.assemble()
            rig.wait(rig.device.idle)
            write(rig.device.data, 10 * MIB, block_for(10 * MIB))
            rig.device.withdraw()
            rig.device.copier.freeze_marks(legs)
            rig.device.disassemble()
            stored = read_direct(rig.disks["a"], SMALL_BITMAP_AT, rig.small.stored_bytes)
            marked.append(rig.small.decode(stored).bit_count())
        return marked
    finally:
        rig.close()


def dirty_pages(folder):
    """The file system has 16 MiB in its cache. Returns how many of them are written when a copy begins and ends."""
    rig, point = Rig(folder, 64 * MIB, 64 * MIB), folder / "mounted"
    usual = output("sysctl", "--values", "vm.dirty_background_ratio", "vm.dirty_ratio").split()
    try:
        # With the usual limits, a guest this small begins to write its cache back at about that size.
        output("sysctl", "vm.dirty_background_ratio=60", "vm.dirty_ratio=90")
        rig.assemble("a")
        output("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", rig.device.data)
        output("mount", "--mkdir", rig.device.data, str(point))
        try:
            os.sync()
            before = rig.written_sectors("a")
            (point / "file").write_bytes(bytes(16 * MIB))
            rig.device.shield.insert()
            rig.device.shield.withdraw()
            return {"written_mib": (rig.written_sectors("a") - before) >> 11}
        finally:
            output("umount", str(point))
    finally:
        output("sysctl", f"vm.dirty_background_ratio={usual[0]}", f"vm.dirty_ratio={usual[1]}")
        rig.close()


def merged(folder):
    """Returns what 200 commits cause, whether the merger holds a write that a leg fails, and what it leaves behind."""
    rig, point, loops = Rig(folder, 64 * MIB, 64 * MIB), folder / "mounted", ("losetup", "-nO", "BACK-FILE")
    rig.spoil("b")
    rig.assemble()
    stable = Path("/sys/block", Path(rig.device.data).resolve().name, "queue/stable_writes").read_text().strip()
    output("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0", rig.device.data)
    output("mount", "--mkdir", rig.device.data, str(point))
    counters = Path("/sys/block", Path(rig.device._array.device).name, "stat")
    writes, flushes = int(counters.read_text().split()[4]), rig.flushes("a")
    output("dd", "if=/dev/urandom", f"of={point}/log", "bs=4k", "count=200", "oflag=dsync")
    writes, flushes = int(counters.read_text().split()[4]) - writes, rig.flushes("a") - flushes
    output("umount", str(point))

    _dm.load("fallible-b", ((DATA_AT + 64 * MIB) >> 9, "error"))
    writer = threading.Thread(target=write, args=(rig.device.data, 0, block_for(1)))
    writer.start()
    rig.wait(lambda: rig.device.legs("b")["b"] is LegCondition.FAILED)
    writer.join(1)
    held = writer.is_alive()
    rig.device.cut(["b"])
    rig.device.unblock("b")
    writer.join()
    seen = {"held": held, "written": read(rig.disks["a"], DATA_AT) == block_for(1), "stable": stable == "1"}
    seen["existed"] = "md_hactl" in output(*loops)
    rig.close()
    return {"writes": writes / 200, "flushes": flushes / 200, "removed": "md_hactl" not in output(*loops), **seen}


def compared(folder):
    """The legs differ in one block, and each has a bad sector that a write heals."""
    rig, start = Rig(folder, 16 * MIB, 16 * MIB), DATA_AT - RECORDS_AT
    try:
        write(rig.disks["a"], DATA_AT + 9 * MIB, block_for(0))
        rig.spoil("a", DATA_AT + MIB, heals=True)
        rig.spoil("b", DATA_AT + 2 * MIB, heals=True)
        rig.assemble()
        reader, seen = rig.device.reader, []
        for _ in range(2):
            offsets = reader.compare([rig.disks["a"]], rig.disks["b"], [rig.device.data_extent()], {}).result()
            found = [reader.recheck("a", "b", [at], repair_source=True)[at] is BlockState.DIFFERENT for at in offsets]
            seen.append({(at - start) // MIB: differs for at, differs in zip(offsets, found, strict=True)})
        rig.device.cut(["b"])
        with suppress(OSError):
            seen.append(reader.recheck("a", "b", offsets, repair_source=True) and "a dropped leg was compared")
        return seen
    finally:
        rig.close()


def announced(folder):
    """Each of these events must end the rest of a keeper."""
    rig, seen = Rig(folder, 16 * MIB, 16 * MIB), {}
    rig.spoil("b")
    rig.assemble()
    write(rig.device.data, 0, block_for(0))
    rig.device.copier.tune(100, dict.fromkeys(rig.disks, False))  # Linux 6.1 creates the legs with `iostats` off.
    watch = rig.device.watch(rig.disks)

    def is_quiet():
        watch.acknowledge()
        return rig.device.idle() and watch.is_as_expected() and not select.select([watch], [], [], 0.5)[0]

    def announces(action):
        action()
        return bool(select.select([watch], [], [], 10)[0])

    rig.wait(is_quiet)
    seen["check"] = announces(lambda: rig.device._array.put("sync_action", "check"))
    rig.wait(rig.clean)  # md's own write to the bitmap would fail first.
    rig.wait(is_quiet)
    _dm.load("fallible-b", ((DATA_AT + 16 * MIB) >> 9, "error"))
    watch.acknowledge()
    writer = threading.Thread(target=write, args=(rig.device.data, 0, block_for(1)))
    seen["failed write"] = announces(writer.start)
    seen["in flight"] = not watch.is_as_expected()
    rig.device.cut(["b"])
    rig.device.unblock("b")
    writer.join()
    rig.close()
    return seen


SCENARIOS = (
    announced, large, beyond_small, killed, stale_first_leg, torn_write, gained_cache, skipped_range, wrong_copy,
    bad_bitmap, third_leg, half_attached, kept_marks, compared, suspect_first, dirty_pages, lost_on_both,
    frozen_marks, merged, far_leg_avoided,
)  # fmt: skip

if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/var/tmp") as made:
        print(json.dumps({scenario.__name__: scenario for scenario in SCENARIOS}[sys.argv[1]](Path(made))))
