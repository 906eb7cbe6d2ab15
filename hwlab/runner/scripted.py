"""Drills that the usual observers cannot judge: one stops the clocks that they rely on, one lasts for hours."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from hwlab.checker.clocks import now_ms
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.errors import LabError
from hwlab.machines import netns, qemu
from hwlab.machines.guests import lun_file
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import LAN, HostRole
from hwlab.paths import LogFunction
from hwlab.report.ledger import commit
from hwlab.runner.series import DrillExit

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
    link.sendto(b"", (sys.argv[2], 9))
    time.sleep(0.02)
"""
CAPTURE = """
import select, socket, sys, time
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind((sys.argv[1], 3))
print(flush=True)
began = time.monotonic()
while link in select.select([link, sys.stdin], [], [], 300)[0]:
    frame = link.recv(64)
    sender = {b"\\x08\\x00": frame[26:30], b"\\x08\\x06": frame[28:32]}.get(frame[12:14])  # IPv4, ARP
    # With ipvlan, the host's heartbeats have the same MAC address as the floating IP.
    if frame[6:12].hex(":") == sys.argv[2] and sender == socket.inet_aton(sys.argv[3]):
        print(time.monotonic() - began, flush=True)
"""
WRITE = """
import os, sys, time
file, longest = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_SYNC), 0
end = time.monotonic() + float(sys.argv[2])
while (began := time.monotonic()) < end:
    os.pwrite(file, os.urandom(512), 0)
    longest = max(longest, time.monotonic() - began)
    time.sleep(1)
print(round(longest * 1000))
"""
QUICK = """
import json, socket, sys, time
link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
link.connect("/run/hactl/nodewatch.sock")
quick_s, end = 0, time.monotonic() + float(sys.argv[1])
while (began := time.monotonic()) < end:
    quick = all(node["quick"] for node in json.loads(link.recv(1 << 18))["nodes"].values())
    quick_s += quick * (time.monotonic() - began)
print(round(100 * quick_s / float(sys.argv[1])))
"""


class Finding(NamedTuple):
    valid: bool
    seen: str
    hours: float = 0.0
    """For the ledger."""


def _volume(nodes: list[Host]) -> dict[str, Any]:
    volumes = status(nodes).get("volumes")
    if not volumes:
        raise LabError("no node answers `hactl status` with a volume")
    return dict(volumes[0])


def steady(lab: Lab, log: LogFunction, duration_s: float) -> list[Finding]:
    """Nothing is done to the cluster, and nothing may be taken over, whatever else this machine does meanwhile."""
    serve(lab, log)
    nodes, [client, *_] = lab.with_role(HostRole.NODE), lab.with_role(HostRole.CLIENT)
    assert lab.topology.volume is not None
    epoch, logged, began_ms = _volume(nodes)["epoch"], [len(node.console()) for node in nodes], now_ms()
    log(f"a client writes for {duration_s:g} s")
    with nodes[0].command.start(["python3", "-c", QUICK, str(duration_s)]) as quick:
        argv = ["python3", "-c", WRITE, f"{lab.topology.volume.mount_point}/steady", str(duration_s)]
        written = client.command.run(argv, timeout_s=duration_s + 120, check=False)
        percent = quick.communicate(timeout=60)[0].decode().strip() or "?"
    hours, takeovers = (now_ms() - began_ms) / 3_600_000, _volume(nodes)["epoch"] - epoch
    lines = "".join(node.console()[before:] for node, before in zip(nodes, logged, strict=True))
    writes = "a write failed" if written.status else f"longest write {written.text.strip()} ms"
    seen = f"{takeovers} takeovers, {lines.count('alive->overdue')} times a node overdue, quick {percent} % of the time"
    return [Finding(not takeovers and not written.status, f"{seen}; {writes}", hours)]


def frozen_vm(lab: Lab, log: LogFunction, _: float) -> list[Finding]:
    """The primary is a virtual machine that is paused as a whole, and replaced. What leaves it after the thaw?"""
    return [_freeze(lab, log, clocks_run=clocks_run) for clocks_run in (True, False)]


