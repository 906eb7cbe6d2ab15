"""Where on its LUNs an adopted file system lies (pure).

A whole LUN, a partition and a logical volume are all described by segments, as device-mapper describes them. The label
stores the segments, so a failover needs neither a partition table nor LVM, and no node's view of these can be outdated.
Neither can change while the cluster has the LUNs reserved. All positions are in sectors of 512 bytes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

SECTOR_BYTES = 512


class LunPlace(NamedTuple):
    wwid: str
    sector: int


class MapSegment(NamedTuple):
    """With several `stripes`, each gets `chunk` sectors in turn."""

    sectors: int
    stripes: tuple[LunPlace, ...]
    chunk: int = 0


@dataclass(frozen=True, slots=True)
class DataLayout:
    segments: tuple[MapSegment, ...]

    @classmethod
    def decode(cls, wwids: Sequence[str], lines: Sequence[str]) -> DataLayout:
        """The reverse of `wwids` and `encode`. Raises ValueError if the lines are invalid."""
        segments = []
        for line in lines:
            sectors, chunk, *rest = map(int, line.split())
            if not rest or not all(0 <= lun < len(wwids) for lun in rest[::2]):
                raise ValueError(f"the segment {line!r} names no LUN of the volume")
            stripes = (LunPlace(wwids[lun], sector) for lun, sector in zip(rest[::2], rest[1::2], strict=True))
            segments.append(MapSegment(sectors, tuple(stripes), chunk))
        return cls(tuple(segments))

    def encode(self) -> tuple[str, ...]:
        """Each line has the length, the chunk size, and for each stripe the index of its LUN and its start."""
        names = {wwid: str(index) for index, wwid in enumerate(self.wwids)}
        return tuple(f"{each.sectors} {each.chunk} {_places(each, names)}" for each in self.segments)

    @property
    def wwids(self) -> tuple[str, ...]:
        return tuple(sorted({place.wwid for segment in self.segments for place in segment.stripes}))

    @property
    def size_bytes(self) -> int:
        return sum(segment.sectors for segment in self.segments) * SECTOR_BYTES

    def bytes_needed(self, wwid: str) -> int:
        """How large that LUN must be."""
        ends = (
            place.sector + segment.sectors // len(segment.stripes)
            for segment in self.segments
            for place in segment.stripes
            if place.wwid == wwid
        )
        return max(ends) * SECTOR_BYTES

    def table(self, devices: Mapping[str, str]) -> list[tuple[int, str]]:
        """The length and the device-mapper target of each segment."""
        return [
            (each.sectors, f"{_target(each)} {_places(each, devices)}")  #
            for each in self.segments
        ]

    def pieces(self, first: int, count: int) -> Iterator[tuple[LunPlace, int]]:
        """Where these sectors of the file system are: the start and the length of each contiguous piece."""
        for segment in self.segments:
            chunk = segment.chunk if len(segment.stripes) > 1 else segment.sectors
            while count and first < segment.sectors:
                number, within = divmod(first, chunk)
                row, stripe = divmod(number, len(segment.stripes))
                start, length = segment.stripes[stripe], min(count, chunk - within)
                yield LunPlace(start.wwid, start.sector + row * chunk + within), length
                first, count = first + length, count - length
            first -= segment.sectors


def _target(segment: MapSegment) -> str:
    return f"striped {len(segment.stripes)} {segment.chunk}" if len(segment.stripes) > 1 else "linear"


def _places(segment: MapSegment, names: Mapping[str, str]) -> str:
    return " ".join(f"{names[place.wwid]} {place.sector}" for place in segment.stripes)
