"""Reads, compares and copies the disks below a mirror, without md. Offsets are bytes of the mirrored area.

Long reads go straight to the disks, on threads of their own, so that neither md nor a planned move waits for them.
`sources` lists disks with the same data, and each block comes from the first one that can read it.
"""

from __future__ import annotations

import errno
import mmap
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from operator import ne
from typing import TypeVar

from fs.kernel._device import retry_busy
from fs.mount.mirror._array import MdArray
from fs.mount.mirror._bitmaps import write_direct
from fs.mount.mirror._layers import is_intact
from fs.mount.mirror.model import BLOCK_BYTES, BlockState, Extent, SourceRead
from fs.shared._libc import Descriptor

T = TypeVar("T")
_SIZES = (1 << 20, 64 << 10, BLOCK_BYTES)
"""A range that cannot be read is tried again in the next smaller pieces."""
_READINGS = 3
"""A block that differs in so many readings is hardly explained by a write in flight."""
_NICE = -5
"""A job must not starve nfsd, as at hactld's priority, nor be starved while it has the interpreter lock."""
_PAUSE_S = 0.2
"""No further block is rechecked after clients have waited for this long."""


def in_background(work: Callable[[], T]) -> Future[T]:
    """Each job has its own thread, so a disk that hangs delays no later job."""
    future = Future[T]()

    def run() -> None:
        try:
            os.setpriority(os.PRIO_PROCESS, 0, max(os.getpriority(os.PRIO_PROCESS, 0), _NICE))
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, name="mirror-reader", daemon=True).start()
    return future


class Scanner:
    """Reads from one thread, with one buffer. The mirrored area begins at `start` on each device.

    Its methods raise OSError if a whole disk has failed, which says nothing about a block."""

    def __init__(self, start: int, is_stopped: Callable[[], bool] = bool) -> None:
        self._start, self._is_stopped, self._buffer = start, is_stopped, memoryview(mmap.mmap(-1, _SIZES[0]))

    def parts(self, sources: Sequence[str], start: int, end: int, level: int = 0) -> Iterator[tuple[int, bytes | None]]:
        """Yields the data with its offsets, and None for each block that no source can read."""
        for offset, last in _pieces([(start, end)], _SIZES[level]):
            if (data := self._read_any(sources, offset, last)) is not None:
                yield offset, bytes(data)
            elif _SIZES[level] == BLOCK_BYTES:
                yield offset, self.block(sources, offset)
            else:
                self._require_working(sources)
                yield from self.parts(sources, offset, last, level + 1)

    def block(self, sources: Sequence[str], offset: int) -> bytes | None:
        if (data := self._read_any(sources, offset, offset + BLOCK_BYTES)) is None:
            self._require_working(sources)
            data = self._read_any(sources, offset, offset + BLOCK_BYTES)
        return None if data is None else bytes(data)

    def digest(self, sources: Sequence[str], piece: Extent) -> int | None:
        """Returns None unless one source can read the whole piece.

        Python's own hash is a keyed SipHash, and three times as fast as SHA-1. A CRC would not do, because all blocks
        that end with their own CRC have the same one."""
        data = self._read_any(sources, *piece)
        return None if data is None else hash(data)

    def copy(self, sources: Sequence[str], descriptor: int, piece: Extent) -> int | None:
        """As `digest`, and writes the piece to an open disk."""
        if (data := self._read_any(sources, *piece)) is None:
            return None
        if os.pwrite(descriptor, data, self._start + piece[0]) != len(data):
            raise OSError(errno.EIO, "only a part was written")
        return hash(data)

    def differences(self, sources: Sequence[str], disk: str, piece: Extent) -> set[int]:
        """Returns the blocks that differ, or that one side cannot read."""
        doubtful = set(range(*piece, BLOCK_BYTES))
        for _ in range(_READINGS):
            own, other = dict(self.parts([disk], *piece)), dict(self.parts(sources, *piece))
            if own == other and None not in own.values():
                return set()
            own_blocks, other_blocks = _blocks(own), _blocks(other)
            unreadable = {at for at in doubtful if own_blocks[at] is None or other_blocks[at] is None}
            doubtful = unreadable | {at for at in doubtful if own_blocks[at] != other_blocks[at]}
            if doubtful == unreadable:
                break
        return doubtful

    def versions(self, disks: Sequence[str], piece: Extent) -> dict[int, tuple[bytes | None, ...]]:
        """Returns what each disk has in each block."""
        found = [_blocks(dict(self.parts([disk], *piece))) for disk in disks]
        return {at: tuple(blocks[at] for blocks in found) for at in range(*piece, BLOCK_BYTES)}

    def _require_working(self, disks: Iterable[str]) -> None:
        """Any single sector may be bad, so it tries two."""
        for disk in disks:
            try:
                self._read(disk, 0, BLOCK_BYTES)
            except OSError:
                self._read(disk, self._start, BLOCK_BYTES)

    def _read_any(self, sources: Sequence[str], start: int, end: int) -> memoryview | None:
        """The next read overwrites the result."""
        if self._is_stopped():
            raise OSError(errno.ECANCELED, "the mirror has been stopped")
        for disk in sources:
            with suppress(OSError):
                return self._read(disk, self._start + start, end - start)
        return None

    def _read(self, disk: str, at: int, length: int) -> memoryview:
        with Descriptor(os.open(disk, os.O_RDONLY | os.O_DIRECT)) as descriptor:
            if os.preadv(descriptor, [self._buffer[:length]], at) != length:
                raise OSError(errno.EIO, "only a part was read", disk)
        return self._buffer[:length].toreadonly()


