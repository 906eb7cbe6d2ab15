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
from contextlib import suppress
from pathlib import Path
from random import Random

sys.path.insert(0, "/usr/lib/hactl")

from fs.mount import _dm
from fs.mount.mirror._device import MirrorDevice
from fs.mount.mirror.model import CLEAR_S, Bitmap, LegCondition

MIB, BLOCK = 1 << 20, 4096
RECORDS_AT, DATA_AT, SMALL_BITMAP_AT = MIB + (128 << 10), 4 * MIB, MIB + (96 << 10)


def output(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class Rig:
    """The legs `a` and `b` begin as those of a clean mirror with a small bitmap."""

    def __init__(self, folder: Path, data_bytes: int, disk_bytes: int) -> None:
        self.uuid, self.data_bytes = str(uuid.uuid4()), data_bytes
        self.small = Bitmap(DATA_AT - RECORDS_AT + data_bytes)
        self.disks: dict[str, str] = {}
        output("modprobe", "loop")
        for leg in "ab":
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

    def wait(self, done: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + 3 * CLEAR_S + 25
        while not done():
            assert time.monotonic() < deadline_s, Path("/proc/mdstat").read_text()
            time.sleep(0.05)

    def release_copy(self, mb_s):
        self.wait(lambda: self.device.tune(mb_s, {}) or self.device._get("sync_action") != "frozen")

    def clean(self) -> bool:
        """Returns whether md has cleared all bits on both legs."""
        return self.device.idle() and not any(self.device.copied(leg).left_bytes for leg in self.disks)

    def lose(self, leg: str) -> None:
        self.device.cut([leg])
        self.device.unblock(leg)
        self.device.detach(leg)

    def return_b(self) -> int:
        """Returns how many MiB were written to it."""
        before = self.written_sectors("b")
        self.device.attach("b", self.disks["b"])

        def synced() -> bool:
            self.device.confirm("b")
            return self.device.legs("b") == {"b": LegCondition.SYNCED}

        self.wait(synced)
        return (self.written_sectors("b") - before) >> 11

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
        output("losetup", "--detach", *self.disks.values())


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
            rig.device.tune(100, {})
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
        changes = event == "call" and frame.f_code.co_name in ("_set", "write_direct", "load", "suspend")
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
            rig.device.tune(1, {})
            if case == "new":
                rig.device.dirty_all()
            rig.device.attach("a", rig.disks["a"])
            stale = sum(read(rig.device.data, at) != block_for(at) for at in offsets)
            copying = not rig.device.idle()
            rig.device.tune(1000, {})
            rig.wait(rig.device.idle)
            seen[case] = {"stale_reads": stale, "during_copy": copying, "missing": rig.missing(offsets)}
        return seen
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
        rig.assemble()  # A stop must keep the marks of a copy that is still held.
        assert rig.device._get("sync_action") == "frozen"
        rig.release_copy(1)
        rig.device.tune(1, far)
        values.add(read(rig.device.data, at))
        copying = not rig.device.idle()
        rig.device.tune(1000, far)
        rig.wait(rig.device.idle)
        rig.device.tune(1000, far)
        values.add(read(rig.device.data, at))
        assert not rig.missing([at])
        return {"values": len(values), "during_copy": copying, "avoided": Path("/proc/mdstat").read_text().count("(W)")}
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


def foreign_check(folder: Path) -> dict[str, object]:
    """Another program starts md's actions as checkarray does, on legs that differ in one block."""
    rig = Rig(folder, 64 * MIB, 64 * MIB)
    try:
        write(rig.disks["a"], DATA_AT + 60 * MIB, block_for(0))
        rig.assemble()
        [action] = Path("/sys/block").glob(f"md_hactl_{rig.uuid[:8]}*/md/sync_action")
        results, cancelled = [], []
        for case in ("unnoticed", "own", "check", "repair"):
            rig.wait(rig.device.idle)
            rig.device.tune(1, {})
            if case == "own":
                rig.device.start_comparison()
            else:
                action.write_text("repair" if case == "repair" else "check")
            rig.wait(lambda: "/" in action.with_name("sync_completed").read_text())
            rig.restart()
            if case != "unnoticed":
                cancelled.append(rig.device.cancel_foreign_action())
            rig.device.tune(1000, {})
            rig.wait(rig.device.idle)
            results.append(rig.device.comparison().differing_bytes)
        return {"results": results, "cancelled": cancelled, "repaired": any(read(rig.disks["b"], DATA_AT + 60 * MIB))}
    finally:
        rig.close()


def announced(folder):
    """Each of these events must end the rest of a keeper."""
    rig, seen = Rig(folder, 16 * MIB, 16 * MIB), {}
    loop, sectors = rig.disks["b"], (DATA_AT + 16 * MIB) >> 9
    rig.disks["b"] = _dm.create("fallible", (sectors, f"linear {loop} 0"))
    rig.assemble()
    write(rig.device.data, 0, block_for(0))
    rig.device.tune(100, dict.fromkeys(rig.disks, False))  # Linux 6.1 creates the legs with `iostats` off.
    watch = rig.device.watch(rig.disks)

    def is_quiet():
        watch.acknowledge()
        return rig.device.idle() and watch.is_as_expected() and not select.select([watch], [], [], 0.5)[0]

    def announces(action):
        action()
        return bool(select.select([watch], [], [], 10)[0])

    rig.wait(is_quiet)
    seen["check"] = announces(lambda: rig.device._set("sync_action", "check"))
    rig.wait(rig.clean)  # md's own write to the bitmap would fail first.
    rig.wait(is_quiet)
    _dm.load("fallible", (sectors, "error"))
    watch.acknowledge()
    writer = threading.Thread(target=write, args=(rig.device.data, 0, block_for(1)))
    seen["failed write"] = announces(writer.start)
    seen["in flight"] = not watch.is_as_expected()
    rig.device.cut(["b"])
    rig.device.unblock("b")
    writer.join()
    rig.disks["b"] = loop
    rig.close()
    _dm.remove("fallible", deferred=True)
    return seen


SCENARIOS = (announced, large, beyond_small, killed, stale_first_leg, torn_write, gained_cache, foreign_check)

if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/var/tmp") as made:
        print(json.dumps({scenario.__name__: scenario for scenario in SCENARIOS}[sys.argv[1]](Path(made))))
