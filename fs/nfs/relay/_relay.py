"""The relay of one nfsd: its listener, and what its connections share. `_connection.py` relays one of them.

It fails open. When its listener closes, for whatever reason, the kernel gives all new connections to nfsd.
"""

from __future__ import annotations

import errno
import os
import queue
import signal
import socket
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from fs.kernel._mode_loans import take_back
from fs.nfs.relay import repeats
from fs.nfs.relay._connection import RESET_AT_CLOSE, RelayedConnection
from fs.nfs.relay._echoes import OldSegments
from fs.nfs.relay._files import ExportedFiles
from fs.nfs.relay.calls import NameChange, Reclaim, ReclaimComplete, Removal, Request
from fs.nfs.relay.hosts import HOSTS_MAX, RETURNING, RelayedHosts, Returning, key_of
from fs.peers import NFS_PORT
from fs.shared import _libc

_UNPROTECTED = "so read-only files and repeated requests are unprotected"
_CLOCK_REALTIME_COARSE = 5
"""No file gets an earlier time than this clock shows."""
_CONNECTIONS_MAX = 2 * HOSTS_MAX
_CONNECT_S, _READ_SEGMENTS_S = 5.0, 10.0
_PRIVILEGED_PORTS = range(1023, 511, -1)
_TRANSPARENT = {socket.AF_INET: (socket.IPPROTO_IP, 19), socket.AF_INET6: (socket.IPPROTO_IPV6, 75)}
_LOOPBACK = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}


class Relay:
    """Must be created when nfsd has exactly one listener, because the kernel's program chooses them by position."""

    def __init__(self, returning: Returning, hosts: RelayedHosts, volume: RelayedVolume) -> None:
        self.in_grace = True
        self._any_port, self._hosts, self._volume = returning.any_port, hosts, volume
        self._ip_version, clock_ms = returning.ip_version, returning.clock_ms
        self._started_ns = time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)
        self._lock = threading.Lock()
        self._doubtful: list[tuple[object, NameChange]] = []
        self._room = threading.Semaphore(_CONNECTIONS_MAX)
        self._is_open = True
        with socket.socket(socket.AF_INET if returning.ip_version == 4 else socket.AF_INET6) as listener:
            for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
                listener.setsockopt(socket.SOL_SOCKET, option, 1)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            listener.bind(("", NFS_PORT))
            listener.listen(_CONNECTIONS_MAX)
            listener.settimeout(_READ_SEGMENTS_S)
            self._steer(listener)
            self._segments = None if clock_ms is None else OldSegments(self._ip_version, hosts, clock_ms)
            self._listener = listener.dup()

    def _steer(self, listener: socket.socket) -> None:
        _libc.attach_filter(listener, self._hosts.steering(self._ip_version), _libc.SO_ATTACH_REUSEPORT_CBPF)

    def _follow_hosts(self) -> None:
        if self._is_open:
            self._steer(self._listener)
            if not self._hosts:
                self._close()

    def end_grace(self) -> None:
        self.in_grace = False
        if self._hosts.awaits_strangers:
            with self._lock, suppress(OSError):  # A host that is relayed by mistake is reset after its first reply.
                self._hosts.awaits_strangers = False
                self._follow_hosts()

    def close(self) -> None:
        """Releases all hosts. Their connections end when they have no request running."""
        with self._lock:
            self._close()

    def _close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._listener.shutdown(socket.SHUT_RDWR)

    def serve(self) -> None:
        """Returns when the relay is closed."""
        try:
            while True:
                try:
                    self._accept()
                except TimeoutError:
                    if self._segments:
                        self._segments.read()
        except Exception as error:
            self._give_up(error)
            self._listener.close()
            if self._segments:
                self._segments.close()

    def _accept(self) -> None:
        client, (address, port, *_) = self._listener.accept()
        if not self._room.acquire(blocking=False):
            client.close()
            raise OSError(errno.EMFILE, "too many connections")
        with self._lock:
            recorded_ms = self._hosts.heard_ms(key := key_of(address))
            self._hosts.connected(key, self._segments.heard_ms(key, recorded_ms) if self._segments else recorded_ms)
        threading.Thread(target=self._relay, args=(client, address, port), daemon=True).start()

    def _give_up(self, error: Exception) -> None:
        if self._is_open:
            self._volume.warn(f"the relay has ended, {_UNPROTECTED}: {error!r}")
        self.close()

    def _relay(self, client: socket.socket, address: str, port: int) -> None:
        try:
            with client, _connect_as(client, address, port) as nfsd, self._volume.open_root() as root:
                files = ExportedFiles(root, self._volume.path_of)
                # nfsd checks the port only together with a file handle, so it has not vouched for a doubtful request.
                inspects = self._any_port or port <= _PRIVILEGED_PORTS[0]
                connection = RelayedConnection(self, key_of(address), client, nfsd, root, files, inspects=inspects)
                with suppress(ConnectionError, TimeoutError):
                    connection.run()
        except Exception as error:
            self._give_up(error)
        finally:
            self._room.release()

    # -- `_connection.Shared` ------------------------------------------------------------------------------------------

    def relays(self, key: int) -> bool:
        return self._is_open and key in self._hosts

    def note_request(self, key: int, request: Request | None) -> None:
        reclaims, completes = isinstance(request, Reclaim), isinstance(request, ReclaimComplete)
        with self._lock:
            if self._hosts.request(key, time.monotonic(), reclaims=reclaims, completes=completes):
                self._follow_hosts()

    def note_doubtful(self, sender: object, request: NameChange) -> None:
        with self._lock:
            self._doubtful.append((sender, request))

    def note_answered(self, key: int) -> bool:
        with self._lock:
            self._hosts.show(key)
            return self._hosts.all_shown

    def may_repeat(self, sender: object, key: int, removal: Removal, files: ExportedFiles) -> bool:
        with self._lock:
            others = [request for source, request in self._doubtful if source is not sender]
            heard_ms = self._hosts.heard_ms(key)
        doubt = repeats.Doubt(self._started_ns, None if heard_ms is None else heard_ms * 10**6)
        try:
            return repeats.may_repeat(removal, doubt, others, files)
        except OSError:  # nfsd will report that the directory is gone or unreadable.
            return True


