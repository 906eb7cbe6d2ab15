"""The recorder's access to nfsd's list of clients and to the cache `nfsd.fh`. It implements `keeper.RecorderPort`."""

from __future__ import annotations

import errno
import math
import os
import socket
import stat
import sys
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from fs.errors import Tolerated
from fs.kernel.words import quote, unquote
from fs.nfs._inodes import open_inode
from fs.nfs.load import _connections
from fs.nfs.load.requests import connection
from fs.nfs.tracking._renewals import Renewals
from fs.nfs.tracking._view_paths import ONCE, REFUSED, ViewPaths, identity_in
from fs.nfs.tracking.dormancy import address_of
from fs.nfs.tracking.entries import ClientInfo, Holding, parse_holding, parse_info, written_inodes
from fs.shared._atomic_file import write_atomic
from fs.shared._libc import Descriptor

ALLOWED, IDLE_CLIENTS = "dormancy-allowed", "idle-clients"
"""Files in the volume's run directory. hactld creates the first, and the recorder writes the second."""
ADMITTING = "admitting"
"""The modification time of this file is when hactld last saw the floating IP open, on CLOCK_BOOTTIME."""
_ADMITTING_S = 1.0
PATHS, NEXT_PATHS = "export-paths", "export-paths.next"
"""Lines of `TYPE FSID PATH` for the cache `nfsd.fh`. hactld writes the second file, and the recorder renames it to the
first. Without any line, there is one export, which is the NFSv4 root."""
ENTRANCE = "entrance"
"""A directory in the run directory; see `exports/handles.py`."""
_CACHE = "/proc/thread-self/net/rpc/nfsd.fh"
_ROOT = b"1 \\x00000000"
_NEVER, _EXPIRED = b"2147483647", b"1"
"""Expiry times, in seconds since 1970."""
_RETRY_S = 3
_VIEW_POLL_S, _ASK_AGAIN_S = 0.01, 0.25
_VIEW_WITHIN_S = 60.0
"""A request that waits for a view occupies an nfsd thread, so it is refused if hactld does not answer for this long."""
_LINE_BYTES = 8192
_GONE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_LEFT = (errno.ENOENT, errno.ENXIO)


