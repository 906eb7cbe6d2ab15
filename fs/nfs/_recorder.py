"""Records for nfsd which clients may reclaim, beside the volume's label: a process of its own for each volume.

It also answers the cache `nfsd.fh`, so that one process decides what is on the record and who may take a lock
(`tracking/dormancy.py`). Its other threads are the relay (`relay/`). It is started long before a takeover, since
Python takes its time, and begins when it reads a line. It survives restarts of hactld. Every node has one for each
volume, so it imports little.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import sys
from contextlib import suppress

from fs.kernel._device import retry_busy
from fs.kernel._record import Record
from fs.kernel.record import Room
from fs.nfs.relay._relay import RelayedVolume
from fs.nfs.tracking import recorded
from fs.nfs.tracking._kernel import KernelNfsd
from fs.nfs.tracking._md import keep_writable
from fs.nfs.tracking.keeper import Keeper, RecordUnwritable
from fs.nfs.tracking.registry import Registry

NAME = "hactl-recorder"
"""As the kernel shows it, once it has begun."""
_POLL_S = 0.005
_BUSY_S = 1.0
_DEAF_S = 0.2
"""Without dnotify: how often it looks whether nfsd has stopped. One that starts waits for a second."""
EXPORT_OPTION = "--export="
VIEWS_OPTION = "--export-with-views="
"""It replaces the other option, so that a release that shows snapshots in another way starts its own recorder."""
MOUNT_OPTION = "--mount="
"""It is followed by TYPE:PATH of the file system, and precedes the other option. The hactld of 0.5.0 omits it."""
ROOT_OPTION = "--root="
"""It is followed by the number of the NFSv4 root, unless that is 0, and precedes the other options."""


def main() -> None:
    arguments = sys.argv[1:]
    option = arguments.pop()
    mounted = arguments.pop().removeprefix(MOUNT_OPTION) if arguments[-1].startswith(MOUNT_OPTION) else ""
    root = int(arguments.pop().removeprefix(ROOT_OPTION)) if arguments[-1].startswith(ROOT_OPTION) else 0
    fstype, _, mount = mounted.partition(":")
    pipefs, offset, size, *partitions = arguments
    record, run = Record(Room(tuple(partitions), int(offset), int(size))), os.path.dirname(pipefs)
    relays = RelayedVolume(run, mount, lambda key: nfsd.export_path(key), _warn)
    if not sys.stdin.readline():
        return
    with open("/proc/self/comm", "w") as name:
        name.write(NAME)
    retry_busy(record.hold, _BUSY_S, _POLL_S)  # Whoever looks whether this node uses the disk has it open for a moment.
    for partition in partitions:
        keep_writable(partition, _warn)
    relays.take_back_loan()
    export, has_views = option.partition("=")[2], option.startswith(VIEWS_OPTION)
    nfsd = KernelNfsd(run, export, _warn, has_views=has_views, fstype=fstype, root=root)
    keeper = Keeper(Registry(record, _warn), nfsd, _warn, nfsd.reachable)
    folder = Folder(run, f"{pipefs}/nfsd")
    while True:
        try:
            pipe = os.open(f"{pipefs}/nfsd/cld", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            folder.wait(_POLL_S)
            continue
        try:
            serve(pipe, folder, keeper, nfsd, relays)
        except RecordUnwritable:
            sys.exit("dormant clients cannot be served, because their record cannot be written")
        relays.stop()
        os.close(pipe)


def _warn(text: str) -> None:
    print(text, file=sys.stderr)


class Folder:
    """Watches where the kernel makes its pipe, and where hactld leaves its files. When the kernel removes the pipe it
    wakes nobody who waits there (`rpc_close_pipes`), so the next nfsd is noticed only here."""

    def __init__(self, *paths: str) -> None:
        self._changed, signalled = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.signal(signal.SIGIO, lambda number, frame: None)
        signal.set_wakeup_fd(signalled)
        self._longest_s = _DEAF_S
        self._unseen = True
        descriptors = [os.open(path, os.O_RDONLY) for path in paths]
        with suppress(OSError):  # a kernel without dnotify
            for descriptor in descriptors:
                fcntl.fcntl(descriptor, fcntl.F_NOTIFY, fcntl.DN_CREATE | fcntl.DN_DELETE | fcntl.DN_MULTISHOT)
            self._longest_s = float("inf")

    def wait(self, within_s: float, *pipes: int) -> None:
        """Until a directory may have changed, or one of these has requests."""
        ready, _, _ = select.select([self._changed, *pipes], [], [], min(within_s, self._longest_s))
        if self._changed in ready:
            os.read(self._changed, select.PIPE_BUF)
            self._unseen = True

    def changed(self) -> bool:
        """Whether a directory may have changed since the last call."""
        unseen, self._unseen = self._unseen, self._longest_s == _DEAF_S
        return unseen


def serve(pipe: int, folder: Folder, keeper: Keeper, nfsd: KernelNfsd, relays: RelayedVolume) -> None:
    """Until nfsd stops. SIGTERM waits for what is not written or not answered: without its reply a thread of nfsd
    would wait for ever."""
    published = None
    while True:
        if not keeper.unwritten:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        folder.wait(min(keeper.wait_s(), nfsd.wait_s()), pipe, nfsd.channel)
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        try:
            questions = list(iter(lambda: os.read(pipe, recorded.BYTES_MAX), b""))
        except OSError:  # EPIPE: the pipe is no more
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
            return
        if any(map(recorded.begins_grace, questions)):
            relays.start(keeper.awake)
        elif any(map(recorded.ends_grace, questions)):
            relays.end_grace()
        for reply in keeper.answer(questions):
            with suppress(OSError):  # nfsd stopped meanwhile
                os.write(pipe, reply)
        if folder.changed():
            nfsd.take_paths()
        keeper.tend(nfsd.requests())
        if (idle := keeper.idle_clients) != published:
            nfsd.publish(idle.encode())
            published = idle


if __name__ == "__main__":
    main()
