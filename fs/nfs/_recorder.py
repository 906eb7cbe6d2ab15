"""Records for nfsd which clients may reclaim, beside the volume's label: a process of its own for each volume.

It is started long before a takeover, since Python takes its time, and begins when it reads a line. It survives restarts
of hactld. Every node has one for each volume, so it loads little: 6 MB of its own.
"""

from __future__ import annotations

import errno
import fcntl
import os
import select
import signal
import sys
import time
from contextlib import suppress

from fs.mount._record import Record
from fs.mount.record import Room
from fs.nfs import recorded as clients
from fs.nfs.recorded import Recorded

NAME = "hactl-recorder"
"""As the kernel shows it, once it has begun."""
_POLL_S = 0.005
_BUSY_S = 1.0
_DEAF_S = 0.2
"""Without dnotify: how often it looks whether nfsd has stopped. One that starts waits for a second."""
DEFER_S = 0.1


def main() -> None:
    pipefs, offset, size, *partitions = sys.argv[1:]
    record = Record(Room(tuple(partitions), int(offset), int(size)))
    if not sys.stdin.readline():
        return
    with open("/proc/self/comm", "w") as name:
        name.write(NAME)
    _hold(record)
    registry = Registry(record)
    folder = Folder(f"{pipefs}/nfsd")
    while True:
        try:
            pipe = os.open(f"{pipefs}/nfsd/cld", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            folder.wait(_POLL_S)
            continue
        serve(pipe, folder, registry)
        os.close(pipe)


class Folder:
    """Where the kernel makes its pipe. When it removes the pipe it wakes nobody who waits there (`rpc_close_pipes`), so
    the next nfsd is noticed only here."""

    def __init__(self, path: str) -> None:
        self._changed, signalled = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.signal(signal.SIGIO, lambda number, frame: None)
        signal.set_wakeup_fd(signalled)
        self._idle_s: float | None = _DEAF_S
        descriptor = os.open(path, os.O_RDONLY)
        with suppress(OSError):  # a kernel without dnotify
            fcntl.fcntl(descriptor, fcntl.F_NOTIFY, fcntl.DN_CREATE | fcntl.DN_MULTISHOT)
            self._idle_s = None

    def wait(self, within_s: float | None, *pipes: int) -> None:
        """Until there may be a new pipe, or one of these has requests."""
        ready, _, _ = select.select([self._changed, *pipes], [], [], self._idle_s if within_s is None else within_s)
        if self._changed in ready:
            os.read(self._changed, select.PIPE_BUF)


def _hold(record: Record) -> None:
    """Whoever looks whether this node uses the disk has it open for a moment."""
    until = time.monotonic() + _BUSY_S
    while True:
        try:
            return record.hold()
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > until:
                raise
        time.sleep(_POLL_S)


def serve(pipe: int, folder: Folder, registry: Registry) -> None:
    """Until nfsd stops. SIGTERM waits for what is not written or not answered: without its reply a thread of nfsd
    would wait for ever."""
    while True:
        wait_s = registry.wait_s(time.monotonic())
        if wait_s is None:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        folder.wait(wait_s, pipe)
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        try:
            requests = list(iter(lambda: os.read(pipe, clients.BYTES_MAX), b""))
        except OSError:  # EPIPE: the pipe is no more
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
            return
        for reply in registry.answer(requests, time.monotonic()):
            with suppress(OSError):  # nfsd stopped meanwhile
                os.write(pipe, reply)


class Registry:
    """The record as nfsd knows it. The disk may be behind by `DEFER_S`, in what `recorded.can_wait` allows."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._recorded = clients.decode(record.read())
        self._due_s: float | None = None
        self._unsure = False
        """A write failed, and may have reached the disk all the same."""

    def wait_s(self, now_s: float) -> float | None:
        """After that time `answer` is to be called, even without requests."""
        return None if self._due_s is None else max(0.0, self._due_s - now_s)

    def answer(self, requests: list[bytes], now_s: float) -> list[bytes]:
        """At most one write for all that nfsd's threads ask at the same time."""
        after, replies = self._recorded, []
        for request in requests:
            after, more = clients.answer(after, request)
            replies += more
        if after != self._recorded:
            if self._unsure or not clients.can_wait(self._recorded, after):
                self._due_s = now_s
            elif self._due_s is None:
                self._due_s = now_s + DEFER_S
        if self.wait_s(now_s) == 0 and not self._write(after):
            return [clients.reply(request, -errno.EREMOTEIO) for request in requests]
        self._recorded = after
        return replies

    def _write(self, recorded: Recorded) -> bool:
        self._due_s, self._unsure = None, False
        try:
            self._record.write(clients.encode(recorded))
        except OSError as error:
            print(f"cannot record clients, so they will lose their locks in a failover: {error}", file=sys.stderr)
            self._unsure = True
        return not self._unsure


if __name__ == "__main__":
    main()
