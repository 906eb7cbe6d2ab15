"""A disk with a label, a bitmap and twelve chunks. Only the first block of each chunk has contents."""

from dataclasses import dataclass, field
from typing import NamedTuple

from fencing.testing.fake import FakeLabels, FakeLogicalUnit
from fs.mount.mirror.model import BLOCK_BYTES, Bitmap

CHUNKS, CHUNK_BYTES = range(12), 4 << 20
FREE = CHUNKS[5]
"""No client uses this chunk."""
FOREIGN = -2
"""This write was made by another program, which sets no mark."""
SLOW_S, DATA_LATENCY_MAX_S = 1.5, 0.08


def bitmap_for(data_bytes):
    """Each unit of the label's size adds one block to the last chunk."""
    return Bitmap(len(CHUNKS) * CHUNK_BYTES - CHUNK_BYTES // 2 + data_bytes * BLOCK_BYTES)


def chunks_in(extents):
    """Returns the chunks whose first block lies in these extents."""
    return [chunk for start, end in extents for chunk in range(-(-start // CHUNK_BYTES), -(-end // CHUNK_BYTES))]


class Snapshot(NamedTuple):
    at_s: float
    blocks: dict
    chunks: dict
    bitmap: tuple
    told: dict
    stopped: dict


@dataclass
class Array:
    """A LUN. A chunk holds the numbers of all writes to it."""

    unit: FakeLogicalUnit
    chunks: dict = field(default_factory=lambda: dict.fromkeys(CHUNKS, frozenset({-1})))
    bitmap: tuple = (bitmap_for(1), 0)
    """The `Bitmap` that its header describes, and the marked chunks."""
    is_bitmap_unreadable: bool = False
    unreadable: set = field(default_factory=set)
    decaying: set = field(default_factory=set)
    """These blocks become unreadable as soon as hactld has read them."""
    worn: set = field(default_factory=set)
    """A write does not make these blocks readable again."""
    sickness: str = ""
    sick_until_s: float = 0.0
    latency_s: float = 0.0
    """The disk is healthy, but needs this long for each label request."""
    late_writes: list = field(default_factory=list)
    """The aborted writes that have yet to land, each with its time."""
    told: dict = field(default_factory=dict)
    """The `seq` that the author of its label had read back from each member. Only the checker uses it."""
    stopped: dict = field(default_factory=dict)
    """As `told`, for the last stop that it records: each leg that was complete then needs at least this `seq`."""
    restored: tuple | None = None
    """The time of the snapshot to which it has returned, and the label of that snapshot."""
    _decoded: tuple = (None, None)

    def suffers(self, now_s):
        return self.sickness if now_s < self.sick_until_s else ""

    def delays(self, began_s, now_s):
        return self.suffers(now_s) == "hung" or (self.suffers(began_s) == "slow" and now_s < began_s + SLOW_S)

    def write(self, chunk, content):
        self.chunks[chunk] = content
        if chunk not in self.worn:
            self.unreadable.discard(chunk)

    def write_bitmap(self, bitmap):
        self.bitmap, self.is_bitmap_unreadable = bitmap, False

    def has(self, writes, chunks=CHUNKS):
        return all(writes[chunk] <= self.chunks[chunk] for chunk in chunks)

    @property
    def label(self):
        if self._decoded[0] != self.unit.blocks:
            found = FakeLabels(self.unit, b"").read()
            self._decoded = dict(self.unit.blocks), found.label if found else None
        return self._decoded[1]

    def snapshot(self, now_s):
        return Snapshot(now_s, dict(self.unit.blocks), dict(self.chunks), self.bitmap, self.told, self.stopped)

    def restore(self, snapshot):
        self.unit.blocks, self.chunks = dict(snapshot.blocks), dict(snapshot.chunks)
        self.bitmap, self.told, self.stopped, self.late_writes = snapshot.bitmap, snapshot.told, snapshot.stopped, []
        self.restored = snapshot.at_s, self.label
