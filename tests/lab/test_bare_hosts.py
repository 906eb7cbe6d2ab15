"""The first day on stock hosts that have never seen hactl: apt brings what it needs."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from hwlab.cluster.faults import BOOT_S
from hwlab.cluster.setup import status, wait_until
from hwlab.cluster.stock_hosts import log_in_to_targets
from hwlab.image.archive import Archive, run
from hwlab.image.package import ensure_package
from hwlab.machines import netns
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import MGMT, HostRole, load
from tests.lab.labs import WritingClient, fresh_lab
from tests.lab.stock_hosts import assert_clean_status
from tests.lab.test_first_day import PAGE, first_day, prepare

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]

TOPOLOGY = """
base = "{1}"
name = "bare"
without = ["volume"]
hosts.n1.system = "{0}"
hosts.n2.system = "{0}"
hosts.n3.system = "{0}"
"""


@contextmanager
def debian_mirror(lab: Lab, system: str, work: Path, further=()) -> Iterator[str]:
    """An apt source with the packages that the nodes lack, served by this machine: lab hosts reach no other."""
    installed = lab.hosts["n1"].sh("cat /var/lib/dpkg/status")
    debs = Archive(system, work).missing([str(ensure_package(print).file), *further], installed, recommended=True)
    print(f"{system}: {len(debs)} packages to install, {sum(deb.stat().st_size for deb in debs) >> 20} MB")
    folder = debs[0].parent
    (folder / "Packages").write_text(run(["dpkg-scanpackages", "--multiversion", "."], folder))
    address = str(next(lab.topology.networks[MGMT].hosts()))
    serve = [sys.executable, "-u", "-m", "http.server", "--bind", address, "--directory", str(folder), "80"]
    with subprocess.Popen(
        [*netns.entering(lab.name), *serve], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as server:
        try:
            assert server.stdout is not None and server.stdout.readline().startswith(b"Serving")
            yield f"deb [trusted=yes] http://{address}/ ./"
        finally:
            server.terminate()


@contextmanager
def bare_lab(system, base, work):
    """n1 has the package, and all nodes can install from a Debian mirror."""
    (work / "bare.toml").write_text(TOPOLOGY.format(system, base))
    with fresh_lab(f"bare{base[-2:]}", str(work / "bare.toml")) as lab:
        lab.up(print)
        nodes = lab.with_role(HostRole.NODE)
        prepare(lab)
        with debian_mirror(lab, system, work) as source:
            use_mirror = f"echo '{source}' >/etc/apt/sources.list"
            in_parallel(lambda node: node.sh(use_mirror), nodes)
            # The others have no lists of packages yet: `hactl init` sees to that.
            nodes[0].sh("apt-get update", timeout_s=BOOT_S)
            yield lab


def assert_survives_its_server(lab):
    nodes, client = lab.with_role(HostRole.NODE), lab.hosts["c1"]
    writer = WritingClient(client)
    server = lab.hosts[status(nodes)["volumes"][0]["server"]]
    server.power.off()
    others = [node for node in nodes if node is not server]
    client.sh("echo more >>/mnt/v1/file", timeout_s=60)
    assert writer.end()["acknowledged"]
    server.power.on()
    server.command.wait_reachable(BOOT_S)
    wait_until(lambda: all(node["ready"] for node in status(others)["nodes"]), f"{server.name} to return", BOOT_S, 2)


@pytest.mark.parametrize("system", ["bookworm", "trixie"])
@pytest.mark.only("trixie")
def test_five_commands_lead_from_bare_hosts_to_a_volume_that_survives_its_server(
    system: str, tmp_path: Path, golden: Callable[[str, str], None]
) -> None:
    with bare_lab(system, "default", tmp_path) as lab:
        install = "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y open-iscsi"
        in_parallel(lambda node: node.sh(install, timeout_s=300), lab.with_role(HostRole.NODE))
        log_in_to_targets(lab)
        golden(str(PAGE), first_day(lab))
        assert_survives_its_server(lab)


def readme_commands():
    example = re.search(r"\$ (apt update .*?)\n```", (PAGE.parents[2] / "README.md").read_text(), re.DOTALL)[1]
    return [" ".join(command.replace("\\\n", "").split()) for command in example.split("\n$ ")]


@pytest.mark.alone
def test_the_first_example_of_the_readme_works_on_virtual_machines(tmp_path):
    """test_tutorial.py runs these commands in User-Mode Linux. The manual has a timing for emulated CPUs."""
    disks = " ".join(load("vm").volume.local_disks)
    with bare_lab("trixie", "vm", tmp_path) as lab:
        for command in readme_commands():
            command = command.replace("--timing virtual", "--timing slow").replace("n1:/dev/sdb n2:/dev/sdb", disks)
            done = lab.hosts["n1"].command.run(["sh", "-c", f"cd; exec 2>&1; {command}"], timeout_s=1800, check=False)
            print(f"{time.strftime('%T')} $ {command}\n{done.text[-1500:]}")
            assert done.status == 0, done.text[-4000:]
        wait_until(lambda: "on both n1 and n2" in lab.hosts["n3"].sh("hactl status"), "the first copy", 180, every_s=3)
        assert_clean_status(lab)
        lab.hosts["c1"].sh("mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt")
        lab.hosts["c1"].sh("echo text >/mnt/file && sync /mnt/file", timeout_s=120)
