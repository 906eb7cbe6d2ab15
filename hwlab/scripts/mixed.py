"""The mixed load: unaligned writes, mmap, O_DIRECT, DEALLOCATE, ALLOCATE, COPY, CLONE and truncation, against a model.

Runs on the client. `stop` on stdin ends it after a last comparison of all files; the end of input ends it at once.

The files take turns. In its turn a file is compared with its model and then changed a few times. Between its turns it
is left alone, often with unsynced data, so that a fault meets many different last operations. Because the comparison
comes first, a later turn cannot overwrite damage before it is seen. The comparison reads with O_DIRECT, which bypasses
the client's cache. The log has a line per turn.
"""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import random
import struct
import sys
import threading
import time
from collections.abc import Callable

from hwlab.scripts.events import act_as, open_log, report

FILES = 24
FILE_BYTES = 96 << 10
CHANGE_BYTES = 24 << 10
BLOCK = 4096
STUCK_AFTER_S = 40.0
PUNCH_HOLE = 0x03
"""FALLOC_FL_PUNCH_HOLE with FALLOC_FL_KEEP_SIZE."""
FICLONERANGE = 0x4020940D
OPERATIONS = ("write", "mmap", "direct", "deallocate", "deallocate", "allocate", "copy", "clone", "truncate", "fsync")
ONLY_NFS42 = ("deallocate", "allocate", "clone")
LIBC = ctypes.CDLL(None, use_errno=True)


def copy_file_range(source: int, target: int, length: int, source_offset: int, target_offset: int) -> int:
    start, offset = (ctypes.byref(ctypes.c_int64(value)) for value in (source_offset, target_offset))
    copied: int = LIBC.copy_file_range(source, start, target, offset, ctypes.c_size_t(length), 0)
    if copied < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return copied


def fallocate(fd: int, mode: int, offset: int, length: int) -> None:
    if LIBC.fallocate(fd, mode, ctypes.c_long(offset), ctypes.c_long(length)) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def difference(model: bytes, found: bytes) -> str:
    if len(found) != len(model):
        return f"it has {len(found)} bytes instead of {len(model)}"
    if found == model:
        return ""
    wrong = [offset for offset in range(len(model)) if model[offset] != found[offset]]
    return f"{len(wrong)} bytes differ between offsets {wrong[0]} and {wrong[-1]}"


class ModelledFile:
    """An open file and what it must contain. Each operation takes a range and updates the model when it succeeded."""

    def __init__(self, path: str, rng: random.Random, source: "ModelledFile | None" = None) -> None:
        self.name = os.path.basename(path)
        self.model = bytearray()
        self.recent: list[str] = []
        self.fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o644)
        self._direct_fd = os.open(path, os.O_RDWR | os.O_DIRECT)
        self._rng, self._source = rng, source or self
        self.write(0, FILE_BYTES)
        os.fsync(self.fd)

    def _store(self, offset: int, data: "bytes | bytearray") -> None:
        self.model.extend(bytes(max(0, offset - len(self.model))))
        self.model[offset : offset + len(data)] = data

    def write(self, offset: int, length: int) -> None:
        data = self._rng.randbytes(length)
        self._store(offset, data[: os.pwrite(self.fd, data, offset)])

    def mmap(self, offset: int, length: int) -> None:
        if len(self.model) < offset + length:
            self.truncate(offset, length)
        data = self._rng.randbytes(length)
        with mmap.mmap(self.fd, offset + length) as mapped:
            mapped[offset : offset + length] = data
        self._store(offset, data)

    def direct(self, offset: int, length: int) -> None:
        # Linux does not order a direct write after pages that were dirtied through a mapping.
        os.fsync(self.fd)
        data = self._rng.randbytes(length)
        self._store(offset, data[: os.pwrite(self._direct_fd, data, offset)])

    def deallocate(self, offset: int, length: int) -> None:
        fallocate(self.fd, PUNCH_HOLE, offset, length)
        self.model[offset : offset + length] = bytes(len(self.model[offset : offset + length]))

    def allocate(self, offset: int, length: int) -> None:
        fallocate(self.fd, 0, offset, length)
        self._store(offset + length, b"")

    def copy(self, offset: int, length: int) -> None:
        start = self._rng.randrange(FILE_BYTES - length + 1)
        copied = copy_file_range(self._source.fd, self.fd, length, start, offset)
        self._store(offset, self._source.model[start : start + copied])

    def clone(self, offset: int, length: int) -> None:
        """CLONE accepts only whole blocks."""
        offset, length = offset // BLOCK * BLOCK, max(BLOCK, length // BLOCK * BLOCK)
        start = self._rng.randrange(0, FILE_BYTES - length + 1, BLOCK)
        fcntl.ioctl(self.fd, FICLONERANGE, struct.pack("qQQQ", self._source.fd, start, length, offset))
        self._store(offset, self._source.model[start : start + length])

    def truncate(self, offset: int, length: int) -> None:
        os.ftruncate(self.fd, offset + length)
        self._store(offset + length, b"")
        del self.model[offset + length :]

    def fsync(self, offset: int, length: int) -> None:
        os.fsync(self.fd)

    def compare(self) -> str:
        """How the server's file differs from the model. The model then follows the file, so damage counts once."""
        os.fsync(self.fd)
        with mmap.mmap(-1, 2 * FILE_BYTES) as buffer:
            found = buffer[: os.preadv(self._direct_fd, [buffer], 0)]
        wrong = difference(bytes(self.model), found)
        self.model = bytearray(found)
        return f"{wrong} after {', '.join(self.recent)}" if wrong else ""


