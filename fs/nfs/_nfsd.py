"""The kernel's NFS server of one volume, controlled by the files of the `nfsd` file system instead of rpc.nfsd.

`nfsd` and `rpc_pipefs` show the network namespace of the thread that mounted them, so each volume has its own below
/run/hactl/nfs/VOLUME, where every process on the node can read them.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fs.kernel import mountinfo
from fs.kernel._device import mounts
from fs.kernel._host_settings import HOST
from fs.kernel._tools import load_modules
from fs.kernel.host_settings import LEASES
from fs.model import NFS_VERSIONS, VolumeSpec
from fs.nfs import clients, grace
from fs.nfs.clients import Client
from fs.peers import NFS_PORT
from fs.shared import _libc

RUN = Path("/run/hactl/nfs")
CONNECTIONS_MAX = 8192
"""Of clients. The kernel's own limit is 20 for each thread and 60 more, or 64 that sent nothing yet: one more closes
another. After a takeover all of them come at once."""
_LEASE = "nfsv4leasetime"
_ORPHAN_RETRIES = Path("/proc/sys/net/ipv4/tcp_orphan_retries")
"""This setting belongs to the namespace, and also applies to IPv6."""
_TIMESTAMPS, _WITHOUT_OFFSET = Path("/proc/sys/net/ipv4/tcp_timestamps"), "2\n"
"""The same holds for this one."""
_CLOCK_READINGS = 3
_DISCARD_AT_CLOSE = struct.pack("ii", 1, 0)
"""Connections inherit this. While the floating IP is blocked, they collect replies with I/O errors, which TCP would
otherwise deliver even after a restart of nfsd."""


class Nfsd:
    """The NFS server in the volume's namespace. Only the worker thread may change it."""

    def __init__(self, spec: VolumeSpec) -> None:
        self.spec = spec
        self.run = RUN / spec.name
        self.control = self.run / "nfsd"
        self.pipefs = self.run / "pipefs"
        self.family = socket.AF_INET if spec.interface.version == 4 else socket.AF_INET6
        self._listener: socket.socket | None = None
        self._orphans_limited = False

    def prepare(self) -> None:
        """Loads modules and mounts the control file systems."""
        present = mounts()
        wanted = (("sunrpc", self.pipefs, "rpc_pipefs"), ("nfsd", self.control, "nfsd"))
        missing = [each for each in wanted if not mountinfo.at(present, str(each[1]))]
        if missing:
            load_modules(self.spec.name, ("nfsd", self.spec.fstype))
        for source, path, fstype in missing:
            path.mkdir(parents=True, exist_ok=True)
            _libc.mount(source, str(path), fstype, _libc.MS_NOSUID | _libc.MS_NODEV | _libc.MS_NOEXEC)
        if not self._orphans_limited:
            self._limit_orphans()

    def _limit_orphans(self) -> None:
        """Makes the kernel give up a closed connection after 1.4 s without an answer, instead of 100 s.

        A connection that nfsd closes after the floating IP is gone cannot finish. A Linux client reconnects to the next
        primary from the same port. If the volume then returned, the old socket would ignore the client's segments
        instead of resetting the connection, and the client would hang until that socket had expired."""
        _ORPHAN_RETRIES.write_text("2\n")
        self._orphans_limited = True

    def threads(self) -> int:
        return int(self._read("threads") or 0)

    def block_bytes(self) -> int:
        """The size of the largest READ or WRITE."""
        return int(self._read("max_block_size") or 0)

    def listening(self) -> bool:
        return "tcp" in self._read("portlist")

    def serving(self) -> bool:
        return bool(self.threads()) and self.listening()

    def in_grace(self) -> bool | None:
        """None: nfsd is down."""
        return self._read("v4_end_grace") == "N" if self.threads() else None

    def lease_s(self) -> int:
        """Returns the NFS lease of the present clients, or 0 if nfsd is down. The label may have another one."""
        return int(self._read(_LEASE)) if self.threads() else 0

    def clients(self) -> tuple[Client, ...]:
        found = []
        try:
            entries = sorted((self.control / "clients").iterdir())
        except OSError:
            return ()
        for entry in entries:
            with contextlib.suppress(OSError, ValueError):  # it left meanwhile
                info, states = _libc.read_text(entry / "info"), _libc.read_text(entry / "states")
                found.append(clients.parse_client(entry.name, info, states))
        return tuple(found)

    def expire(self, client: Client) -> None:
        """Frees all that it has open and locked, and has it recorded that it may not reclaim."""
        with contextlib.suppress(FileNotFoundError):  # it left meanwhile
            self._write(f"clients/{client.entry}/ctl", "expire")

    def _read(self, name: str) -> str:
        return _libc.try_read_text(self.control / name).strip()

    def configure(self) -> None:
        """Versions, times and limits, before the first thread: afterwards the kernel rejects changes."""
        self._write("versions", versions_line(self.spec.versions))
        values = {
            _LEASE: self.spec.lease_s,
            "nfsv4gracetime": grace.longest_s(self.spec.grace_s),
            "max_connections": CONNECTIONS_MAX,
        }
        for name, value in values.items():
            if self._read(name) not in ("", str(value)):  # "": some kernels have no max_connections
                self._write(name, str(value))
        HOST.set(LEASES)
        _TIMESTAMPS.write_text(_WITHOUT_OFFSET)

    def clock_ms(self) -> int | None:
        """See `peers.Seen`. Returns None if the connections may have random offsets, because `configure` never ran."""
        if _libc.try_read_text(_TIMESTAMPS) != _WITHOUT_OFFSET:
            return None
        # An interruption between the two clocks makes a reading too low.
        return max(time.time_ns() - time.monotonic_ns() for _ in range(_CLOCK_READINGS)) // 10**6

    def listen(self) -> None:
        """Gives the kernel a listening socket. The floating IP need not be there yet.

        hactld keeps the socket open too, so clients that reconnect while nfsd is stopped wait in its queue. A Linux
        client whose connection is refused waits 3 s before it tries again (`call_connect_status` in
        net/sunrpc/clnt.c). A restarted hactld adds a socket of its own beside the one that nfsd has."""
        if self.listening() and self._listener is not None:
            return
        self._listener = self._listener or self._new_listener()
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self._add_confined, self._listener).result()

    def _add_confined(self, listener: socket.socket) -> None:
        """Needs a thread that ends afterwards, because it changes the thread's root directory.

        With its first socket, nfsd chooses the port mapper for itself and for lockd. It looks for /var/run/rpcbind.sock
        under the caller's root, which would be the host's rpcbind. Without that file it uses the loopback interface of
        its own namespace (`rpcb_create_local` in net/sunrpc/rpcb_clnt.c). Without NFSv3, nothing listens there, and
        NFSv4 starts although its registration is refused."""
        with open(self.control / "portlist", "wb", buffering=0) as file:
            _libc.unshare(_libc.CLONE_FS)
            os.chroot(self.run)
            file.write(f"{listener.fileno()}\n".encode())

    def _new_listener(self) -> socket.socket:
        with socket.socket(self.family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _DISCARD_AT_CLOSE)
            sock.bind(("", NFS_PORT))
            sock.listen(CONNECTIONS_MAX)  # at most net.core.somaxconn
            return sock.dup()

    def close_listener(self) -> None:
        """A running nfsd keeps its own reference. May be called by any thread."""
        listener, self._listener = self._listener, None
        if listener is not None:
            listener.close()

    def set_threads(self, count: int) -> None:
        """The first threads start the server and its grace period; 0 stops it and frees all NFSv4 state."""
        self._write("threads", str(count))

    def release_nlm_locks(self, address: str) -> None:
        """Frees the NFSv3 locks that were taken through this floating IP. The kernel refuses an IPv6 address here."""
        if ":" in address:
            return
        with contextlib.suppress(FileNotFoundError):  # The volume was never prepared.
            self._write("unlock_ip", address)

    def end_grace(self) -> None:
        """Newer kernels answer EBUSY if the grace period has already ended, which can happen at any moment."""
        try:
            self._write("v4_end_grace", "Y")
        except OSError as error:
            if error.errno != errno.EBUSY or self.in_grace() is not False:
                raise

    def _write(self, name: str, text: str) -> None:
        """In one write(2), since these files accept one per open: a buffered file would try again on close and hide the
        first error behind EBUSY. `versions` needs the newline."""
        path = self.control / name
        with open(path, "wb", buffering=0) as file:
            try:
                file.write(f"{text}\n".encode())
            except OSError as error:
                error.filename = str(path)
                raise


def versions_line(wanted: tuple[str, ...]) -> str:
    """The kernel reads from left to right, and `+4` enables every minor version if none is enabled.

    A kernel that has NFSv2 enables it by default, which would start lockd. Other kernels ignore `-2`."""
    three, *minors = (f"{'+' if version in wanted else '-'}{version}" for version in NFS_VERSIONS)
    return " ".join(("-2", three, "+4", *minors))
