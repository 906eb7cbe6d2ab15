"""The links' state as a real kernel tells it, in a network namespace of its own."""

from __future__ import annotations

import struct
import subprocess
import sys
from pathlib import Path

import pytest
from pyroute2.netlink.rtnl import RTM_DELROUTE, RTM_NEWLINK, RTM_NEWROUTE

from fs.shared._link_events import HOST_PATH, is_about_host_path

TOP = Path(__file__).parents[3]


def test_carrier_address_and_route_are_told_as_they_change() -> None:
    isolate = ["unshare", "--user", "--map-root-user", "--net"]
    if subprocess.run([*isolate, "true"], capture_output=True).returncode:
        pytest.skip("this host allows no user namespaces, in which network interfaces could be made")
    host = [*isolate, sys.executable, "-m", "tests.nodewatch.liveness.link_host"]
    done = subprocess.run(host, cwd=TOP, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("kind", "protocol", "is_ignored"),
    [
        (RTM_NEWROUTE, HOST_PATH, True),
        (RTM_DELROUTE, HOST_PATH, True),
        (RTM_DELROUTE, 4, False),
        (RTM_NEWLINK, HOST_PATH, False),
    ],
)
def test_the_route_that_follows_a_volume_starts_no_process(kind: int, protocol: int, is_ignored: bool) -> None:
    assert is_about_host_path(struct.pack("=IH10x5xB6x", 28, kind, protocol)) is is_ignored
