"""Reads nfsd's TCP connections from the kernel (sock_diag(7)). The recorder uses it too, so it needs no pyroute2."""

from __future__ import annotations

import os
import socket
import struct

from fs.peers import NFS_PORT

_SOCK_DIAG, _BY_FAMILY, _DUMP_REQUEST = 4, 20, 0x301
_ERROR, _DONE = 2, 3
_WITH_TCP_INFO = 1 << 1
_ESTABLISHED, _CLOSE_WAIT = 1 << 1, 1 << 8
_REQUEST = struct.Struct("=IHH8xBBBxIH46x")
"""`nlmsghdr` and `inet_diag_req_v2`."""
_REPLY = struct.Struct("=IH10xi")


def dump(family: int) -> list[bytes]:
    """Returns one message for each connection in the calling thread's network namespace. `requests.py` reads them."""
    wanted = family, socket.IPPROTO_TCP, _WITH_TCP_INFO, _ESTABLISHED | _CLOSE_WAIT, socket.htons(NFS_PORT)
    messages: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as diag:
        diag.send(_REQUEST.pack(_REQUEST.size, _BY_FAMILY, _DUMP_REQUEST, *wanted))
        while True:
            packet = diag.recv(1 << 17)
            while packet:
                length, kind, status = _REPLY.unpack_from(packet)
                if kind in (_ERROR, _DONE):
                    if status:
                        raise OSError(-status, os.strerror(-status))
                    return messages
                messages.append(packet[:length])
                packet = packet[length + -length % 4 :]
