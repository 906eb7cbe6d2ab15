"""Labs and drills for tests: how to write one is in docs/testing/lab.md."""

from __future__ import annotations

import json
import math
import os
import re
import select
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from hwlab.cluster.commands import query
from hwlab.cluster.setup import CONFIG, KEY, serve, status, wait_until, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.image.package import RELEASES
from hwlab.image.preconditions import preconditions
from hwlab.machines.guests import lun_file
from hwlab.machines.open import open_lab, remove_lab
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import LAN, HostRole
from hwlab.paths import state_dir
from hwlab.runner.drillfile import FaultStep, load_drill
from hwlab.runner.programs import drill as programs
from hwlab.runner.programs.plan import Settings
from hwlab.runner.series import DrillExit, run_drill
from hwlab.runner.sleepers import drill as sleepers
from tests.release.lanes import LANE_VARIABLE

HERE = Path(__file__).parent
GROWTH_BYTES = 256 << 20
TRIES = 2
"""A drill during which the lab itself was too slow to observe is `unknown`, and is played once more; an invalid one
never is."""
WEBHOOK = """from http.server import *
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        open("/run/posted", "ab").write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
HTTPServer(("", 8080), Handler).serve_forever()
"""
"""A receiver of webhooks on port 8080 of a lab host."""
_handed_on: list[tuple[Lab, ExitStack]] = []
"""The lab that the previous file has left for the next one, if any, and what removes it."""


@contextmanager
def fresh_lab(name: str, topology: str = "default", kernels: Sequence[str] = ()) -> Iterator[Lab]:
    """A lab that is removed at the end. Its hosts are off yet. Skips the test on a machine that cannot have a lab."""
    try:
        preconditions()
    except LabError as error:
        pytest.skip(str(error))
    _remove_handed_on()
    name = (os.environ.get(LANE_VARIABLE, "") + name)[:16]
    remove_lab(name, print)
    lab = open_lab(name, topology, kernels)
    try:
        yield lab
    except Exception:
        print("consoles:", keep_consoles(lab))
        raise
    finally:
        remove_lab(name, print)


def keep_consoles(lab: Lab) -> Path:
    """Copies the kernel logs and journals of all hosts, which would be removed with the lab."""
    folder = Path("build/failures", f"{lab.name}-{time.strftime('%Y%m%dT%H%M%S')}")
    folder.mkdir(parents=True, exist_ok=True)
    for console in state_dir(lab.name).rglob("console.log"):
        shutil.copy(console, folder / f"{console.parent.name}.txt")
    return folder


@contextmanager
def served_lab(name: str, topology: str = "default", kernels: Sequence[str] = ()) -> Iterator[Lab]:
    """A fresh lab whose volume is served, and mounted by the client."""
    with fresh_lab(name, topology, kernels) as lab:
        serve(lab, print)
        yield lab


@contextmanager
def shared_lab(request: pytest.FixtureRequest, name: str, topology: str, *, hand_on: bool = True) -> Iterator[Lab]:
    """A served lab, which is that of the previous file if it has this topology and can be healed.

    With `hand_on`, the next file may get it, unless a test has failed or was a long one. See `SHARING` in conftest.py.
    """
    failed_before = request.session.testsfailed
    with ExitStack() as removal:
        if _handed_on and _handed_on[0][0].topology.name == topology and _heals(_handed_on[0][0]):
            lab, inherited = _handed_on.pop()
            removal.push(inherited)
        else:
            lab = removal.enter_context(served_lab(name, topology))
        yield lab
        long = any(item.get_closest_marker("long") for item in request.session.items if item.path == request.path)
        if hand_on and not long and request.session.testsfailed == failed_before:
            _handed_on.append((lab, removal.pop_all()))
            request.config.add_cleanup(_remove_handed_on)


def _heals(lab: Lab) -> bool:
    try:
        serve(lab, print)
    except LabError as error:
        print(f"the lab of the previous file is replaced: {error}\nconsoles: {keep_consoles(lab)}")
        return False
    return True


def _remove_handed_on() -> None:
    while _handed_on:
        _handed_on.pop()[1].close()


def steps(recipe: str) -> list[str]:
    """The scripts of a recipe in docs/recipes, for the networks of the lab."""
    blocks = re.findall(r"```sh\n(.*?)```", (HERE.parents[1] / "docs/recipes" / recipe).read_text(), re.DOTALL)
    return [re.sub(r"^   ", "", block, flags=re.MULTILINE).replace("192.0.2.", "10.77.1.") for block in blocks]


def power_cycle(host: Host) -> None:
    """Power loss, and a new boot."""
    host.power.off()
    host.power.on()
    host.command.wait_reachable(120)


