"""The primary is a virtual machine that QEMU stops with its clocks, and that resumes after a failover.

It is cut off from the other nodes, so no heartbeat tells it of the failover. A program in the volume's namespace sends
packets from the floating IP without a pause, and the guest's tap device shows for how long the gate lets them pass.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from hwlab.cluster.host_faults import cut_from
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines import netns, qemu
from hwlab.machines.topology import LAN
from nodewatch.config.timing import Timing
from tests.lab.labs import served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

INSIDE = ["ip", "netns", "exec", "hactl-v1"]
SENDER = """
import socket, time
link = socket.socket(type=socket.SOCK_DGRAM)
link.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
print(flush=True)
while True:  # until the address is removed
    link.sendto(str(time.monotonic()).encode(), ("10.77.1.255", 9))
    time.sleep(0.005)
"""
CAPTURE = """
import select, socket, sys, time
link, floating = socket.socket(socket.AF_PACKET, socket.SOCK_RAW), socket.inet_aton("10.77.1.50")
link.bind((sys.argv[1], 3))
print(flush=True)
while link in select.select([link, sys.stdin], [], [])[0]:
    frame, (_, _, kind, _, _) = link.recvfrom(128)
    if kind == socket.PACKET_OUTGOING:
        continue
    if frame[12:14] == b"\\x08\\x06" and frame[28:32] == frame[38:42] == floating:
        print("announcement")
    elif frame[12:14] == b"\\x08\\x00" and (frame[23], frame[26:30], frame[36:38]) == (17, floating, b"\\0\\x09"):
        print(frame[42:].rstrip(b"\\0").decode())
"""
REMOVE_RTC = """
cd -P /sys/class/rtc/rtc0/device || exit 0
basename "$PWD" >driver/unbind
"""


@pytest.fixture(scope="module")
def lab():
    with served_lab("guest", str(Path(__file__).with_name("paused_guest.toml"))) as made:
        yield made


def resume_after_failover(lab):
    """Returns for how long packets left the guest, by its own clock, and how often it announced the address."""
    old, new = lab.hosts["n1"], lab.hosts["n2"]

    def serves(host):
        return [(each["server"], each["state"]) for each in status([new])["volumes"]] == [(host.name, "serving")]

    def moved():
        move = ["hactl", "volume", "move", "v1", old.name]
        return serves(old) or new.command.run(move, check=False, timeout_s=120).status == 0

    wait_until(moved, "the guest to serve", 240, every_s=2)
    sender = old.command.start([*INSIDE, "python3", "-c", SENDER])
    sender.stdout.readline()
    wait_until(lambda: serves(old), "the guest to serve")
    logged = len(old.console())
    qemu.command_monitor(lab.name, old.name, "stop")
    for other in (new, lab.hosts["n3"]):
        other.sh(cut_from(LAN, [old.addresses[LAN]]))
    wait_until(lambda: serves(new), "a failover", 120)
    argv = [*netns.entering(lab.name), sys.executable, "-c", CAPTURE, netns.tap_name(old.name, LAN)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as capture:
        capture.stdout.readline()
        qemu.command_monitor(lab.name, old.name, "cont")
        wait_until(lambda: "volume=v1 gate closed" in old.console()[logged:], "its gate to close", 120)
        seen = capture.communicate()[0].split()
    sender.kill()
    sender.wait()
    serve(lab, print)
    sent_s = [float(each) for each in seen if each != "announcement"]
    window_ms = 1000 * (max(sent_s) - min(sent_s)) if sent_s else 0
    print(f"{len(sent_s)} packets left for {window_ms:.0f} ms; {seen.count('announcement')} announcements")
    return window_ms, seen.count("announcement")


@pytest.mark.parametrize("has_rtc", [True] * 4 + [False] * 4)
def test_a_resumed_guest_closes_its_gate_long_before_its_lease_ends_and_announces_nothing(lab, has_rtc):
    if not has_rtc:
        lab.hosts["n1"].sh(REMOVE_RTC)
    logged = len(lab.hosts["n1"].console())
    window_ms, announcements = resume_after_failover(lab)
    assert announcements == 0
    assert has_rtc or window_ms > 0, "the capture sees nothing"
    assert window_ms < Timing(**lab.topology.timing).quick_lease_ms * 2 / 3
    assert ("paused with its clocks" in lab.hosts["n1"].console()[logged:]) == has_rtc