class LegReader:
    """The legs may differ in the range `scratch`, because storage checks write to it on single disks."""

    def __init__(self, array: MdArray, scratch: range) -> None:
        self._array, self._scratch, self._stopped = array, scratch, threading.Event()

    def stop(self) -> None:
        """Ends all running jobs after their present request."""
        stopped, self._stopped = self._stopped, threading.Event()
        stopped.set()

    def read(self, sources: Sequence[str], extents: Sequence[Extent], unreadable_max: int) -> Future[SourceRead]:
        """It ends early if it finds so many unreadable blocks."""
        scanner = self._scanner()

        def run() -> SourceRead:
            found = SourceRead(digests={}, unreadable=set())
            for piece in _pieces(extents, _SIZES[0]):
                if (digest := scanner.digest(sources, piece)) is not None:
                    found.digests[piece] = digest
                    continue
                for offset in (offset for offset, data in scanner.parts(sources, *piece) if data is None):
                    found.unreadable.add(offset)
                    if len(found.unreadable) == unreadable_max:
                        return found
            return found

        return in_background(run)

    def copy(self, sources: Sequence[str], disk: str, extents: Sequence[Extent]) -> Future[dict[Extent, int | None]]:
        """Writes to a disk that is not attached, and flushes it. Returns the digests for `compare`, and None for each
        piece that no source can read.

        The disk is opened exclusively. Until all writes have ended, even those of a killed hactld, it can therefore be
        neither attached nor written by another job."""
        scanner, second, pieces = self._scanner(), self._scanner(), [*_pieces(extents, _SIZES[0])]

        def run() -> dict[Extent, int | None]:
            with Descriptor(retry_busy(lambda: os.open(disk, os.O_WRONLY | os.O_DIRECT | os.O_EXCL))) as descriptor:
                odd = in_background(lambda: {at: second.copy(sources, descriptor, at) for at in pieces[1::2]})
                try:
                    even = {at: scanner.copy(sources, descriptor, at) for at in pieces[::2]}
                finally:
                    wait([odd])
                os.fsync(descriptor)
            return even | odd.result()

        return in_background(run)

    def compare(
        self, sources: Sequence[str], disk: str, extents: Sequence[Extent], digests: Mapping[Extent, int]
    ) -> Future[list[int]]:
        """Returns the blocks that need a `recheck`. Both sides are read at the same time, but a source is not read for
        a piece that has one of the `digests`, unless the disk differs from that."""
        scanner, second, pieces = self._scanner(), self._scanner(), [*_pieces(extents, _SIZES[0])]

        def run() -> list[int]:
            expected = in_background(lambda: [digests.get(at) or second.digest(sources, at) for at in pieces])
            pairs = zip(pieces, [scanner.digest([disk], at) for at in pieces], expected.result(), strict=True)
            found = (scanner.differences(sources, disk, at) for at, own, other in pairs if own is None or own != other)
            return sorted(offset for offsets in found for offset in offsets if offset not in self._scratch)

        return in_background(run)

    def recheck(
        self, sources: Sequence[str], wwid: str, offsets: Sequence[int], *, repair_source: bool
    ) -> dict[int, BlockState]:
        """Judges the first few blocks while no write is in flight. The legs are named by their WWIDs.

        A block that only one side can read is written to the other. All of this goes through the leg devices, so that
        the guards and the deadlines apply while clients wait."""
        array, findings = self._array, dict[int, BlockState]()
        scanner = Scanner(array.data_offset)
        legs, leg = [array.layers.leg(source) for source in sources], array.layers.leg(wwid)

        def rewritten(device: str, offset: int, data: bytes) -> bytes:
            write_direct(device, array.data_offset + offset, data)
            if (found := scanner.block([device], offset)) is None:
                array.put(f"dev-{os.path.basename(device)}/state", "faulty")  # md does the same after a client's read.
                raise OSError(errno.EIO, "a block stays unreadable after it was rewritten", device)
            return found

        with self._paused([*sources, wwid]):
            array.layers.reveal(wwid, until_unmask=True)
            until_s = time.monotonic() + _PAUSE_S
            for offset in offsets:
                source, own = scanner.block(legs, offset), scanner.block([leg], offset)
                if source is None and (own is None or not repair_source):
                    findings[offset] = BlockState.LOST
                else:
                    if source is None and own is not None:
                        source = rewritten(legs[0], offset, own)
                    elif own is None and source is not None:
                        own = rewritten(leg, offset, source)
                    findings[offset] = BlockState.EQUAL if own == source else BlockState.DIFFERENT
                if time.monotonic() >= until_s:
                    break
        return findings

    def digest_differences(self, disks: Sequence[str], offsets: Iterable[int]) -> Future[dict[int, int]]:
        """Returns a digest of both versions of each block that the two disks can read, and in which they differ."""
        scanner = self._scanner()

        def run() -> dict[int, int]:
            found = (scanner.versions(disks, piece) for piece in _runs(offsets))
            return {at: hash(pair) for piece in found for at, pair in piece.items() if None not in pair and ne(*pair)}

        return in_background(run)

    def equalize(self, wwids: Sequence[str], digests: Mapping[int, int]) -> dict[int, bool]:
        """Copies the first few of these blocks from one leg to the other, while no write is in flight. Returns whether
        each was copied. One that no longer has its digest from `digest_differences` is not."""
        array, results = self._array, dict[int, bool]()
        scanner, legs = Scanner(array.data_offset), [*map(array.layers.leg, wwids)]
        with self._paused(wwids):
            until_s = time.monotonic() + _PAUSE_S
            for piece in _runs(digests):
                versions = scanner.versions(legs, piece)
                results |= {at: hash(pair) == digests[at] for at, pair in versions.items()}
                for start, end in _runs(at for at in versions if results[at]):
                    data = b"".join(versions[at][0] or b"" for at in range(start, end, BLOCK_BYTES))
                    write_direct(legs[1], array.data_offset + start, data)
                if time.monotonic() >= until_s:
                    break
        return results

    @contextmanager
    def _paused(self, wwids: Iterable[str]) -> Iterator[None]:
        with self._array.suspended():
            # The suspension may have waited for a leg to be dropped. That one can still be read, but has missed writes.
            if not all(is_intact(self._array.layers.guard(wwid)) for wwid in wwids):
                raise OSError(errno.EIO, "a leg has been dropped")
            yield

    def _scanner(self) -> Scanner:
        return Scanner(self._array.area.records_at, self._stopped.is_set)


def _pieces(extents: Iterable[Extent], size: int) -> Iterator[Extent]:
    for start, end in extents:
        yield from ((max(at, start), min(at + size, end)) for at in range(start - start % size, end, size))


def _runs(offsets: Iterable[int]) -> Iterator[Extent]:
    """Joins adjacent blocks, up to the size of the buffer."""
    blocks = set(offsets)
    ends = {offset + BLOCK_BYTES for offset in blocks}
    return _pieces(zip(sorted(blocks - ends), sorted(ends - blocks), strict=True), _SIZES[0])


def _blocks(parts: Mapping[int, bytes | None]) -> dict[int, bytes | None]:
    return {
        offset + at: data and data[at : at + BLOCK_BYTES]
        for offset, data in parts.items()
        for at in range(0, len(data) if data else BLOCK_BYTES, BLOCK_BYTES)
    }