def prepare_node(by: Host, new: Host, number: int) -> tuple[str, ...]:
    """What an administrator does on the new host; returns the arguments of `node add`."""
    arguments = (new.name, "--number", str(number), "--address", new.addresses[LAN])
    config = by.command.run(["hactl", "node", "add", *arguments, "--prepare"], timeout_s=60).stdout
    new.command.put({CONFIG: config})
    new.command.put({KEY: by.command.run(["cat", KEY]).stdout}, mode=0o600)
    new.sh("systemctl --quiet enable hactl-nodewatch hactld && systemctl restart hactl-nodewatch hactld", timeout_s=150)
    return arguments


def server(lab: Lab) -> Host:
    return lab.hosts[status(lab.with_role(HostRole.NODE))["volumes"][0]["server"]]


def history(node: Host) -> list[dict[str, Any]]:
    entries: list[dict[str, Any]] = json.loads(query(node, ["history", "--json"], 60).stdout)
    return entries


class Failover(NamedTuple):
    steps: dict[str, Any]
    back_ms: float
    """From the failure until the last client was back."""


def fail_over(lab: Lab, *, wait_for_return: bool = True) -> Failover:
    """The server loses its power, another one takes over, and the old one boots to become a backup again."""
    old, nodes = server(lab), lab.with_role(HostRole.NODE)
    other = next(node for node in nodes if node is not old)

    def last() -> Any:
        return [each for each in history(other) if each["kind"] == "takeover"][-1]

    before = last()["epoch"]
    old.power.off()
    wait_until(lambda: last()["epoch"] > before, "another node to have all clients back", 120, every_s=0.5)
    taken = last()
    old.power.on()
    if wait_for_return:
        wait_until_serving(lab.topology.volume, nodes)
    steps = {step["name"]: step for step in taken["steps"]}
    stall_ms = math.inf if taken["stall_ms"] is None else taken["stall_ms"]  # No awaited client came back.
    return Failover(steps, stall_ms + steps["reclaim"]["end_unix_ms"] - steps["address"]["end_unix_ms"])


def locks(node: Host, volume: str = "v1") -> int:
    """How many the node's NFS server knows of."""
    states = node.sh(f"cat /run/hactl/nfs/{volume}/nfsd/clients/*/states", check=False)
    return states.count("{ type: lock,")


def beside_the_export(client: Host) -> dict[str, list[str]]:
    """What root of a client reaches there with forged file handles: inode -> how."""
    client.command.put({"/root/forging_client.py": HERE / "forging_client.py"})
    found: dict[str, list[str]] = json.loads(client.sh("python3 /root/forging_client.py /mnt/v1/records", timeout_s=60))
    print("beside the export:", found)
    return found


def lapses(host: Host) -> int:
    """How often the host's node watch lost its lease since its boot."""
    argv = ["journalctl", "--no-pager", "--unit", "hactl-nodewatch", "--grep", "lease lost"]
    return host.command.run(argv, check=False).text.count("lease lost")


def grow_volume(lab: Lab) -> None:
    """Its LUNs become larger (the target restarts for that). Then the volume grows while a client writes, and
    the next node has it whole."""
    client, nodes, volume = lab.hosts["c1"], lab.with_role(HostRole.NODE), lab.topology.volume
    assert volume is not None
    enlarge_luns(lab)

    before, writer = total_bytes(client), WritingClient(client)
    server = lab.hosts[status(nodes)["volumes"][0]["server"]]
    print(server.command.run(["hactl", "volume", "grow", "v1"], timeout_s=120).text)
    assert total_bytes(client) - before > GROWTH_BYTES * 0.9
    assert max(writer.end()["stalls"]) < 3000
    server.power.off()
    wait_until(lambda: status(nodes)["volumes"][0]["server"] not in (None, server.name), "another node to serve")
    assert total_bytes(client) - before > GROWTH_BYTES * 0.9
    server.power.on()
    wait_until_serving(volume, nodes)


def total_bytes(client: Host) -> int:
    """Of the volume that it has mounted."""
    blocks, size = client.sh("stat --file-system --format='%b %S' /mnt/v1", timeout_s=120).split()
    return int(blocks) * int(size)


def enlarge_luns(lab: Lab) -> None:
    """The target restarts for that."""
    volume = lab.topology.volume
    assert volume is not None
    [target] = lab.with_role(HostRole.TARGET)
    target.power.off()
    for lun in lab.topology.luns:  # a spare one, too: it may take the place of another
        image = lun_file(lab.name, lun)
        os.truncate(image, image.stat().st_size + GROWTH_BYTES)
    target.power.on()
    wait_until_serving(volume, lab.with_role(HostRole.NODE))


