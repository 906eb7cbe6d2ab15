"""Stands in for `fs/mount/mirror/_reader.py` and `_bad_blocks.py`, which use the disks without md."""

from concurrent.futures import Future
from contextlib import suppress

from fs.mount.mirror.model import BLOCK_BYTES, BlockState, SourceRead

from .disks import CHUNK_BYTES, FREE, chunks_in
from .legs import READ, Leg, failure
from .threads import pause


class DirectIo:
    def __init__(self, md):
        self.md, self.layers, self.node, self.world = md, md.layers, md.layers.node, md.world

    def in_background(self, work):
        future = Future()

        def run():
            try:
                future.set_result(work())
            except OSError as error:
                future.set_exception(error)

        self.world.start(self.node, self.node.daemon, run)
        return future

    def block(self, disks, chunk):
        """Returns None if no disk can read the block. Raises OSError if a whole disk has failed."""
        world, failed = self.world, None
        for wwid in disks:
            array, began_s = world.arrays[wwid], world.now_s
            while array.delays(began_s, world.now_s) and self.node.reaches(wwid):
                world.sleep(0.3)
            if not self.layers.await_connection(wwid):
                failed = wwid
            elif chunk not in array.unreadable:
                array.unreadable |= array.decaying & {chunk}
                array.decaying.discard(chunk)
                return array.chunks[chunk]
        if failed:
            raise failure(failed)
        return None


class Reader(DirectIo):
    def stop(self):
        """The jobs of the model are short."""

    def read(self, sources, extents, unreadable_max):
        def run():
            blocks = {chunk * CHUNK_BYTES: self.block(sources, chunk) for chunk in chunks_in(extents)}
            digests = {(at, at + BLOCK_BYTES): block for at, block in blocks.items() if block is not None}
            return SourceRead(digests, {at for at, block in blocks.items() if block is None})

        return self.in_background(run)

    def copy(self, sources, disk, extents):
        def run():
            digests = {}
            for chunk in chunks_in(extents):
                block = None
                with suppress(OSError):
                    block = self.block(sources, chunk)
                pause()
                if block is not None:
                    self._write(disk, chunk, block)
                digests[chunk * CHUNK_BYTES, chunk * CHUNK_BYTES + BLOCK_BYTES] = block
            return digests

        return self.in_background(run)

    def _write(self, wwid, chunk, block):
        """A write that hangs for long is given up by the transport, and may still land."""
        assert wwid not in self.layers.legs, "an attached leg is written past md"
        leg = Leg(wwid, abort_s=self.world.now_s + self.world.random.choice((3, 30)))
        if not self.layers._write(leg, lambda array: array.write(chunk, block)):
            raise failure(wwid)
        self.world.counts["chunks filled"] += 1
        self.world.reach("fill")

    def compare(self, sources, disk, extents, digests):
        def is_doubtful(chunk):
            own, at = self.block([disk], chunk), chunk * CHUNK_BYTES
            if own is not None and own == digests.get((at, at + BLOCK_BYTES)):
                return False
            pause()
            return own is None or own != self.block(sources, chunk)

        return self.in_background(lambda: [chunk * CHUNK_BYTES for chunk in chunks_in(extents) if is_doubtful(chunk)])

    def recheck(self, sources, wwid, offsets, *, repair_source):
        with self.md.busy:
            for each in (*sources, wwid):
                if (leg := self.layers.legs.get(each)) is None or leg.is_cut or leg.has_failed:
                    raise failure(each)
            return {at: self._judge(sources, wwid, at // CHUNK_BYTES, repair_source) for at in offsets[:2]}

    def _judge(self, sources, wwid, chunk, repair_source):
        source, own = self._through_legs(sources, chunk), self._through_legs([wwid], chunk)
        if source is None and (own is None or not repair_source):
            return BlockState.LOST
        if source is None:
            source = self._rewritten(sources[0], chunk, own)
        elif own is None:
            own = self._rewritten(wwid, chunk, source)
        return BlockState.EQUAL if own == source else BlockState.DIFFERENT

    def _through_legs(self, wwids, chunk):
        legs = [self.layers.legs.get(wwid) for wwid in wwids]
        for leg in filter(None, legs):
            if (content := self.layers.read(leg, chunk)) is not None:
                return content
        if not all(leg and self.layers.request(leg, READ) for leg in legs):
            raise failure(wwids[0])
        return next((content for leg in legs if (content := self.layers.read(leg, chunk)) is not None), None)

    def _rewritten(self, wwid, chunk, content):
        if not self.layers.write([self.layers.legs[wwid]], lambda array: array.write(chunk, content)):
            raise failure(wwid)
        if (found := self._through_legs([wwid], chunk)) is None:
            self.md.fail(self.md.members[wwid])
            raise failure(wwid)
        return found


class BadBlocks(DirectIo):
    """A block that is replaced by zeros keeps the numbers of its writes, because its loss has been accepted."""

    def readable(self, disks, offsets):
        return self.in_background(lambda: {at for at in sorted(offsets) if not self._is_lost(disks, at)})

    def unused(self, offsets):
        return {FREE * CHUNK_BYTES}.intersection(offsets)

    def describe(self, offsets):
        return self.in_background(lambda: dict.fromkeys(offsets, "a file"))

    def zero(self, disks, offset):
        chunk, arrays = offset // CHUNK_BYTES, [self.world.arrays[wwid] for wwid in disks]
        with self.md.busy:
            if self._is_lost(disks, offset):
                for array in arrays:
                    if array.unit.may_write(self.node.nexus):
                        self.world.checker.zeroed(offset)
                        array.write(chunk, arrays[0].chunks[chunk])
        return not self._is_lost(disks, offset)

    def copy_as_zeros(self, disks, offset):
        md = self.md
        with md.busy:
            if not self._is_lost(disks, offset):
                return False
            self.world.checker.zeroed(offset)
            md.masked, md.sync_max, md.is_waiting = {offset // CHUNK_BYTES}, offset + BLOCK_BYTES, False
            try:
                while md.advance():
                    pause()
            finally:
                md.masked = set()
        return True

    def _is_lost(self, disks, offset):
        return self.block(disks, offset // CHUNK_BYTES) is None
