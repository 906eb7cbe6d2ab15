"""The links' state as a real kernel tells it, in a network namespace of its own."""

from __future__ import annotations

import socket
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from fs.address.links._host_path import PROTOCOL
from nodewatch.liveness._links import _rang

TOP = Path(__file__).parents[3]


def test_carrier_address_and_route_are_told_as_they_change() -> None:
    isolate = ["unshare", "--user", "--map-root-user", "--net"]
    if subprocess.run([*isolate, "true"], capture_output=True).returncode:
        pytest.skip("this host allows no user namespaces, in which network interfaces could be made")
    host = [*isolate, sys.executable, "-m", "tests.nodewatch.liveness.link_host"]
    done = subprocess.run(host, cwd=TOP, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("protocols", "looks"), [([PROTOCOL], False), ([4], True), ([4, PROTOCOL], True)])
def test_the_route_that_follows_a_volume_starts_no_process(protocols: list[int], looks: bool) -> None:
    kernel, bell = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    with kernel, bell:
        for protocol in protocols:
            kernel.send(struct.pack("=IH10x5xB6x", 28, 25, protocol))  # RTM_DELROUTE
        assert _rang(bell) is looks
