"""Reads disks for `disks.py`, in a child process that ends with node watch.

A read from a lost disk cannot be interrupted. In a thread of node watch, it would keep that process from ending, and
so the next one from starting. The child starts with node watch, because a later start could wait for the system disk.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import socket
import subprocess
import sys
import threading

from fs.shared._libc import Descriptor
from nodewatch._host import enable_realtime

_BLOCK_BYTES = 4096
_DIRECT = os.O_RDONLY | os.O_DIRECT
_PACKET_BYTES = 4096
_GOOD, _FAILED = b"+", b"-"
_STACK_BYTES = 256 << 10


class DiskReader:
    """Node watch's end. After the start, no call waits."""

    def __init__(self, *, realtime: bool) -> None:
        """Raises OSError if the process cannot be started."""
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            argv = [sys.executable, "-m", "nodewatch.liveness._reader", *(["--realtime"] if realtime else [])]
            self._process = subprocess.Popen(argv, stdin=theirs.fileno())
        self._socket.setblocking(False)

    def fileno(self) -> int:
        return self._socket.fileno()

    def read(self, devices: tuple[str, ...]) -> None:
        """A request that cannot be sent gets no result, as if the disks were silent."""
        with contextlib.suppress(OSError):
            self._socket.send(b"\0".join(map(os.fsencode, devices)))

    def take(self) -> tuple[str, bool] | None:
        """Returns a device and whether it was read, or None if the process has ended. `fileno` must be readable."""
        with contextlib.suppress(OSError):
            if result := self._socket.recv(_PACKET_BYTES):
                return os.fsdecode(result[1:]), result[:1] == _GOOD
        return None

    def close(self) -> None:
        self._socket.close()
        self._process.poll()


def _read(link: socket.socket, device: bytes) -> None:
    result = _FAILED
    with contextlib.suppress(OSError), mmap.mmap(-1, _BLOCK_BYTES) as block, Descriptor(os.open(device, _DIRECT)) as fd:
        result = _GOOD if os.preadv(fd, [block], 0) == _BLOCK_BYTES else _FAILED
    with contextlib.suppress(OSError):  # Node watch has ended.
        link.send(result + device)


def main() -> None:
    if "--realtime" in sys.argv:
        enable_realtime()
    threading.stack_size(_STACK_BYTES)
    link = socket.socket(fileno=0)
    with contextlib.suppress(ConnectionError):
        while request := link.recv(1 << 18):
            for device in request.split(b"\0"):
                threading.Thread(target=_read, args=(link, device), daemon=True).start()


if __name__ == "__main__":
    main()