def _connect_as(client: socket.socket, address: str, port: int) -> socket.socket:
    """Connects to nfsd from the client's address, and from a privileged port only if the client used one."""
    loopback = _LOOPBACK[client.family]
    if client.getsockname()[0] == loopback:
        raise OSError(errno.ELOOP, "the listeners of nfsd and the relay have changed places")
    with socket.socket(client.family) as nfsd:
        nfsd.setsockopt(*_TRANSPARENT[client.family], 1)
        nfsd.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
        nfsd.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        *ports, last = (port, *_PRIVILEGED_PORTS) if port <= _PRIVILEGED_PORTS[0] else (0,)
        for own in ports:
            with suppress(OSError):  # A service of the volume or an earlier connection has that port.
                nfsd.bind((address, own))
                break
        else:
            nfsd.bind((address, last))
        nfsd.settimeout(_CONNECT_S)
        nfsd.connect((loopback, NFS_PORT))
        return nfsd.dup()


class RelayedVolume:
    """Starts a relay for each nfsd of the recorder. `path_of` is for `ExportedFiles`."""

    def __init__(
        self, run: str, mount: str, path_of: Callable[[bytes], str | None], warn: Callable[[str], None]
    ) -> None:
        self._returning, self._mount = f"{run}/{RETURNING}", mount
        self.path_of: Callable[[bytes], str | None] = path_of
        self.warn: Callable[[str], None] = warn
        self._relay: Relay | None = None
        self._started: queue.SimpleQueue[Relay] = queue.SimpleQueue()
        # A thread that began with nfsd would inherit real-time priority (`Tracker.first_in_line`).
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGIO})
        while True:
            self._started.get().serve()

    def open_root(self) -> _libc.Descriptor:
        return _libc.Descriptor(os.open(self._mount, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))

    def take_back_loan(self) -> None:
        """Must be called before nfsd starts, because the previous relay may have ended in a crash."""
        try:
            with self.open_root() as root:
                take_back(root)
        except OSError as error:
            self.warn(f"a file may have kept a permission that was lent to its owner: {error}")

    def start(self, awake: Collection[bytes]) -> None:
        """Must be called while nfsd starts."""
        self.stop()
        try:
            returning = Returning.decode(_libc.read_text(self._returning))
            os.unlink(self._returning)
            if hosts := RelayedHosts(returning, awake):
                self._relay = Relay(returning, hosts, self)
                self._started.put(self._relay)
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            self.warn(f"the relay did not start, {_UNPROTECTED}: {error!r}")

    def end_grace(self) -> None:
        if self._relay is not None:
            self._relay.end_grace()

    def stop(self) -> None:
        """Must be called when nfsd has stopped."""
        relay, self._relay = self._relay, None
        if relay is not None:
            relay.close()
