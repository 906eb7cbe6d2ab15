"""The recorder's access to nfsd's list of clients and to the cache `nfsd.fh`. It implements `keeper.RecorderPort`."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Collection
from contextlib import suppress

from fs.nfs.tracking.entries import ClientInfo, Holding, parse_holding, parse_info

ALLOWED, IDLE_CLIENTS = "dormancy-allowed", "idle-clients"
"""Files in the volume's run directory. hactld creates the first, and the recorder writes the second."""
_CACHE = "/proc/thread-self/net/rpc/nfsd.fh"
_ROOT = [b"1", b"\\x00000000"]
"""The export has fsid=0."""
_NEVER, _EXPIRED = b"2147483647", b"1"
"""Expiry times, in seconds since 1970."""
_LINE_BYTES = 8192
_LEFT = (errno.ENOENT, errno.ENXIO)


class KernelNfsd:
    def __init__(self, run: str, export: str) -> None:
        """`export` is the exported path, quoted for the kernel. It is empty if the hactld of an older release started
        this process during an upgrade. That hactld answers `nfsd.fh` itself, so there are no barriers."""
        self._run = run
        self._export = export.encode()
        self._known: dict[str, ClientInfo] = {}
        self.channels = [os.open(f"{_CACHE}/channel", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)] if export else []

    def now_s(self) -> float:
        return time.monotonic()

    def dormancy_allowed(self) -> bool:
        return bool(self.channels) and os.access(f"{self._run}/{ALLOWED}", os.F_OK)

    def clients(self) -> Collection[ClientInfo]:
        found = (self._known.get(entry) or self.info(entry) for entry in os.listdir(f"{self._run}/nfsd/clients"))
        self._known = {client.entry: client for client in found if client is not None}
        return self._known.values()

    def lease_s(self) -> int:
        with open(f"{self._run}/nfsd/nfsv4leasetime", "rb", buffering=0) as file:
            return int(file.read())

    def forget_clients(self) -> None:
        self._known = {}

    def info(self, entry: str) -> ClientInfo | None:
        try:
            return parse_info(entry, self._read(entry, "info"))
        except (OSError, ValueError):
            return None

    def holding(self, entry: str) -> Holding:
        try:
            return parse_holding(self._read(entry, "states"))
        except OSError as error:
            return Holding.NOTHING if error.errno in _LEFT else Holding.LOCKS

    def _read(self, entry: str, name: str) -> str:
        with open(f"{self._run}/nfsd/clients/{entry}/{name}", "rb", buffering=0) as file:
            return file.read().decode("latin-1")

    def requests(self) -> list[bytes]:
        """Returns the requests for the export. Those for other file systems or for Kerberos domains are refused."""
        found = []
        while self.channels and (request := os.read(self.channels[0], _LINE_BYTES)):
            domain, *key = request.split()
            if key == _ROOT and not domain.startswith(b"gss/"):
                found.append(request)
            else:
                self._write(domain, *key, _NEVER)
        return found

    def open_barrier(self, request: bytes) -> None:
        self._write(*request.split(), _NEVER, self._export)

    def close_barrier(self, domain: bytes) -> bool:
        """The entry names the path, because a request that races with this write gets its content."""
        return self._write(domain, *_ROOT, _EXPIRED, self._export)

    def close_all_barriers(self) -> None:
        if self.channels:
            with open(f"{_CACHE}/flush", "wb", buffering=0) as file:
                file.write(_NEVER + b"\n")

    def _write(self, *words: bytes) -> bool:
        try:
            os.write(self.channels[0], b" ".join(words) + b"\n")
        except OSError as error:
            if error.errno != errno.ENOENT:  # The domain or the path is gone.
                raise
            return False
        return True

    def publish(self, content: bytes) -> None:
        """The file only informs hactld, so a full /run must not stop the recorder."""
        path = f"{self._run}/{IDLE_CLIENTS}"
        with suppress(OSError):
            with open(f"{path}.new", "wb", buffering=0) as file:
                file.write(content)
            os.replace(f"{path}.new", path)
