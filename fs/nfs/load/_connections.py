"""Reads nfsd's TCP connections from the kernel (sock_diag(7)). The recorder uses it too, so it needs no pyroute2."""

from __future__ import annotations

import socket
import struct
from contextlib import closing

from fs.kernel._netlink import NetlinkSocket
from fs.peers import NFS_PORT

_SOCK_DIAG, _BY_FAMILY = 4, 20
_WITH_TCP_INFO = 1 << 1
_ESTABLISHED, _CLOSE_WAIT = 1 << 1, 1 << 8
_REQUEST = struct.Struct("=BBBxIH46x")
"""`inet_diag_req_v2`."""


def dump(family: int) -> list[bytes]:
    """Returns one message for each connection in the calling thread's network namespace. `requests.py` reads them."""
    wanted = family, socket.IPPROTO_TCP, _WITH_TCP_INFO, _ESTABLISHED | _CLOSE_WAIT, socket.htons(NFS_PORT)
    with closing(NetlinkSocket(_SOCK_DIAG)) as diag:
        return diag.dump_raw(_REQUEST.pack(*wanted), _BY_FAMILY)
