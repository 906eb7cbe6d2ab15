"""What the disk itself believes, as seen from the target: reservations, the label's epoch, the drill's stamps.

Runs on the target and changes nothing. Every few milliseconds it samples the target's own tables (LIO's, in configfs),
or asks the disk (nvmet's, or one that this host only sees: seen_disk.py). It reports each change between two times:
`since_ns`, when the last sample that did not show it began, and `at_ns`, when the sample that shows it was complete.
After each change it goes on reading the stamps from the backing device, and then the label, until the label names a new
epoch (docs/testing/drills.md, "Late writes"). Then it reports all writes since the change in the kernel's order, where
that is known (write_order.py).

A line on stdin, or its end, ends it.
"""

import ctypes
import glob
import json
import mmap
import os
import re
import stat
import sys
import time
from typing import Any

from hwlab.scripts.events import report, stopped
from hwlab.scripts.seen_disk import SeenDisk, lio_wwid, nvmet_disks, tgt_disks
from hwlab.scripts.stamps import BLOCK, LABEL_OFFSETS, STAMP_BASE
from hwlab.scripts.write_order import write_order

CORE = "/sys/kernel/config/target/core"
LABEL_HEADER_BYTES = 64
"""Before the JSON (docs/internals/disk-format.md). It ends with a checksum, so any byte may be in it, also a brace."""
STAMP_EVERY_NS = 250_000_000
FOLLOW_NS = 20_000_000_000
"""Longer than a new owner waits for writes in flight before it writes the label."""
ALIVE_EVERY_NS = 1_000_000_000
PR_FILES = ("res_pr_registered_i_pts", "res_holder", "res_pr_generation", "res_pr_type")
"""What LIO shows of a LUN's reservation; the first two are sampled."""
KEY = re.compile(r"(?P<nexus>\S+)\s+Key: (?P<key>0x[0-9a-f]+)")
HOLDER = re.compile(r"Initiator: (?P<nexus>\S+)")
TYPES = {
    "Write Exclusive Access": 1,
    "Exclusive Access": 3,
    "Write Exclusive Access, Registrants Only": 5,
    "Exclusive Access, Registrants Only": 6,
    "Write Exclusive Access, All Registrants": 7,
    "Exclusive Access, All Registrants": 8,
}


def parse_stamp(block: bytes, run: str) -> int:
    """The number of a run's stamp; 0 where there is none, or that of another run."""
    words = block.split(b"\n", 1)[0].decode("ascii", "replace").split(" ")
    ours = len(words) >= 5 and words[0] == "hactl-stamp" and words[2] == run and words[4].isdigit()
    return int(words[4]) if ours else 0


def parse_epoch(block: bytes) -> int:
    """The epoch of a label copy; 0 where there is none."""
    try:
        fields, _ = json.JSONDecoder().raw_decode(block[LABEL_HEADER_BYTES:].decode("utf-8", "replace"))
        return int(fields["epoch"])
    except (ValueError, TypeError, KeyError):
        return 0


def parse_pr(registered: str, held: str, generation: str, kind: str) -> "dict[str, Any]":
    """Fields of a `pr` event from the contents of LIO's PR_FILES."""
    keys = [(match["nexus"], int(match["key"], 16)) for match in KEY.finditer(registered)]
    holder = HOLDER.search(held)
    return {
        "generation": int(generation.strip() or "0", 0),
        "type": TYPES.get(kind.partition("Type: ")[2].strip(), 0),
        "holder": dict(keys).get(holder["nexus"]) if holder else None,
        "registrants": tuple(key for _, key in keys),
    }


class LioTable:
    """What LIO believes of one backstore. `folder`: its place in configfs."""

    interval_ms = 10.0

    def __init__(self, folder: str) -> None:
        self.name = "/".join(folder.split("/")[-2:])
        self._folder = folder
        self._state: tuple[bytes, ...] = ()
        with open(f"{folder}/wwn/vpd_unit_serial") as file:
            self.wwid = lio_wwid(file.read().partition("Number: ")[2])
        with open(f"{folder}/udev_path") as path:
            self.backing = path.read().strip()

    def read(self) -> "tuple[bytes, ...]":
        """The state, to be compared with the one before."""
        self._state = tuple(map(self._file, PR_FILES[:2]))
        return self._state

    def describe(self) -> "dict[str, object]":
        """The state that was read last, as fields of a `pr` event."""
        return parse_pr(*(data.decode() for data in (*self._state, *map(self._file, PR_FILES[2:]))))

    def _file(self, name: str) -> bytes:
        # Opened anew each time: an open configfs file answers with what it read first. Bare system calls,
        # since each costs a guest of an emulated lab as much as hundreds of lines of Python.
        fd = os.open(f"{self._folder}/pr/{name}", os.O_RDONLY)
        data = os.read(fd, 65536)
        os.close(fd)
        return data


