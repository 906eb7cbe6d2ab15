"""Runs on a client: changes a file over NFS in the way that each line of input names, and calls fsync.

`changing_client.py DIRECTORY` prints the names of the cases first. After each case it prints, as runs of equal bytes,
what the file must contain from then on. The file stays open until the next case, because closing it can flush data.
"""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import re
import struct
import sys

KIB, MIB = 1 << 10, 1 << 20
PUNCH_HOLE, ZERO_RANGE = 0x03, 0x10
FICLONERANGE = 0x4020940D
START_BYTES = 64 * KIB + 500

# Each case starts with a file of START_BYTES bytes "a" on stable storage. No step but the last is followed by fsync.
CASES = {
    "punch-aligned": [("punch", 4096, 16384)],
    "punch-unaligned": [("punch", 1000, 20000)],
    "punch-inside-a-block": [("punch", 5000, 100)],
    "punch-past-the-end": [("punch", 30000, MIB)],
    "punch-dirty": [("write", 0, 40000), ("punch", 1000, 20000)],
    "punch-mapped": [("store", 0, 40000), ("punch", 1000, 20000)],
    "zero-unaligned": [("zero", 1000, 20000)],
    "allocate-inside": [("write", 0, 40000), ("allocate", 1000, 20000)],
    "allocate-past-the-end": [("allocate", 60000, 50000)],
    "truncate-down": [("write", 0, 40000), ("truncate", 1000)],
    "truncate-up": [("write", 60000, 10000), ("truncate", 100000)],
    "truncate-down-up": [("truncate", 1000), ("truncate", 50000)],
    "truncate-down-allocate": [("truncate", 1000), ("allocate", 0, 50000)],
    "truncate-down-write": [("truncate", 1000), ("write", 40000, 100)],
    "truncate-down-direct": [("truncate", 1000), ("direct", 40960, 4096)],
    "truncate-down-copy": [("truncate", 1000), ("copy", 40000, 5000)],
    "truncate-down-clone": [("truncate", 1000), ("clone", 40960, 8192)],
    "copy-unaligned": [("copy", 1000, 20000)],
    "copy-dirty": [("write", 0, 40000), ("copy", 4096, 16384)],
    "copy-asynchronous": [("copy", 1000, 5 * MIB)],
    "clone": [("clone", 4096, 16384)],
    "clone-dirty": [("write", 0, 40000), ("clone", 4096, 16384)],
    "write": [("write", 1000, 3 * MIB), ("direct", 8192, 4096), ("store", 20000, 100)],
}

libc = ctypes.CDLL(None, use_errno=True)
libc.fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long]


def runs(content: bytes) -> str:
    """For example `a*1000 0*20000 a*44536`."""
    found = re.finditer(rb"a+|b+|c+|d+|e+|\0+|[^a-e\0]+", content)
    return " ".join(f"{chr(run[0][0] or ord('0'))}*{len(run[0])}" for run in found)


class File:
    """A file, and a model of its content."""

    def __init__(self, path: str) -> None:
        self.path, self.model = path, bytearray(b"a" * START_BYTES)
        self.fds = [os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)]
        self.fd = self.fds[0]
        os.write(self.fd, self.model)
        os.fsync(self.fd)

    def close(self) -> None:
        for fd in self.fds:
            os.close(fd)

    def _expect(self, offset: int, data: bytes) -> None:
        self.model += bytes(max(0, offset - len(self.model)))
        self.model[offset : offset + len(data)] = data

    def _fallocate(self, mode: int, offset: int, length: int) -> None:
        if libc.fallocate(self.fd, mode, offset, length):
            raise OSError(ctypes.get_errno(), "fallocate")

    def _source(self, length: int) -> int:
        """Another file, whose data are not synced."""
        self.fds.append(os.open(f"{self.path}.source", os.O_RDWR | os.O_CREAT))
        os.write(self.fds[-1], b"c" * length)
        return self.fds[-1]

    def write(self, offset: int, length: int) -> None:
        os.pwrite(self.fd, b"b" * length, offset)
        self._expect(offset, b"b" * length)

    def direct(self, offset: int, length: int) -> None:
        self.fds.append(os.open(self.path, os.O_WRONLY | os.O_DIRECT))
        os.pwrite(self.fds[-1], b"d" * length, offset)
        self._expect(offset, b"d" * length)

    def store(self, offset: int, length: int) -> None:
        with mmap.mmap(self.fd, 0) as mapped:
            mapped[offset : offset + length] = b"e" * length
        self._expect(offset, b"e" * length)

    def punch(self, offset: int, length: int) -> None:
        self._fallocate(PUNCH_HOLE, offset, length)
        self._expect(offset, bytes(min(length, len(self.model) - offset)))

    def zero(self, offset: int, length: int) -> None:
        self._fallocate(ZERO_RANGE, offset, length)
        self._expect(offset, bytes(length))

    def allocate(self, offset: int, length: int) -> None:
        self._fallocate(0, offset, length)
        self._expect(offset + length, b"")

    def truncate(self, size: int) -> None:
        os.ftruncate(self.fd, size)
        self._expect(size, b"")
        del self.model[size:]

    def copy(self, offset: int, length: int) -> None:
        source, done = self._source(length), 0
        while done < length:
            done += os.copy_file_range(source, self.fd, length - done, done, offset + done)
        self._expect(offset, b"c" * length)

    def clone(self, offset: int, length: int) -> None:
        fcntl.ioctl(self.fd, FICLONERANGE, struct.pack("qQQQ", self._source(length), 0, length, offset))
        self._expect(offset, b"c" * length)


def main() -> None:
    print(json.dumps(list(CASES)), flush=True)
    file = None
    for line in sys.stdin:
        if file is not None:
            file.close()
        file, refused = File(os.path.join(sys.argv[1], line.strip())), False
        try:
            for step, *numbers in CASES[line.strip()]:
                getattr(file, step)(*numbers)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            refused = True
        os.fsync(file.fd)
        print(json.dumps({"content": runs(bytes(file.model)), "refused": refused}), flush=True)


if __name__ == "__main__":
    main()
