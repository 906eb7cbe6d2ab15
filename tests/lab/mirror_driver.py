"""Runs on a lab node: `mirror_driver.py SCENARIO` uses a MirrorDevice on two sparse disks, and prints what it saw."""

from __future__ import annotations

import json
import os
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

from fs.mount._mirror import MirrorDevice
from fs.mount.mirror import Bitmap, LegCondition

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
        deadline_s = time.monotonic() + 40
        while not done():
            assert time.monotonic() < deadline_s, Path("/proc/mdstat").read_text()
            time.sleep(0.05)

    def clean(self) -> bool:
        """Returns whether md has cleared all bits on both legs."""
        return self.device.idle() and not any(self.device.copied(leg).left_bytes for leg in self.disks)

    def lose_b(self) -> None:
        self.device.cut(["b"])
        self.device.unblock("b")
        self.device.detach("b")

    def return_b(self) -> int:
        """Returns how many MiB were written to it."""
        before = self.written_sectors("b")
        self.device.attach("b", self.disks["b"])

        def synced() -> bool:
            self.device.confirm("b")
            return self.device.legs("b") == {"b": LegCondition.SYNCED}

        self.wait(synced)
        return (self.written_sectors("b") - before) >> 11

    def written_sectors(self, leg: str) -> int:
        return int(Path("/sys/block", Path(self.disks[leg]).name, "stat").read_text().split()[6])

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
        rig.wait(rig.device.idle)
        seen["converted_mib"] = (rig.written_sectors("b") - before) >> 11
        seen["small_is_void"] = rig.small.decode(read(rig.disks["a"], SMALL_BITMAP_AT)) == rig.small.everything
        rig.wait(rig.clean)
        rig.restart()
        seen["adopted"] = [condition.value for condition in rig.device.legs("ab").values()]
        rig.lose_b()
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
        rig.lose_b()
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
        if event == "call" and frame.f_code.co_name in ("_set", "_write", "load", "suspend") and next(steps) == step:
            os.kill(os.getpid(), signal.SIGKILL)

    try:
        sys.setprofile(count)
        rig.device.grow(rig.disks, rig.data_bytes)
        code = 0
    finally:
        os._exit(code)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/var/tmp") as made:
        print(json.dumps({"large": large, "beyond_small": beyond_small, "killed": killed}[sys.argv[1]](Path(made))))
