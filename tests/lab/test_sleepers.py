"""The drill `sleepers` with a slow record and with a planted bug, and dormant clients in situations that it leaves out.

test_kernels.py plays the plain drill."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest

from hwlab.cluster.extra_clients import ExtraClient, extra_clients, switch_off, switch_on
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.image.package import MODULES_DIR
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from hwlab.runner.series import DrillExit
from hwlab.runner.sleepers import drill
from tests.lab.labs import assert_sleepers_valid, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

TRACKING = f"{MODULES_DIR}/fs/nfs/tracking"
Patch = tuple[str, str, str]
SLOW_WRITE = (
    "registry.py",
    "written = self._write(",
    "__import__('time').sleep(1); written = self._write(",
)
ANSWER_FIRST = ("keeper.py", "self._held.append(request)", "self._nfsd.open_barrier(request)")
HOLDER = """
import fcntl, os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
for line in sys.stdin:
    try:
        if line == "lock\\n":
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        else:
            os.write(file, b"x")
            os.fsync(file)
        print("ok", flush=True)
    except OSError as error:
        print(error, flush=True)
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("sleepers") as made:
        yield made


def await_nodes(lab: Lab) -> None:
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


@contextmanager
def patched(lab: Lab, *patches: Patch) -> Iterator[None]:
    """Replaces lines of the installed recorder. A restart of hactld and a move replace all of its processes."""

    def install(texts: dict[str, str]) -> None:
        for node in nodes:
            node.command.put({f"{TRACKING}/{name}": text.encode() for name, text in texts.items()})
        restart = f"python3 -m compileall -fq {TRACKING} && sync && systemctl restart hactld"
        in_parallel(lambda node: node.sh(restart, timeout_s=180), nodes)
        await_nodes(lab)
        server(lab).sh("hactl volume move v1 2>&1", timeout_s=180)

    nodes = lab.with_role(HostRole.NODE)
    serve(lab, print)
    original = {name: nodes[0].sh(f"cat {TRACKING}/{name}") + "\n" for name, _, _ in patches}
    assert [original[name].count(old) for name, old, _ in patches] == [1] * len(patches)
    try:
        install({name: original[name].replace(old, new) for name, old, new in patches})
        yield
    finally:
        serve(lab, print)
        install(original)


def test_no_lock_is_lost_if_the_record_is_written_slowly(lab: Lab) -> None:
    with patched(lab, SLOW_WRITE):
        assert_sleepers_valid(lab, rounds=6)


def test_the_drill_catches_a_recorder_that_answers_before_it_writes(lab: Lab, tmp_path: Path) -> None:
    with patched(lab, SLOW_WRITE, ANSWER_FIRST):
        code, report = drill.play(LabStage(lab), print, tmp_path, rounds=6)
    assert code is DrillExit.INVALID
    assert any("lost an acknowledged lock" in reason for reason in report["runs"][0]["reasons"])


class Holder:
    """A process that keeps a file open, and locks or writes it on request."""

    def __init__(self, lab: Lab, path: str) -> None:
        self._process = lab.hosts["c1"].command.start(["timeout", "600", "python3", "-c", HOLDER, path], stdin=PIPE)
        assert self.ask("write") == "ok"

    def ask(self, what: str) -> str:
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.write(f"{what}\n".encode())
        self._process.stdin.flush()
        return self._process.stdout.readline().decode().strip()

    def close(self) -> None:
        self._process.communicate(timeout=120)


@pytest.fixture
def client(lab: Lab) -> Iterator[ExtraClient]:
    serve(lab, print)
    with extra_clients(LabStage(lab), 1) as [made]:
        yield made


@pytest.fixture
def holder(lab: Lab, client: ExtraClient) -> Iterator[Holder]:
    """Its client is dormant."""
    made = Holder(lab, f"{client.mount_point}/held")
    await_dormant(lab, client)
    yield made
    made.close()


def await_dormant(lab: Lab, client: ExtraClient, count: int = 1) -> None:
    def dormant() -> bool:
        rows = json.loads(server(lab).sh("hactl client list v1 --json"))
        return sum(row["dormant"] for row in rows if row["address"] == str(client.address.ip)) == count

    wait_until(dormant, f"{count} dormant clients at {client.address.ip}", 120, every_s=1)


def assert_keeps_a_new_lock(lab: Lab, holder: Holder) -> None:
    """The primary is killed as soon as the lock is acknowledged."""
    primary = server(lab)
    assert holder.ask("lock") == "ok"
    primary.power.off()
    assert holder.ask("write") == "ok"
    primary.power.on()