def change_while_a_node_fails(lab: Lab, moment: str | float, *change: str) -> None:
    """`hactl volume` with these words. The node that serves loses its power when the command has shown the words
    `moment`, or after so many seconds. Then the command is repeated, if it was not carried out."""
    nodes = lab.with_role(HostRole.NODE)
    by = nodes[0]
    print(f"{by.name}# hactl volume {' '.join(change)}")
    command = by.command.start(["sh", "-c", f"exec hactl volume {' '.join(change)} 2>&1"])
    assert command.stdout is not None
    if isinstance(moment, str):
        for line in command.stdout:
            print(line.decode(), end="")
            if moment in line.decode():
                break
    else:
        time.sleep(moment)
    failed = lab.hosts[status(nodes)["volumes"][0]["server"]]
    print(f"{failed.name} loses its power")
    failed.power.off()
    print(command.communicate(timeout=300)[0].decode(), "exit code", command.returncode)
    if command.returncode:
        other = next(node for node in nodes if node is not failed)
        wait_until(lambda: status([other])["volumes"][0]["state"] == "serving", "another node to serve", 120)
        print(other.command.run(["hactl", "volume", *change], timeout_s=300).text)
    failed.power.on()


def assert_all_there(client: Host, count: int) -> None:
    """Every acknowledged record, in order."""
    client.sh(
        'umount /mnt/v1 && mount -t nfs4 -o vers=4.2,hard "$1" /mnt/v1', client.sh("findmnt -no SOURCE /mnt/v1").strip()
    )
    numbers = [int(line.split()[0]) for line in client.sh("cat /mnt/v1/records").splitlines()]
    assert numbers[:count] == list(range(count)) and len(numbers) <= count + 1


def wait_until_dormant(lab: Lab) -> None:
    """Waits until the volume has clients, and all of them are dormant."""

    def dormant() -> bool:
        return {row["dormant"] for row in json.loads(server(lab).sh("hactl client list v1 --json"))} == {True}

    wait_until(dormant, "the client to become dormant", 60)


class WritingClient:
    """Writes numbered records to a file of a mounted volume, with fsync, until `end`."""

    def __init__(self, client: Host, path: str = "/mnt/v1/records", user: str = "root", *, direct=False) -> None:
        """With `direct`, a later write cannot restore a lost record from the client's page cache."""
        client.command.put({"/run/writing_client.py": HERE / "writing_client.py"})
        argv = ["setpriv", f"--reuid={user}", "--clear-groups", "python3", "/run/writing_client.py", path]
        argv += ["--direct"] if direct else []
        self._process = client.command.start(argv, stdin=subprocess.PIPE)
        if not select.select([self._process.stdout], [], [], 300)[0]:
            self._process.kill()
            pytest.fail(f"no lock on {path}; the writer of an earlier test may still hold it")
        assert self._process.stdout.readline() == b"locked\n"

    def end(self) -> dict[str, Any]:
        """`acknowledged`: number of records. `stalls`: the longest, in ms. `errors`: none, or the test fails."""
        output, _ = self._process.communicate(b"end\n", timeout=60)
        result: dict[str, Any] = json.loads(output)
        print("client:", result)
        assert not result["errors"]
        return result


def assert_valid(lab: Lab, drill: str, duration_s=None, runs=1, *, to_end=True, adapt=None) -> None:
    """Play a drill and judge it; its reports stay in build/drills, by the process that ran the test.

    Without `to_end`, it ends before the killed node gets its power back. That is for the last test of a lab.
    """
    out = Path("build/drills", os.environ.get("PYTEST_XDIST_WORKER", ""))
    loaded = load_drill(drill, duration_s=duration_s)
    loaded = adapt(loaded) if adapt else loaded
    if not to_end:
        steps = takewhile(lambda step: not (isinstance(step, FaultStep) and step.fault == "power-on"), loaded.step)
        loaded = replace(loaded, step=tuple(steps), end=replace(loaded.end, ready=()))
    for _ in range(TRIES):
        code = run_drill(loaded, runs=runs, stage=LabStage(lab, RELEASES[loaded.release]), out_dir=out)
        if code is not DrillExit.UNKNOWN:
            break
    # Where not a single run could begin there is no report of it: the output shows why.
    assert code is not DrillExit.PRECONDITION
    report = json.loads((out / "latest/report.json").read_text())
    assert code is DrillExit.VALID, json.dumps([report["reasons"], *(run["reasons"] for run in report["runs"])])


def assert_sleepers_valid(lab: Lab, rounds: int) -> None:
    """The same for the drill `sleepers`."""
    out = Path("build/drills", os.environ.get("PYTEST_XDIST_WORKER", ""))
    for _ in range(TRIES):
        code, report = sleepers.play(LabStage(lab), print, out, rounds=rounds)
        if code is not DrillExit.UNKNOWN:
            break
    assert code is DrillExit.VALID, report["runs"][-1]["reasons"]


def assert_programs_valid(lab: Lab, settings: Settings) -> None:
    """The same for the drill `programs`. An unknown run is not repeated, because its programs may have hung."""
    out = Path("build/drills", os.environ.get("PYTEST_XDIST_WORKER", ""))
    code, report = programs.play(LabStage(lab), print, out, settings)
    assert code is DrillExit.VALID, report["runs"][-1]["reasons"]
