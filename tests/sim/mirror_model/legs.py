"""The devices between md and the disks. They stand in for `fs/mount/mirror/_layers.py` and the iSCSI sessions."""

import errno
import math
from dataclasses import dataclass, field

from hactl.volume.storage.io_timeouts import USEFUL_S

from .disks import DATA_LATENCY_MAX_S
from .threads import pause

READ, WRITE = 0, 1


def failure(wwid):
    return OSError(errno.EIO, "I/O error", wwid)


@dataclass(eq=False)
class Leg:
    wwid: str
    has_failed: bool = False
    """Its guard holds every write."""
    is_cut: bool = False
    is_gone: bool = False
    """Its disk is being restored, which takes longer than the owner needs to give the leg up."""
    hidden: range = range(0)
    """The bytes of the device that md cannot read."""
    in_flight: list = field(default_factory=lambda: [0, 0])
    waited_ms: list = field(default_factory=lambda: [0, 0])
    requests: int = 0
    errors: int = 0
    abort_s: float = math.inf


class Layers:
    def __init__(self, node):
        self.node, self.world = node, node.world
        self.legs = {}
        self.held = frozenset()
        """The disks whose requests wait for a lost connection."""

    def leg(self, wwid):
        return f"/dev/{wwid}" if wwid in self.legs else ""

    def make(self, wwid, disk):
        pause()
        self.legs[wwid] = Leg(wwid)
        return self.leg(wwid)

    def remove(self, wwid):
        pause()
        self.legs.pop(wwid, None)

    def hide(self, wwid, disk, sector, sectors):
        """A new table waits for the requests in flight, and for the writes that the guard holds."""
        leg = self.legs[wwid]
        pause()
        while any(leg.in_flight) or (leg.has_failed and not leg.is_cut):
            self.world.sleep(0.05)
        leg.hidden = range(sector << 9, (sector + sectors) << 9)
        self.world.checker.hiding(self.node.kernel.md)

    def reveal(self, wwid):
        if self.legs[wwid].hidden:
            self.hide(wwid, "", 0, 0)

    def count_io(self, wwid):
        """The model's counters are always on."""

    def cut(self, wwids):
        legs = [self.legs[wwid] for wwid in wwids if wwid in self.legs]
        if legs:
            pause()
        while any(leg.in_flight[WRITE] for leg in legs):
            self.world.sleep(0.05)
        for leg in legs:
            leg.is_cut = True

    def await_connection(self, wwid, leg=None):
        """Returns whether the disk can be reached. Only the requests of a held disk wait for that."""
        world, until_s = self.world, self.world.now_s + USEFUL_S
        while not self.node.reaches(wwid):
            if wwid not in self.held or world.now_s >= min(until_s, leg.abort_s if leg else math.inf):
                return False
            world.sleep(0.2)
        return True

    def request(self, leg, direction):
        """Returns whether the request has completed, or None if it was aborted at the disk."""
        world, began_s = self.world, self.world.now_s
        leg.in_flight[direction] += 1
        try:
            if not self.await_connection(leg.wwid, leg):
                return False
            array = world.arrays[leg.wwid]
            if array.latency_s:
                world.sleep(min(array.latency_s, DATA_LATENCY_MAX_S))
            while array.delays(began_s, world.now_s):
                if world.now_s >= leg.abort_s:
                    return None
                world.sleep(0.2)
            return self.await_connection(leg.wwid, leg)
        finally:
            leg.in_flight[direction] -= 1
            leg.waited_ms[direction] += round((world.now_s - began_s) * 1000)
            leg.requests += 1

    def read(self, leg, chunk):
        """Returns the block, or None. Reads bypass the guard."""
        array = self.world.arrays[leg.wwid]
        is_read = self.request(leg, READ) and chunk not in array.unreadable
        leg.errors += not is_read
        return array.chunks[chunk] if is_read else None

    def write(self, legs, change):
        """Returns the legs that have taken the change. A guard holds a failed write until its leg is cut."""
        world, written = self.world, []
        for leg in world.random.sample(legs, len(legs)):
            pause()
            if not (leg.has_failed or leg.is_cut):
                if self._write(leg, change):
                    written.append(leg)
                else:
                    leg.has_failed = True
        while not all(leg.is_cut or leg in written for leg in legs):
            world.sleep(0.1)
        return written

    def _write(self, leg, change):
        world, completed = self.world, self.request(leg, WRITE)
        array = world.arrays[leg.wwid]
        if not (self.node.reaches(leg.wwid) and array.unit.may_write(self.node.nexus)):
            return False
        if completed is None:
            # The model writes one chunk at a time, but a real disk has a queue with several.
            at_s, queued = world.now_s + world.random.uniform(0, 40), dict(array.chunks)
            array.late_writes += [(at_s, lambda disk: disk.chunks.update(queued)), (at_s, change)]
            world.counts["late writes"] += 1
        if not completed or array.suffers(world.now_s) == "failing":
            return False
        change(array)
        return True