@pytest.mark.parametrize("faults", ["kill-controller", "stop-daemon start-daemon", "kill-recorder"])
def test_a_dormant_client_keeps_a_lock_that_it_takes_after_a_restart(lab: Lab, holder: Holder, faults: str) -> None:
    primary = server(lab)
    for fault in faults.split():
        inject(fault, primary)
    await_nodes(lab)
    assert_keeps_a_new_lock(lab, holder)


def test_a_dormant_client_sleeps_through_two_failovers_and_then_keeps_a_lock(lab: Lab, holder: Holder) -> None:
    nodes, first = lab.with_role(HostRole.NODE), server(lab)
    first.sh("hactl volume move v1 2>&1", timeout_s=180)
    second = server(lab)
    second.power.off()
    others = [node for node in nodes if node is not second]
    wait_until(lambda: status(others)["volumes"][0]["server"] not in (None, second.name), "a failover", 120)
    second.power.on()
    await_nodes(lab)
    assert_keeps_a_new_lock(lab, holder)


def test_a_dormant_client_that_reboots_becomes_dormant_again_and_keeps_a_lock(
    lab: Lab, client: ExtraClient, holder: Holder
) -> None:
    """The new client has the identity and the address of the old one, which could not say goodbye."""
    lab.hosts["c1"].sh(f"ip -n {client.name} link delete {client.name}")
    with extra_clients(LabStage(lab), 1), closing(Holder(lab, f"{client.mount_point}/held")) as rebooted:
        await_dormant(lab, client)
        assert_keeps_a_new_lock(lab, rebooted)


def test_a_dormant_client_keeps_a_lock_beside_another_one_at_its_address(
    lab: Lab, client: ExtraClient, holder: Holder
) -> None:
    """Linux has a separate client identity for each minor version."""
    host, other = lab.hosts["c1"], "/run/other"
    mount = f"mount -t nfs4 -o vers=4.1,hard {LabStage(lab).share.source} {other}"
    host.sh(f"mkdir -p {other} && nsenter --net=/run/netns/{client.name} {mount}")
    try:
        await_dormant(lab, client, count=2)
        host.sh(f"touch {other}/opens-the-barrier")
        assert_keeps_a_new_lock(lab, holder)
    finally:
        host.sh(f"umount {other}", timeout_s=120)


def test_a_dormant_client_keeps_a_lock_that_it_takes_from_a_new_address(
    lab: Lab, client: ExtraClient, holder: Holder
) -> None:
    """Writing the server's address to sysfs makes the client reconnect, and the new route gives it another source."""
    new, floating = client.address.ip + 50, LabStage(lab).share.source.partition(":")[0]
    ip = f"ip -n {client.name}"
    lab.hosts["c1"].sh(
        f"{ip} addr add {new}/32 dev {client.name}; {ip} route add {floating} dev {client.name} src {new}"
    )
    primary = server(lab)
    reconnect = f"for file in /sys/kernel/sunrpc/xprt-switches/*/xprt-*/dstaddr; do echo {floating} >$file; done"
    lab.hosts["c1"].command.run(["ip", "netns", "exec", client.name, "sh", "-ec", reconnect])
    wait_until(lambda: str(new) in primary.sh("ip netns exec hactl-v1 ss -tn"), "a connection from the new address")
    await_dormant(lab, client)
    assert_keeps_a_new_lock(lab, holder)


def test_a_holder_that_was_off_for_minutes_left_the_record_and_keeps_its_lock_when_it_is_back(lab, client):
    stage, address = LabStage(lab), str(client.address.ip)

    def dormant():
        rows = json.loads(server(lab).sh("hactl client list v1 --json"))
        return [row["dormant"] for row in rows if row["address"] == address and row["locks"]]

    with closing(Holder(lab, f"{client.mount_point}/held")) as holder:
        assert holder.ask("lock") == "ok"
        switch_off(stage, client)
        try:
            wait_until(lambda: dormant() == [True], "the holder to leave the record", 240, every_s=5)
            wait_until(lambda: not status([server(lab)])["volumes"][0]["nfs"]["delaying"], "a status without it")
        finally:
            switch_on(stage, client)
        assert holder.ask("write") == "ok"
        primary = server(lab)
        primary.power.off()
        assert holder.ask("write") == "ok"
        primary.power.on()
