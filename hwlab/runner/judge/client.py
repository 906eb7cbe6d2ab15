"""Runs on the NFS client: writes and reads numbered blocks with O_DIRECT, and reports each result as a line of JSON.

Each line on stdin is an order `[VERB, FIRST, STOP, STEP]`, which writes or reads a range of blocks. After the first
order, the hot blocks are written and all blocks are read until stdin is closed. The verbs `rest` and `resume` stop and
continue the writes to the hot blocks.
"""

import errno
import itertools
import json
import mmap
import os
import random
import sys
import threading
import time

from hwlab.runner.judge.blocks import BLOCK_BYTES, BLOCKS, COLD, HOT, encode, wrong_content

WRITERS = 4
WRITE_PERIOD_S = 0.15
READ_PAUSE_S = 0.2
READ_BLOCKS = 8
ORDER_BLOCKS = 64


class Client:
    """Only one thread writes each block, so the generations of a block reach the server in order."""

    def __init__(self, path: str) -> None:
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_DIRECT | os.O_DSYNC)
        self._generations = itertools.count(1)
        self._sent = [0] * len(BLOCKS)
        self._acknowledged = [0] * len(BLOCKS)
        self._printing = threading.Lock()
        self._writing = threading.Event()
        self._writing.set()

    def report(self, *event: object) -> None:
        with self._printing:
            os.write(1, f"{json.dumps(event)}\n".encode())

    def write(self, first: int, count: int, buffer: mmap.mmap) -> None:
        generation, began_s, size = next(self._generations), time.monotonic(), count * BLOCK_BYTES
        buffer[:size] = b"".join(encode(number, generation) for number in range(first, first + count))
        self._sent[first : first + count] = [generation] * count
        try:
            if os.pwrite(self._file, memoryview(buffer)[:size], first * BLOCK_BYTES) != size:
                raise OSError(errno.EIO, "short write")
        except OSError as error:
            self.report("error", first, count, time.monotonic() - began_s, f"write: {error.strerror}")
        else:
            self._acknowledged[first : first + count] = [generation] * count
            self.report("written", first, count, time.monotonic() - began_s, generation)

    def read(self, first: int, count: int, buffer: mmap.mmap) -> None:
        before, began_s, size = self._acknowledged[first : first + count], time.monotonic(), count * BLOCK_BYTES
        try:
            if os.preadv(self._file, [memoryview(buffer)[:size]], first * BLOCK_BYTES) != size:
                raise OSError(errno.EIO, "short read")
        except OSError as error:
            self.report("error", first, count, time.monotonic() - began_s, f"read: {error.strerror}")
            return
        took_s = time.monotonic() - began_s
        for place, acknowledged in enumerate(before):
            number, block = first + place, buffer[place * BLOCK_BYTES : (place + 1) * BLOCK_BYTES]
            if wrong := wrong_content(block, number, acknowledged, overwritten=self._sent[number] != acknowledged):
                self.report("wrong", number, 1, took_s, wrong)
        self.report("read", first, count, took_s, None)

    def keep_writing(self, numbers: range) -> None:
        """A slow disk leaves no pause, so that it always has writes in flight."""
        buffer = mmap.mmap(-1, BLOCK_BYTES)
        while self._writing.wait():
            next_s = time.monotonic() + random.uniform(0, 2 * WRITE_PERIOD_S)
            self.write(random.choice(numbers), 1, buffer)
            time.sleep(max(next_s - time.monotonic(), 0))

    def keep_reading(self, ranges: tuple[range, ...]) -> None:
        buffer = mmap.mmap(-1, READ_BLOCKS * BLOCK_BYTES)
        for numbers in itertools.cycle(ranges):
            self.read(random.choice(numbers[::READ_BLOCKS]), READ_BLOCKS, buffer)
            time.sleep(READ_PAUSE_S)

    def carry_out(self, verb: str, first: int, stop: int, step: int) -> None:
        if verb == "rest":
            self._writing.clear()
        elif verb == "resume":
            self._writing.set()
        buffer, most = mmap.mmap(-1, ORDER_BLOCKS * BLOCK_BYTES), ORDER_BLOCKS if step == 1 else 1
        for number in range(first, stop, step * most):
            (self.write if verb == "write" else self.read)(number, min(most, stop - number), buffer)
        self.report("done", first, 0, 0, None)


def main(path: str) -> None:
    client = Client(path)
    client.carry_out(*json.loads(sys.stdin.readline()))
    for writer in range(WRITERS):
        threading.Thread(target=client.keep_writing, args=(HOT[writer::WRITERS],), daemon=True).start()
    # A read of a hot block may wait for a write, so one reader leaves them out.
    for ranges in ((HOT, COLD), (COLD,)):
        threading.Thread(target=client.keep_reading, args=(ranges,), daemon=True).start()
    for line in sys.stdin:
        client.carry_out(*json.loads(line))


if __name__ == "__main__":
    main(sys.argv[1])
