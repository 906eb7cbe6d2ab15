"""The primary is a virtual machine that is paused as a whole, and replaced. What leaves it after the thaw?"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines import netns, qemu
from hwlab.machines.guests import lun_file
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import LAN, HostRole
from tests.lab.labs import served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

SCRATCH_AT = 3 << 20
BUSY = f"""
import mmap, os, socket, sys, threading, time
def write():
    disk, block = os.open(sys.argv[1], os.O_WRONLY | os.O_DIRECT), mmap.mmap(-1, 4096)
    try:
        while True:
            block[:8] = os.urandom(8)
            os.pwrite(disk, block, {SCRATCH_AT})
            time.sleep(0.1)
    except OSError:
        print("refused", flush=True)
threading.Thread(target=write).start()
link = socket.socket(type=socket.SOCK_DGRAM)
link.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
while True:  # until the address is removed
    link.sendto(b"", ("10.77.1.255", 9))
    time.sleep(0.02)
"""
CAPTURE = """
import select, socket, sys, time
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind((sys.argv[1], 3))
print(flush=True)
began = time.monotonic()
while link in select.select([link, sys.stdin], [], [])[0]:
    if link.recv(14)[6:12].hex(":") == sys.argv[2]:
        print(time.monotonic() - began, flush=True)
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("frozen", "nvme") as made:
        yield made


def scratch(lab: Lab) -> bytes:
    with lun_file(lab.name, "v1").open("rb") as disk:
        disk.seek(SCRATCH_AT)
        return disk.read(8)


@pytest.mark.parametrize("clocks", ["run on", "stand still"])
def test_no_write_lands_and_no_packet_leaves_beyond_the_lease(lab: Lab, clocks: str) -> None:
    serve(lab, print)
    old, before = server(lab), scratch(lab)
    [new] = [node for node in lab.with_role(HostRole.NODE) if node is not old]
    mac = old.sh("ip netns exec hactl-v1 cat /sys/class/net/service/address").strip()
    busy = old.command.start(["ip", "netns", "exec", "hactl-v1", "python3", "-c", BUSY, lab.disks["v1"].device])

    def capture() -> subprocess.Popen[bytes]:
        argv = [*netns.entering(lab.name), sys.executable, "-c", CAPTURE, netns.tap_name(old.name, LAN), mac]
        started = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        started.stdout.readline()
        return started

    def taken_over() -> bool:
        now = status([new])["volumes"][0]
        return (now["server"], now["state"]) == (new.name, "serving")

    with capture() as seen:
        wait_until(lambda: scratch(lab) != before, "its writes to land")
        assert seen.stdout.readline()
        seen.communicate()
    old.power.pause() if clocks == "run on" else qemu.command_monitor(lab.name, old.name, "stop")
    wait_until(taken_over, "a takeover", 120, every_s=3)
    old.links[LAN].cut()  # it hears of nothing: only its lease can stop it
    with capture() as seen:
        fenced = scratch(lab)
        old.power.resume() if clocks == "run on" else qemu.command_monitor(lab.name, old.name, "cont")
        assert busy.communicate(timeout=120)[0] == b"refused\n"
        left_s = list(map(float, seen.communicate()[0].split()))
    print(f"clocks {clocks}: {len(left_s)} packets left, the last one {max(left_s, default=0):.2f} s after the thaw")
    assert scratch(lab) == fenced
    assert max(left_s, default=0) <= (0 if clocks == "run on" else lab.topology.timing["lease_ms"] / 1000)
