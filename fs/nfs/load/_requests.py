"""Stops accepting NFS requests, and waits for the replies to those accepted. `requests.py` explains how and why."""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
import time
from collections.abc import Callable

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, rtnl
from pyroute2.netlink.diag import SOCK_DIAG_BY_FAMILY, SS_CLOSE_WAIT, SS_ESTABLISHED, inet_diag_req

from fs.address._filters import admission, hook, refusal
from fs.address._namespace import Namespace
from fs.address._netlink import NetlinkSocket
from fs.address.peers import NFS_PORT
from fs.errors import FsError
from fs.model import VolumeSpec
from fs.nfs._nfsd import Server
from fs.nfs.load import requests
from fs.nfs.load.requests import Queues

_log = logging.getLogger(__name__)

_MODULES = ("sch_ingress", "cls_bpf", "tcp_diag")
_NETLINK_SOCK_DIAG = 4
_WITH_TCP_INFO = 1 << 1
_POLL_S = 0.002


class Requests:
    """Requests that come in over the volume's links. Worker thread only, in the namespace."""

    def __init__(self, spec: VolumeSpec, namespace: Namespace, server: Server) -> None:
        self.spec = spec
        self._namespace = namespace
        self._server = server
        self._tried = False

    def prepare(self, *, idle: bool) -> None:
        """Undoes `finish`, even that of an earlier hactld. When there is no address yet (`idle`), tries everything
        once: the kernel then loads its modules now, and not while clients wait."""
        self._admit()
        if idle and not self._tried:
            self._tried = True
            try:
                self._refuse()
                with contextlib.closing(NetlinkSocket(_NETLINK_SOCK_DIAG)) as diag:
                    self._queues(diag)
            except OSError as error:
                _log.warning(
                    "volume=%s clients will get false errors in planned moves: this kernel cannot hold "
                    "their requests back: %s; it needs %s",
                    *(self.spec.name, error, ", ".join(_MODULES)),
                )
            self._admit()

    def _admit(self) -> None:
        netlink = self._namespace.netlink
        for index in self._namespace.present().values():
            try:
                netlink.change(hook(index), rtnl.RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL)
            except FileExistsError:
                with contextlib.suppress(FileNotFoundError):
                    netlink.change(admission(index), rtnl.RTM_DELTFILTER)
            except OSError:
                return  # then `_refuse` fails, too, and is reported

    def _refuse(self) -> None:
        for index in self._namespace.present().values():
            self._namespace.netlink.change(refusal(index), rtnl.RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL)

    def finish(self, within_s: float) -> None:
        """Accepts no more requests, and returns when all replies have left. FsError if that fails or takes too long: an
        operation may wait for its disk for ever."""
        deadline = time.monotonic() + within_s
        try:
            self._refuse()
            with self._connect(deadline) as last, contextlib.closing(NetlinkSocket(_NETLINK_SOCK_DIAG)) as diag:
                _wait(deadline, "requests are waiting for an nfsd thread", lambda: not self._queues(diag).unread)
                self._leave_one_thread(deadline)
                self._call(last, deadline)
                _wait(deadline, "replies are waiting for the network", lambda: not self._queues(diag).unsent)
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

    def _queues(self, diag: NetlinkSocket) -> Queues:
        message = inet_diag_req()
        message["sdiag_family"] = socket.AF_INET if self.spec.interface.version == 4 else socket.AF_INET6
        message["sdiag_protocol"] = socket.IPPROTO_TCP
        message["idiag_ext"] = _WITH_TCP_INFO
        message["idiag_states"] = 1 << SS_ESTABLISHED | 1 << SS_CLOSE_WAIT
        message["idiag_sport"] = NFS_PORT
        return requests.queues(diag.dump_bytes(message, SOCK_DIAG_BY_FAMILY))


def _wait(deadline: float, what: str, done: Callable[[], bool]) -> None:
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"after the timeout, {what}")
        time.sleep(_POLL_S)


def _left_s(deadline: float) -> float:
    return max(0.001, deadline - time.monotonic())