class MixedLoad:
    def __init__(
        self, directory: str, run: str, log: Callable[..., object], pause_s: float, nfs42: bool = True
    ) -> None:
        self.stop = threading.Event()
        self._rng, self._log, self._pause_s = random.Random(run), log, pause_s
        self._operations = [name for name in OPERATIONS if nfs42 or name not in ONLY_NFS42]
        os.mkdir(directory)
        source = ModelledFile(os.path.join(directory, "source"), self._rng)
        self._files = [ModelledFile(os.path.join(directory, f"f{n}"), self._rng, source) for n in range(FILES)]

    def work(self) -> None:
        turns = 0
        while not self.stop.wait(self._pause_s):
            self._turn(self._files[turns % FILES], self._rng.randint(1, 4))
            turns += 1
            if turns == FILES:
                report("warm")
        for file in self._files:
            self._turn(file, 0)
        report("final")

    def _turn(self, file: ModelledFile, changes: int) -> None:
        submit_ns, wrong, done = time.monotonic_ns(), "", []
        operation = "the comparison"
        try:
            wrong, file.recent = file.compare(), []
            for _ in range(changes):
                operation = self._rng.choice(self._operations)
                done += [operation] if self._change(file, operation) else []
        except OSError as error:
            wrong = wrong or f"{operation} failed: {error.strerror}"
        self._log(file=file.name, submit_ns=submit_ns, operations=done, wrong=wrong, last=not changes)

    def _change(self, file: ModelledFile, operation: str) -> bool:
        """False if the file system has no CLONE, as ext4."""
        length = self._rng.randint(1, CHANGE_BYTES)
        offset = self._rng.randrange(FILE_BYTES - length + 1)
        try:
            getattr(file, operation)(offset, length)
        except OSError as error:
            if (operation, error.errno) != ("clone", errno.EOPNOTSUPP):
                raise
            self._operations.remove(operation)
            return False
        file.recent.append(f"{operation} {offset}+{length}")
        return True


def main(directory: str, run: str, log: str, pause_ms: float, nfs42: bool = True, user: str = "") -> None:
    act_as(user)
    load = MixedLoad(os.path.join(directory, f"drill-{run}.mixed"), run, open_log(log), pause_ms / 1000, nfs42)
    worker = threading.Thread(target=load.work, daemon=True)
    report("started")
    worker.start()
    if sys.stdin.readline().strip() != "stop":
        os._exit(1)
    load.stop.set()
    worker.join(STUCK_AFTER_S)
    os._exit(0)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
