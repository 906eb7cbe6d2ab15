"""The same first day on hosts that have ssh, a login to the target, and nothing else: apt brings what hactl needs."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from hwlab.cluster.setup import status, wait_until
from hwlab.image.archive import Archive, run
from hwlab.image.package import ensure_package
from hwlab.machines import netns
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import MGMT, HostRole
from tests.lab.labs import WritingClient, fresh_lab
from tests.lab.test_first_day import PAGE, first_day, prepare

pytestmark = [pytest.mark.lab, pytest.mark.long]

TOPOLOGY = """
base = "default"
name = "bare"
without = ["volume"]
hosts.n1.system = "{0}"
hosts.n2.system = "{0}"
hosts.n3.system = "{0}"
"""


@contextmanager
def debian_mirror(lab: Lab, system: str, work: Path) -> Iterator[str]:
    """An apt source with the packages that the nodes lack, served by this machine: lab hosts reach no other."""
    installed = lab.hosts["n1"].sh("cat /var/lib/dpkg/status")
    debs = Archive(system, work).missing([str(ensure_package(print).file)], installed, recommended=True)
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


@pytest.mark.parametrize("system", ["bookworm", "trixie"])
def test_five_commands_lead_from_bare_hosts_to_a_volume_that_survives_its_server(
    system: str, tmp_path: Path, golden: Callable[[str, str], None]
) -> None:
    (tmp_path / "bare.toml").write_text(TOPOLOGY.format(system))
    with fresh_lab("bare", str(tmp_path / "bare.toml")) as lab:
        lab.up(print)
        nodes, client = lab.with_role(HostRole.NODE), lab.hosts["c1"]
        prepare(lab)
        with debian_mirror(lab, system, tmp_path) as source:
            use_mirror = f"echo '{source}' >/etc/apt/sources.list; rm /etc/apt/apt.conf.d/99mmdebstrap"
            in_parallel(lambda node: node.sh(use_mirror), nodes)
            # The others have no lists of packages yet: `hactl init` sees to that.
            nodes[0].sh("apt-get update", timeout_s=60)
            golden(str(PAGE), first_day(lab))
        writer = WritingClient(client)
        server = lab.hosts[status(nodes)["volumes"][0]["server"]]
        server.power.off()
        others = [node for node in nodes if node is not server]
        client.sh("echo more >>/mnt/v1/file", timeout_s=60)
        assert writer.end()["acknowledged"]
        server.power.on()
        server.command.wait_reachable(120)
        wait_until(lambda: all(node["ready"] for node in status(others)["nodes"]), f"{server.name} to return", 120)