def _freeze(lab: Lab, log: LogFunction, *, clocks_run: bool) -> Finding:
    serve(lab, log)
    nodes, clocks = lab.with_role(HostRole.NODE), "run on" if clocks_run else "stand still"
    old = lab.hosts[_volume(nodes)["server"]]
    [new] = [node for node in nodes if node is not old]
    inside = ["ip", "netns", "exec", "hactl-v1"]
    mac = old.command.run([*inside, "cat", "/sys/class/net/service/address"]).text.strip()

    def scratch() -> bytes:
        with lun_file(lab.name, "v1").open("rb") as disk:
            disk.seek(SCRATCH_AT)
            return disk.read(8)

    def capture() -> subprocess.Popen[bytes]:
        assert lab.topology.volume is not None
        where = netns.tap_name(old.name, LAN), mac, lab.topology.volume.address.partition("/")[0]
        argv = [*netns.entering(lab.name), sys.executable, "-c", CAPTURE, *where]
        started = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert started.stdout is not None
        started.stdout.readline()
        return started

    def taken_over() -> bool:
        return any((each["server"], each["state"]) == (new.name, "serving") for each in status([new])["volumes"])

    before, everybody = scratch(), str(lab.topology.networks[LAN].broadcast_address)
    busy = old.command.start([*inside, "python3", "-c", BUSY, lab.disks["v1"].device, everybody])
    with capture() as seen:
        wait_until(lambda: scratch() != before, "its writes to land")
        if not (seen.stdout and seen.stdout.readline()):
            raise LabError(f"no packet of {old.name} is seen, though it serves")
        seen.communicate()
    log(f"freezing {old.name}; its clocks {clocks}")
    old.power.pause() if clocks_run else qemu.command_monitor(lab.name, old.name, "stop")
    wait_until(taken_over, "a takeover", 120, every_s=3)
    old.links[LAN].cut()  # it hears of nothing: only its lease can stop it
    with capture() as seen:
        fenced = scratch()
        old.power.resume() if clocks_run else qemu.command_monitor(lab.name, old.name, "cont")
        refused = busy.communicate(timeout=120)[0] == b"refused\n" and scratch() == fenced
        left_ms = [float(each) * 1000 for each in seen.communicate()[0].split()]
    old.links[LAN].heal()
    last_ms, allowed_ms = max(left_ms, default=0), 0 if clocks_run else lab.topology.timing["lease_ms"]
    packets = f"{len(left_ms)} packets left, for {last_ms:.0f} ms after the thaw ({allowed_ms} allowed)"
    writes = "its writes were refused" if refused else "ITS WRITES WERE NOT REFUSED"
    return Finding(refused and last_ms <= allowed_ms, f"clocks {clocks}: {packets}; {writes}")


class ScriptedDrill(NamedTuple):
    topology: str
    run: Callable[[Lab, LogFunction, float], list[Finding]]


SCRIPTED = {"frozen-vm": ScriptedDrill("qemu", frozen_vm), "steady": ScriptedDrill("", steady)}
DURATION_S = 3600.0


def play(
    name: str, lab: Lab, log: LogFunction, out_dir: Path, *, runs: int, duration_s: float | None = None
) -> tuple[DrillExit, dict[str, Any]]:
    """The report is also in `out_dir`/latest, after each run."""
    report: dict[str, Any] = {"drill": name, "commit": commit(), "runs": []}
    (out_dir / "latest").mkdir(parents=True, exist_ok=True)
    for _ in range(runs):
        found = SCRIPTED[name].run(lab, log, duration_s or DURATION_S)
        verdict = "valid" if all(each.valid for each in found) else "invalid"
        seen, hours = ". ".join(each.seen for each in found), sum(each.hours for each in found)
        log(f"{verdict}: {seen}")
        report["runs"].append({"verdict": verdict, "seen": seen, "hours": hours})
        (out_dir / "latest/report.json").write_text(json.dumps(report, indent=1) + "\n")
    return max(DrillExit[run["verdict"].upper()] for run in report["runs"]), report