class Lun:
    """One logical unit of the target: its last state, and what changed since."""

    def __init__(self, table: "LioTable | SeenDisk", numbers: "list[int]", run: str) -> None:
        self.name = table.name
        self.gap_ns_max = 0
        self._table = table
        self._numbers = numbers
        self._run = run
        self._state: tuple[bytes, ...] = ()
        self._began_ns = time.monotonic_ns()
        self._area = b""
        self._stamps: dict[int, int] = {}
        self._stamps_ns = 0
        self._copies: list[bytes] = []
        self._epoch = 0
        """The highest one that the label ever had."""
        self._epoch_on_disk = 0
        self._follow_until_ns = 0
        self._epoch_reported = 0
        # Past the page cache where it is a block device.
        direct = os.O_DIRECT if stat.S_ISBLK(os.stat(table.backing).st_mode) else 0
        self._backing = os.open(table.backing, os.O_RDONLY | direct)
        self._order = write_order(table.backing)

    def sample(self) -> None:
        began_ns = time.monotonic_ns()
        state = self._table.read()
        at_ns = time.monotonic_ns()
        since_ns, self._began_ns = self._began_ns, began_ns
        self.gap_ns_max = max(self.gap_ns_max, at_ns - since_ns)
        if state != self._state:
            self._state = state
            report("pr", device=self.name, since_ns=since_ns, at_ns=at_ns, **self._table.describe())
            self._follow_until_ns = at_ns + FOLLOW_NS
            if self._order is not None:
                self._order.forget()
            self.stamps(always=True)
        elif at_ns < self._follow_until_ns or at_ns - self._stamps_ns > STAMP_EVERY_NS:
            self.stamps(always=False)
        if self._epoch != self._epoch_reported:
            self._epoch_reported, self._follow_until_ns = self._epoch, 0
            if self._order is not None:
                report("writes", device=self.name, rows=self._order.read())

    def stamps(self, always: bool) -> None:
        """Read the stamp area, then the label; report the stamps if asked to, or if they changed.

        A label with a new epoch may be newer than the stamps that were read before it: then both are read again."""
        epoch = self._epoch
        data = self._read(STAMP_BASE, BLOCK * (max(self._numbers) + 1))
        self._stamps_ns = time.monotonic_ns()
        self._label()
        changed = self._epoch != epoch
        # Most readings show what the last one did: parsing each would take the time that sampling needs.
        if data != self._area:
            self._area = data
            found = {n: parse_stamp(data[n * BLOCK : (n + 1) * BLOCK], self._run) for n in self._numbers}
            changed, self._stamps = changed or found != self._stamps, found
        if always or changed:
            rows = [{"node": node, "n": n} for node, n in self._stamps.items()]
            report("stamps", device=self.name, at_ns=self._stamps_ns, epoch_after=self._epoch, rows=rows)
        if self._epoch != epoch:
            self.stamps(always=True)

    def _read(self, offset: int, length: int) -> bytes:
        # A new buffer each time: on User-Mode Linux, one that was kept went on showing what it held first in some runs.
        with mmap.mmap(-1, length) as buffer:
            count = os.preadv(self._backing, [buffer], offset)
            return buffer[:count]

    def _label(self) -> None:
        copies = [self._read(offset, BLOCK) for offset in LABEL_OFFSETS]
        at_ns = time.monotonic_ns()
        if copies == self._copies:
            return
        self._copies = copies
        epoch = max(map(parse_epoch, copies))
        self._epoch = max(self._epoch, epoch)
        if epoch not in (0, self._epoch_on_disk):
            self._epoch_on_disk = epoch
            report("label", device=self.name, at_ns=at_ns, epoch=epoch)


def longest_gap_ms(luns: "list[Lun]") -> float:
    """Without a sample of one of them, since this was last asked."""
    gaps_ns = [lun.gap_ns_max for lun in luns]
    for lun in luns:
        lun.gap_ns_max = 0
    return max(gaps_ns, default=0) / 1e6


def run_first(priority: int) -> None:
    """Ask to run before ordinary processes: who sleeps through a change cannot report it."""
    try:
        os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(priority))
        ctypes.CDLL(None).mlockall(3)
        with open("/sys/fs/cgroup/cgroup.procs", "w") as root_group:  # The fault `stall-root` spares this group.
            root_group.write("0")
    except OSError:
        pass


def main(numbers: "list[int]", luns: "list[str]", run: str = "", interval_ms: float = 0.0, core: str = CORE) -> None:
    """`numbers`: blocks of the stamp area to watch for stamps of `run`. `luns`: WWIDs, or none for all that this
    host exports. `interval_ms` 0: what suits the target."""
    own: list[LioTable | SeenDisk] = [
        *(LioTable(os.path.dirname(path)) for path in glob.glob(f"{core}/*/*/pr")),
        *nvmet_disks(),
        *tgt_disks(),
    ]
    found = {table.wwid: table for table in own}
    tables: list[LioTable | SeenDisk] = [found.get(wwid) or SeenDisk(wwid) for wwid in luns or found]
    watched = [Lun(table, numbers, run) for table in tables]
    interval_ms = interval_ms or max((table.interval_ms for table in tables), default=LioTable.interval_ms)
    stop = stopped()
    run_first(10)
    report("started")
    alive_ns = time.monotonic_ns()
    while not stop.is_set():
        for each in watched:
            each.sample()
        # The checker dates a long gap by its report. After a freeze, the regular report may come one sample too early.
        if max([time.monotonic_ns() - alive_ns, *(each.gap_ns_max for each in watched)]) > ALIVE_EVERY_NS:
            alive_ns = time.monotonic_ns()
            report("alive", gap_ms=longest_gap_ms(watched))
        time.sleep(interval_ms / 1000)
    for each in watched:
        each.stamps(always=True)
    report("final", gap_ms=longest_gap_ms(watched))


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
