"""A file system that stops working although its disks answer."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

READ = "while :; do dd if=/mnt/v1/old of=/dev/null bs=64k iflag=direct status=none || exit; sleep 0.1; done"
EVICT = "while sleep 0.2; do dd if=/srv/v1/export/old iflag=nocache count=0 status=none; done"
LOCK_DIRECTORY = """import ctypes, mmap, os
page = mmap.mmap(os.open("/dev/mapper/hwlab-hang", os.O_RDONLY), 4096, access=mmap.ACCESS_COPY)
top = os.open("/srv/v1", os.O_RDONLY)
ctypes.CDLL(None).getdents64(top, (ctypes.c_char * 4096).from_buffer(page), 4096)
"""
"""In an adopted file system, a hung request can hold the lock of the directory that the health check uses."""
CHECKPOINTS = """import fcntl, os
top = os.open("/srv/v1", os.O_RDONLY)
while True:
    fcntl.ioctl(top, 0x4004662B, bytes(4))
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("hung") as made:
        yield made


def settle(lab: Lab) -> Host:
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    return server(lab)


def volume(lab: Lab) -> dict:
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


def await_report_and_move(lab: Lab, old: Host) -> None:
    began_s = time.monotonic()
    wait_until(lambda: "hangs in the kernel" in str(volume(lab)["problems"]), "the report", 60, every_s=0.5)
    print(f"reported after {time.monotonic() - began_s:.1f} s")
    assert server(lab) is old

    def moved() -> bool:
        return (now := volume(lab))["state"] == "serving" and now["server"] != old.name

    wait_until(moved, "the move", 120, every_s=0.5)
    print(f"moved after {time.monotonic() - began_s:.1f} s")


def test_a_single_hung_writer_moves_the_volume_while_another_program_reads_from_the_disk(lab):
    client, old = lab.hosts["c1"], settle(lab)
    writer = WritingClient(client)
    inject("hang-files", old)
    old.command.run(["systemd-run", "--quiet", "--collect", "python3", "-c", LOCK_DIRECTORY])
    client.sh("dd if=/dev/zero of=/mnt/v1/old bs=64k count=8 conv=fsync")
    client.sh("systemd-run --quiet --unit=reader sh -c '" + READ + "'")
    old.sh("systemd-run --quiet --collect --unit=evict sh -c '" + EVICT + "'")
    await_report_and_move(lab, old)
    acknowledged = writer.end()["acknowledged"]
    client.sh("systemctl is-active reader && systemctl stop reader")
    old.sh("systemctl stop evict", check=False)
    inject("unhang-files", old)
    assert_all_there(client, acknowledged)


def test_fast_commits_get_no_checkpoints_and_their_deadlock_moves_the_volume(lab):
    """The second part repeats the ioctl that hactld must avoid. Nothing but a reboot ends that deadlock."""
    client, old = lab.hosts["c1"], settle(lab)
    partition = old.sh("findmnt -no SOURCE /srv/v1").strip()
    old.sh(f"hactl volume stop v1 && tune2fs -O fast_commit {partition} && hactl volume start v1", timeout_s=120)
    old = settle(lab)
    client.sh("rm -f /mnt/v1/records; dd if=/dev/zero of=/mnt/v1/big bs=1M count=32 conv=fsync", timeout_s=120)
    writer = WritingClient(client)
    wait_until(lambda: int(old.sh("sed -n 's/ commits//p' /proc/fs/ext4/sd*/fc_info")) > 500, "fast commits", 90)
    wait_until(lambda: volume(lab)["replay_ms"] is None, "the checkpoints to be given up", 60)
    assert server(lab) is old

    old.command.run(["systemd-run", "--quiet", "python3", "-c", CHECKPOINTS])
    await_report_and_move(lab, old)
    assert_all_there(client, writer.end()["acknowledged"])
    assert old.sh("timeout 10 cat /run/hactl/nfs/v1/nfsd/threads").strip() != "0"  # The mutex of all servers is free.
