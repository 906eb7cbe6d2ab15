"""Three hosts and the disks of one mirror."""

import logging
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache
from unittest.mock import patch

from fencing import label as labels
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.testing.fake import FakeLogicalUnit, seed_label
from tests.fencing.conftest import label_for

from .checker import Checker
from .disks import CHUNK_BYTES, CHUNKS, FREE, Array
from .node import USED, Node
from .sysfs import modelled_devices
from .threads import Scheduler

logging.getLogger("hactl.volume.storage.mirror").addHandler(logging.NullHandler())  # The seeds would print warnings.


class Cluster(Scheduler):
    WWIDS = ("a", "b", "w")
    free_offset = FREE * CHUNK_BYTES

    def __init__(self, seed):
        super().__init__(seed)
        self.counts, self.checker = Counter(), Checker(self)
        self.writing, self.reading, self.hot_chunk, self.unanswered = True, True, 0, 0.003
        self.pending_share = 0.7
        """How often a target has I/O pending when md aborts its copy."""
        self.avoided = set()
        """Clients no longer read these chunks."""
        self.down = {}
        """Until when a node cannot reach a disk. The node None stands for all."""
        self.absent = set()
        """The disks that are destroyed or no longer shared."""
        states = zip(self.WWIDS, (COMPLETE, BLANK, WITNESS), strict=True)
        all_of = {wwid: MirrorMember(1, state) for wwid, state in states}
        copy_mb_s = self.random.choice((4, 12, 100, 100))
        self.first = members.with_members(label_for(self.WWIDS[0]), all_of, data_bytes=1, copy_mb_s=copy_mb_s)
        self.has_pool = seed % 4 == 2
        self.first = replace(self.first, thin=self.has_pool)
        self.arrays = {wwid: Array(FakeLogicalUnit(name=wwid)) for wwid in all_of}
        self.arrays[self.WWIDS[0]].chunks = dict.fromkeys(CHUNKS, frozenset())
        for array in self.arrays.values():
            seed_label(array.unit, self.first)
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        self.hosts = dict(zip(self.arrays, self.nodes, strict=True))
        """LUNs with the same value fail together."""

    def in_use(self, *arrays):
        """A pool maps the chunks that clients have written, and the legs may differ in all others. After a
        rollback, one leg may have writes of a discarded history there."""
        written = (chunk for chunk in CHUNKS if all(max(array.chunks[chunk], default=0) > 0 for array in arrays))
        return list(written if self.has_pool else CHUNKS)

    def writes_ended(self, wwid):
        return not self.arrays[wwid].late_writes

    def end_late_writes(self, wwid, until_s=float("inf")):
        array = self.arrays[wwid]
        for late in [late for late in array.late_writes if late[0] <= until_s]:
            array.late_writes.remove(late)
            late[1](array)
            self.check()

    def run(self, seconds, until=()):
        for wwid in self.arrays:
            self.end_late_writes(wwid, self.now_s)
        return super().run(seconds, until)

    def check(self):
        self.checker.check()

    def take(self, node):
        node.take()

    def owner(self):
        owners = (node for node in self.nodes if node.owns)
        return max(owners, key=lambda node: node.recorded.epoch, default=None)

    def other_than(self, node):
        return self.random.choice([other for other in self.nodes if other is not node])

    def keep_served(self):
        if not self.owner() and not any(node.is_taking for node in self.nodes):
            self.take(self.random.choice(self.nodes))

    def stop(self):
        for node in self.nodes:
            node.crash()

    def change_hot_chunk(self):
        self.hot_chunk = self.random.choice(USED)

    def _end_faults(self):
        """Slow disks stay slow, and bad sectors stay until they are written."""
        self.down.clear()
        for node in self.nodes:
            node.frozen_s = 0
        for array in self.arrays.values():
            array.sick_until_s, array.worn = 0, set()


@contextmanager
def simulated(world):
    """A world runs only inside this context."""
    with modelled_devices(), patch.object(labels, "decode", lru_cache(256)(labels.decode)):
        try:
            yield world
        finally:
            world.stop()
