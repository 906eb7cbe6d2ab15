"""Requests that wait for a reason are reported, and move no volume."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from hactl.volume.state_machine.verdict import STALLED_MS
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

DEVICE = "$(findmnt -no SOURCE /srv/v1)"
RECORDER = "$(grep -lx hactl-recorder /proc/[0-9]*/comm | cut -d/ -f3)"
GROUP = "/sys/fs/cgroup/held"
"""hactld would continue a recorder that a signal has stopped."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("held", "lvm") as made:
        yield made


def assert_only_reported(lab: Lab, text: str) -> None:
    def volume() -> dict:
        return status(lab.with_role(HostRole.NODE))["volumes"][0]

    epoch = volume()["epoch"]
    wait_until(lambda: text in str(volume()["problems"]), "the report", 60, every_s=0.5)
    until_s = time.monotonic() + 1.5 * STALLED_MS / 1000
    while time.monotonic() < until_s:
        assert ((now := volume())["epoch"], now["state"]) == (epoch, "serving") and text in str(now["problems"])
        time.sleep(1)


@pytest.mark.parametrize(
    ("hold", "release", "text"),
    [
        ("fsfreeze --freeze /srv/v1", "fsfreeze --unfreeze /srv/v1", "is frozen"),
        (f"dmsetup suspend --nolockfs {DEVICE}", f"dmsetup resume {DEVICE}", "is suspended"),
    ],
    ids=["frozen", "suspended"],
)
def test_a_held_writer_moves_nothing(lab, hold, release, text):
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    primary, writer = server(lab), WritingClient(lab.hosts["c1"])
    primary.sh(hold)
    try:
        assert_only_reported(lab, text)
    finally:
        primary.sh(release)
    writer.end()
    assert server(lab) is primary


def test_an_upcall_moves_nothing(lab):
    primary, client = server(lab), lab.hosts["c1"]
    source = client.sh("findmnt -no SOURCE /mnt/v1 && umount /mnt/v1").strip()
    primary.sh(f"mkdir {GROUP} && echo {RECORDER} >{GROUP}/cgroup.procs && echo 1 >{GROUP}/cgroup.freeze")
    try:
        mounting = client.command.start(["mount", "-t", "nfs4", "-o", "vers=4.2,hard", source, "/mnt/v1"])
        assert_only_reported(lab, "waits for the recorder")
    finally:
        primary.sh(f"echo 0 >{GROUP}/cgroup.freeze")
    assert mounting.wait(120) == 0
