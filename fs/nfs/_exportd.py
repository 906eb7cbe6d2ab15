"""Replies to the kernel's requests about the export of one volume, in place of rpc.mountd.

The worker thread opens the channels in the volume's namespace (a descriptor stays in the namespace where it was
opened), and the background thread serves them. Entries never expire, so a restart of hactld only delays clients that
are new at that moment: the kernel repeats their requests when a channel is opened again.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
from collections.abc import Iterable
from io import FileIO

from fs._background import BackgroundThread
from fs.nfs import export
from fs.nfs.export import Export

_log = logging.getLogger(__name__)

# Not /proc/net: that is the namespace of the process's *main* thread.
_RPC = "/proc/thread-self/net/rpc"
_LINE_BYTES = 8192


class ExportResponder:
    def __init__(self, volume: str, background: BackgroundThread) -> None:
        self._volume = volume
        self._background = background
        self._channels: dict[str, int] = {}

    def start(self, exported: Export, peers: Iterable[str]) -> None:
        """Opens the channels, and writes the entries that clients will need."""
        if self._channels:
            return
        for cache in export.CACHES:
            self._channels[cache] = os.open(f"{_RPC}/{cache}/channel", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        for cache, line in export.opening_lines(exported, peers):
            os.write(self._channels[cache], line)
        for cache, fd in self._channels.items():
            self._background.watch(fd, lambda cache=cache, fd=fd: self._serve(cache, fd, exported))  # type: ignore[misc]

    def _serve(self, cache: str, fd: int, exported: Export) -> None:
        try:
            request = os.read(fd, _LINE_BYTES)
        except OSError:
            return
        if not request:
            return
        reply = export.answer(cache, request, exported)
        _log.info("volume=%s export request %s %r -> %r", self._volume, cache, request, reply)
        try:
            os.write(fd, reply)
        except OSError as error:
            # ENOENT: the kernel has dropped the request, and nobody waits for the reply.
            if error.errno != errno.ENOENT:
                raise

    def close(self) -> None:
        """Entries stay in force."""
        channels, self._channels = self._channels, {}
        if channels:
            self._background.unwatch(*channels.values())
        for fd in channels.values():
            os.close(fd)


def flush() -> None:
    """Drops all entries. Each one keeps the file system busy, so this comes before umount."""
    for cache in ("auth.unix.gid", "nfsd.fh", *reversed(export.CACHES)):
        with contextlib.suppress(FileNotFoundError), FileIO(f"{_RPC}/{cache}/flush", "w") as file:  # nfsd is not loaded
            # Drops what was written before this time: far in the future, or entries of this second would stay.
            file.write(f"{export.NEVER}\n".encode())
