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
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from fs.mount._record import Record
from fs.mount.record import Room
from fs.nfs import recorded as clients
from fs.nfs.recorded import Recorded

NAME = "hactl-recorder"
"""As the kernel shows it, once it has begun."""
_POLL_S = 0.005
_BUSY_S = 1.0


def main() -> None:
    pipefs, offset, size, *partitions = sys.argv[1:]
    record = Record(Room(tuple(partitions), int(offset), int(size)))
    if not sys.stdin.readline():
        return
    with open("/proc/self/comm", "w") as name:
        name.write(NAME)
    _hold(record)
    recorded = clients.decode(record.read())
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGIO})
    folder = os.open(f"{pipefs}/nfsd", os.O_RDONLY)
    with suppress(OSError):  # a kernel without dnotify
        fcntl.fcntl(folder, fcntl.F_NOTIFY, fcntl.DN_CREATE | fcntl.DN_MULTISHOT)
    while True:
        try:
            pipe = os.open(f"{pipefs}/nfsd/cld", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            signal.sigtimedwait({signal.SIGIO}, _POLL_S)
            continue
        recorded = serve(pipe, record, recorded)
        os.close(pipe)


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


def serve(pipe: int, record: Record, recorded: Recorded) -> Recorded:
    """Until nfsd stops."""
    asked = select.poll()
    asked.register(pipe, select.POLLIN)
    while True:
        asked.poll()
        with _uninterrupted():
            try:
                requests = list(iter(lambda: os.read(pipe, clients.BYTES_MAX), b""))
            except OSError:  # EPIPE: the pipe is no more
                return recorded
            recorded, replies = answer_all(record, recorded, requests)
            for reply in replies:
                with suppress(OSError):  # nfsd stopped meanwhile
                    os.write(pipe, reply)


def answer_all(record: Record, recorded: Recorded, requests: list[bytes]) -> tuple[Recorded, list[bytes]]:
    """One write for all that nfsd's threads ask at the same time."""
    after, replies = recorded, []
    for request in requests:
        after, more = clients.answer(after, request)
        replies += more
    if after != recorded:
        try:
            record.write(clients.encode(after))
        except OSError as error:
            print(f"clients cannot be recorded, and will lose their locks at a takeover: {error}", file=sys.stderr)
            return recorded, [clients.reply(request, -errno.EREMOTEIO) for request in requests]
    return after, replies


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """A thread of nfsd that gets no reply waits for ever."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


if __name__ == "__main__":
    main()
