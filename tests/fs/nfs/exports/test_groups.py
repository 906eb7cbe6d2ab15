"""The kernel's requests about a user's groups. What comes of it: tests/lab/test_kerberos.py."""

from __future__ import annotations

import os
import pwd
import socket
import threading
from io import FileIO

import pytest

from fs.nfs.exports import _groups
from fs.nfs.exports._groups import answer, serve


def test_a_user_has_the_groups_that_this_node_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_groups.time, "time", lambda: 1000.5)
    root = pwd.getpwuid(0)
    groups = os.getgrouplist(root.pw_name, root.pw_gid)
    assert answer(b"0\n").split() == [b"0", b"2800", *(str(number).encode() for number in (len(groups), *groups))]
    assert answer(b"4000000001\n") == b"4000000001 2800 0\n"


def test_requests_are_answered_until_somebody_ends_that() -> None:
    kernel, channel = socket.socketpair(type=socket.SOCK_SEQPACKET)  # a message at a time, as the kernel's channel
    kernel.settimeout(10)
    stopped, stop = os.pipe()
    thread = threading.Thread(target=serve, args=(FileIO(channel.detach(), "r+"), FileIO(stopped)))
    thread.start()
    for request in (b"no number\n", b"0\n"):
        kernel.send(request)
    assert kernel.recv(4096).startswith(b"0 ")
    os.close(stop)
    thread.join(10)
    assert not thread.is_alive() and kernel.recv(1) == b""
    kernel.close()
