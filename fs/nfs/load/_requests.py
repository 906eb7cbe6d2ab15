"""Stops accepting NFS requests, and waits for the replies to those accepted. `requests.py` explains how and why."""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable

from fs.errors import FsError
from fs.model import VolumeSpec
from fs.nfs._nfsd import Nfsd
from fs.nfs.load import _connections, requests
from fs.nfs.load.requests import ClientConnection, Queues
from fs.peers import NFS_PORT

_log = logging.getLogger(__name__)

_MODULES = ("sch_ingress", "cls_bpf", "tcp_diag")
_POLL_S = 0.002


class Requests:
    """Only the worker thread may use it. `refuse` makes the volume's links drop new requests, or raises OSError."""

    def __init__(self, spec: VolumeSpec, server: Nfsd) -> None:
        self.spec = spec
        self._server = server
        self._rehearsed = False

    def rehearse(self, refuse: Callable[[], None]) -> bool:
        """Makes the kernel load its modules while no client waits. Returns False if that was done before."""
        if self._rehearsed:
            return False
        self._rehearsed = True
        try:
            refuse()
            self._queues()
        except OSError as error:
            _log.warning(
                "volume=%s clients will get false errors in planned moves: this kernel cannot hold "
                "their requests back: %s; it needs %s",
                *(self.spec.name, error, ", ".join(_MODULES)),
            )
        return True

    def finish(
        self, within_s: float, refuse: Callable[[], None], *, withholding: bool = False, hangs: bool = False
    ) -> None:
        """Accepts no more requests, and returns when all replies have left. FsError if that fails or takes too long: an
        operation may wait indefinitely. If a thread `hangs`, none is stopped (`Governor.outwait_hang`)."""
        deadline = time.monotonic() + within_s
        try:
            refuse()
            with self._connect(deadline) as last:
                _wait(deadline, "requests are waiting for an nfsd thread", lambda: not self._queues().unread)
                if hangs:
                    time.sleep(_left_s(deadline) / 2)  # The other threads answer their requests meanwhile.
                    raise TimeoutError("a request hangs in the kernel")
                self._leave_one_thread(deadline)
                self._call(last, deadline)
                _wait(deadline, "replies are waiting for the network", lambda: not self._queues(withholding).unsent)
        except OSError as error:
            raise FsError(
                self.spec.name,
                f"could not wait for its running operations: {error}",
                f"check that the kernel has {', '.join(_MODULES)}, and that the disk is not slow",
            ) from error

    def _connect(self, deadline: float) -> socket.socket:
        """While there are many threads: their number limits that of the connections."""
        own = "127.0.0.1" if self.spec.interface.version == 4 else "::1"
        return socket.create_connection((own, NFS_PORT), timeout=_left_s(deadline))

    def _leave_one_thread(self, deadline: float) -> None:
        """In a thread of its own, since the kernel waits for the others without a limit."""
        writing = threading.Thread(target=self._server.set_threads, args=(1,), daemon=True)
        writing.start()
        writing.join(_left_s(deadline))
        if writing.is_alive():
            raise TimeoutError("operations are still running after the timeout")

    def _call(self, last: socket.socket, deadline: float) -> None:
        """When the last thread replies to this, it has replied to everything else."""
        last.settimeout(_left_s(deadline))
        last.sendall(requests.null_call(int(self.spec.versions[-1][0])))
        with last.makefile("rb") as reply:
            if len(reply.read(requests.NULL_REPLY_BYTES)) < requests.NULL_REPLY_BYTES:
                raise ConnectionError("nfsd closed the connection")

    def connections(self) -> list[ClientConnection]:
        return list(map(requests.connection, _connections.dump(self._server.family)))

    def _queues(self, withholding: bool = False) -> Queues:
        return requests.queues(_connections.dump(self._server.family), withholding=withholding)


def _wait(deadline: float, what: str, done: Callable[[], bool]) -> None:
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"after the timeout, {what}")
        time.sleep(_POLL_S)


def _left_s(deadline: float) -> float:
    return max(0.001, deadline - time.monotonic())