class KernelNfsd:
    def __init__(
        self,
        run: str,
        export: str,
        warn: Callable[[str], None],
        *,
        has_views: bool = False,
        fstype: str = "",
        root: int = 0,
    ) -> None:
        """`export` is the path of a single export, quoted for the kernel. `root` is the number by which file handles
        name the NFSv4 root."""
        self._run, self._fstype, self._warn = run, fstype, warn
        self._dump_failure: str | None = None
        """Only a change of it is logged."""
        self._root = b"1 \\x" + root.to_bytes(4, sys.byteorder).hex().encode()
        self._entrance = quote(f"{run}/{ENTRANCE}").encode()
        self._not_linux: set[str] | None = None
        """The addresses that have another NFSv4 client than Linux. They are found at most once in a round."""
        self._lease_s = 0
        self._renewals = Renewals()
        self._export = export.encode()
        self._known: dict[str, ClientInfo] = {}
        self.channel = os.open(f"{_CACHE}/channel", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        self._opened: dict[bytes, dict[bytes, bytes]] = {}
        """The file system ids, with their paths, for which each domain may have a valid entry. They are its barrier."""
        self._views = ViewPaths(run) if has_views else None
        self._waiting: dict[bytes, float] = {}
        """The requests for views that hactld has yet to mount, and when each is given up."""
        self._ask_again_s = 0.0
        self._listener: int | None = None
        """Keeps hactld's channel open if there is a tree. 30 s after that was closed, nfsd would stop waiting for
        replies, and let clients into a nested export with the rule of the enclosing one."""
        self._paths = self._read_paths()

    def take_paths(self) -> None:
        """Follows a change of the exports. hactld flushes the old entries, because a flush needs the mutex that a
        starting nfsd holds while it waits for this process."""
        with suppress(FileNotFoundError):
            os.rename(f"{self._run}/{NEXT_PATHS}", f"{self._run}/{PATHS}")
            self._paths = self._read_paths()

    def _read_paths(self) -> dict[bytes, bytes]:
        rows = []
        with suppress(FileNotFoundError), open(f"{self._run}/{PATHS}", "rb") as file:
            rows = [line.rpartition(b" ") for line in file.read().splitlines()]
            if rows and self._listener is None:
                self._listener = os.open(f"{os.path.dirname(_CACHE)}/nfsd.export/channel", os.O_WRONLY | os.O_CLOEXEC)
        return {key: path for key, _, path in rows} or {_ROOT: self._export, self._root: self._export}

    def export_path(self, key: bytes) -> str | None:
        """May be called by any thread."""
        path = None if self._is_former_root(key) else self._paths.get(key)
        return unquote(path) if path else None

    def _is_former_root(self, key: bytes) -> bool:
        return key == _ROOT != self._root

    def _needs_real_root(self, domain: bytes) -> bool:
        if self._not_linux is None:
            self._not_linux = {client.address for client in self.clients() if not client.linux}
        return address_of(domain) in self._not_linux

    def _path(self, key: bytes) -> bytes | None:
        """Returns None if the key may be that of a view, and hactld has not decided yet."""
        if key in self._paths or self._views is None or (identity := identity_in(key)) is None:
            return self._paths.get(key, REFUSED)
        return self._views.read(identity)

    def wait_s(self) -> float:
        """After that time, `requests` is to be called even if the channel is silent."""
        return _VIEW_POLL_S if self._waiting else math.inf

    def now_s(self) -> float:
        return time.monotonic()

    def dormancy_allowed(self) -> bool:
        return os.access(f"{self._run}/{ALLOWED}", os.F_OK)

    def reachable(self) -> bool:
        with suppress(OSError):
            noted_s = os.stat(f"{self._run}/{ADMITTING}").st_mtime
            return 0 <= time.clock_gettime(time.CLOCK_BOOTTIME) - noted_s < _ADMITTING_S
        return False

    def clients(self) -> Collection[ClientInfo]:
        found = (self._known.get(entry) or self.info(entry) for entry in os.listdir(f"{self._run}/nfsd/clients"))
        self._known = {client.entry: client for client in found if client is not None}
        return self._known.values()

    def lease_s(self) -> int:
        """It is read once, because that needs a mutex which nfsd may hold while it waits for this process."""
        if not self._lease_s:
            with open(f"{self._run}/nfsd/nfsv4leasetime", "rb", buffering=0) as file:
                self._lease_s = int(file.read())
        return self._lease_s

    def renew(self, clients: Collection[ClientInfo]) -> None:
        self._renewals.send(clients)

    def received_s(self) -> dict[str, float]:
        family = socket.AF_INET6 if any(":" in client.address for client in self._known.values()) else socket.AF_INET
        found = []
        try:
            found = sorted(map(connection, _connections.dump(family)), key=lambda each: -each.silent_s)
            self._dump_failure = None
        except OSError as error:
            if str(error) != self._dump_failure:
                self._warn(f"cannot see when clients last sent data, which needs the module tcp_diag: {error}")
            self._dump_failure = str(error)
        now_s = self.now_s()
        return {each.host: now_s - each.silent_s for each in found}

    def forget_clients(self) -> None:
        self._known, self._lease_s = {}, 0

    def info(self, entry: str) -> ClientInfo | None:
        try:
            return parse_info(entry, self._read(entry, "info"))
        except (OSError, ValueError):
            return None

    def holding(self, entry: str) -> Holding:
        try:
            holding = parse_holding(states := self._read(entry, "states"))
        except OSError as error:
            return Holding.NOTHING if error.errno in _LEFT else Holding.LOCKS
        is_unwritable = holding is Holding.OPENS and self._fstype and not self._are_writable(written_inodes(states))
        return Holding.UNWRITABLE_OPENS if is_unwritable else holding

    def _are_writable(self, inodes: Collection[int]) -> bool:
        """Whether their owners may open all these files for reading and writing. The inodes are in memory."""
        if not inodes:
            return True
        with suppress(OSError), Descriptor(os.open(unquote(self._export), os.O_RDONLY | os.O_CLOEXEC)) as top:
            for opened in filter(None, (open_inode(top, self._fstype, inode) for inode in inodes)):
                with Descriptor(opened) as file:
                    if ~os.fstat(file).st_mode & (stat.S_IRUSR | stat.S_IWUSR):
                        return False
            return True
        return False

    def _read(self, entry: str, name: str) -> str:
        with open(f"{self._run}/nfsd/clients/{entry}/{name}", "rb", buffering=0) as file:
            return file.read().decode("latin-1")

    def requests(self) -> list[bytes]:
        """Returns the requests for exports. Those for other file systems or for Kerberos domains are refused."""
        found, self._not_linux = [], None
        while request := os.read(self.channel, _LINE_BYTES):
            domain, _, key = request.strip().partition(b" ")
            if key not in self._paths:
                self._paths = self._read_paths()
            if domain.startswith(b"gss/") or not (key in self._paths or (self._views and identity_in(key))):
                self._write(domain, key, _NEVER)
            else:
                found.append(request)
        return found + self._decided()

    def _decided(self) -> list[bytes]:
        """Returns the waiting requests whose path is known by now, and asks hactld for the other ones."""
        now_s, found, wanted = self.now_s(), [], set()
        for request, until_s in list(self._waiting.items()):
            domain, _, key = request.strip().partition(b" ")
            if self._path(key) is not None:
                del self._waiting[request]
                found.append(request)
            elif now_s > until_s:
                del self._waiting[request]
                self._answer_briefly(domain, key)
            elif identity := identity_in(key):
                wanted.add(identity)
        if self._views and wanted and now_s >= self._ask_again_s:
            self._views.ask(wanted)
            self._ask_again_s = now_s + _ASK_AGAIN_S
        return found

    def open_barrier(self, request: bytes) -> None:
        """The export may have been removed since the request was read, or a client may have renamed its directory."""
        domain, _, key = request.strip().partition(b" ")
        if self._is_former_root(key) and not self._needs_real_root(domain):
            self._opened.get(domain, {}).pop(key, None)
            self._answer_briefly(domain, key, self._entrance)  # Another kind of client may appear at that address.
        elif (path := self._path(key)) is None:
            # The request shows that its entry is not valid. Closing the barrier must not answer it.
            self._opened.get(domain, {}).pop(key, None)
            self._waiting.setdefault(request, self.now_s() + _VIEW_WITHIN_S)
            self._ask_again_s = 0.0
        elif self._views and path.startswith(ONCE):
            self._views.withdraw(filter(None, [identity_in(key)]))
            self._opened.get(domain, {}).pop(key, None)
            if not self._write(domain, key, _EXPIRED, path.removeprefix(ONCE)):
                self._answer_briefly(domain, key)
        elif path != REFUSED and self._write(domain, key, _NEVER, path):
            self._opened.setdefault(domain, {})[key] = path
        else:
            self._answer_briefly(domain, key)

    def _answer_briefly(self, domain: bytes, key: bytes, *path: bytes) -> None:
        """Without a path, the request is refused."""
        self._write(domain, key, b"%d" % (time.time() + _RETRY_S), *path)

    def close_barrier(self, domain: bytes) -> bool:
        """Each entry names the path, because a request that races with this write gets its content."""
        opened = self._opened.pop(domain, {})
        left = {key: path for key, path in opened.items() if not self._expire(domain, key, path)}
        if left:
            self._opened[domain] = left
        return not left

    def _expire(self, domain: bytes, key: bytes, path: bytes) -> bool:
        if key in self._paths:
            return self._write(domain, key, _EXPIRED, self._paths[key])
        paths = (path, b"") if self._views else (b"",)  # A view may have been unmounted since.
        return any(self._write(domain, key, _EXPIRED, each) for each in paths)

    def close_all_barriers(self) -> None:
        self._opened = {}
        with open(f"{_CACHE}/flush", "wb", buffering=0) as file:
            file.write(_NEVER + b"\n")

    def _write(self, *words: bytes) -> bool:
        with Tolerated(*_GONE):  # The domain or the path is gone.
            os.write(self.channel, b" ".join(words) + b"\n")
            return True
        return False

    def publish(self, content: bytes) -> None:
        """The file only informs hactld, so a full /run must not stop the recorder."""
        with suppress(OSError):
            write_atomic(Path(self._run, IDLE_CLIENTS), content, stable=False)
