"""What several tests use: a configuration, a heartbeat's status, a kernel that answers a gate."""

from __future__ import annotations

import socket
import struct
import threading

import pytest

from nodewatch.config.cluster import ConfigError
from nodewatch.config.parser import parse_config
from nodewatch.lease._gate import Gate
from nodewatch.wire.heartbeat import NodeStatus, PeerEntry, RevocationOrder

GOOD = """\
[cluster]
name = "demo"
uuid = "5b0c7a4e-3a55-4b7c-9a0e-5a5d3c1f0a11"
key_file = "/etc/hactl/cluster.key"

[[node]]
name = "n1"
number = 1
address = "10.77.1.11"
[[node]]
name = "n2"
number = 2
address = "10.77.1.12"
[[node]]
name = "n3"
number = 7
address = "10.77.1.13"
"""


def refused(text: str) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        parse_config(text)
    return caught.value


STATUS = NodeStatus(
    flags=3,
    role=2,
    daemon=1,
    digest=b"12345678",
    config_version=7,
    previous=b"abcdefgh",
    durable_term=9,
    accepted_term=8,
    accepted=b"ABCDEFGH",
    term=1 << 40,
    leader=4095,
    voted_for=1,
    supports=0,
    revocation_mark=77,
    writes=1 << 20,
    entries=(PeerEntry(1, 7, 1 << 50, 9, 8, 2, 3, 1), PeerEntry(2, 0, 0, 0, 0, 0, 0)),
    orders=(RevocationOrder(3, 1, 1, 99),),
)


HEADER = struct.Struct("=LHHLL")


def netlink(kind: int, flags: int, sequence: int, payload: bytes) -> bytes:
    return HEADER.pack(HEADER.size + len(payload), kind, flags, sequence, 0) + payload


def answer(sequence: int, error: int) -> bytes:
    return netlink(2, 0, sequence, struct.pack("=l", -error) + bytes(16))


RENEW, CLOSE = netlink(20, 5, 11, b"renew"), netlink(21, 5, 12, b"close")
REFUSE, ADMIT = netlink(44, 5, 13, b"refuse"), netlink(45, 5, 14, b"admit")
MESSAGES = RENEW, CLOSE, REFUSE, ADMIT
BY_NAME = dict(zip(("renew", "close", "refuse", "admit"), MESSAGES, strict=True), attach=b"", stay=b"")
"""As hactld hands them over for a gate that is not exact."""


class Kernel:
    """Answers with the errors that it was told to."""

    def __init__(self, *messages: bytes) -> None:
        ours, self.end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.gate = Gate(ours.detach(), *(messages or MESSAGES))
        self.errors: list[int] = []
        self.seen: list[bytes] = []
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while message := self.end.recv(4096):
            self.seen.append(message)
            at = 0
            while at < len(message):
                length, _, _, sequence, _ = HEADER.unpack_from(message, at)
                self.end.send(answer(sequence + 1000, 0))  # a late answer to something else
                self.end.send(answer(sequence, self.errors.pop(0) if self.errors else 0))
                at += length + 3 & ~3
