"""hactl's records of a volume's clients: no client reaches them, every node finds them, and locks survive."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import allow_older_releases, status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, beside_the_export, locks, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]


class Volume:
    """v1, and a client that writes to it under a lock."""

    def __init__(self, lab: Lab) -> None:
        assert lab.topology.volume is not None
        self.lab, self.served = lab, lab.topology.volume
        self.nodes = lab.with_role(HostRole.NODE)
        self.writer = WritingClient(lab.hosts["c1"])

    def server(self) -> Host:
        return self.lab.hosts[status(self.nodes)["volumes"][0]["server"]]

    def move(self, to: str) -> None:
        """It may have to be ready first."""
        print(self.lab.hosts["n1"].sh(f"until hactl volume move v1 {to} 2>&1; do sleep 0.5; done", timeout_s=60))
        assert self.server().name == to
        self.keeps_its_lock()

    def kill(self) -> None:
        """The client goes on at another node."""
        old = self.server()
        old.power.off()
        wait_until(lambda: status(self.nodes)["volumes"][0]["server"] not in (None, old.name), "another server")
        self.keeps_its_lock()
        old.power.on()
        wait_until_serving(self.served, self.nodes)

    def keeps_its_lock(self) -> None:
        server = self.server()
        wait_until(lambda: locks(server) == 1, "the client's lock to be reclaimed", 20)
        print(server.name, server.sh("hactl history --volume v1 | tail -20; cat /run/hactl/nfs/v1/*.log", check=False))

    def recorder(self) -> list[str]:
        """Who records its clients, and what lies on its file system."""
        found = "cat /proc/[0-9]*/comm | grep -x 'hactl-recorder\\|nfsdcld'; ls -A /srv/v1"
        return self.server().sh(found).split()


@pytest.fixture(scope="module")
def volume() -> Iterator[Volume]:
    with served_lab("records") as lab:
        allow_older_releases(lab, print)
        yield Volume(lab)


APART = ["hactl-recorder", "export", "lost+found"]


def test_a_lock_survives_moves_and_kills(volume: Volume) -> None:
    assert volume.recorder() == APART
    volume.move(next(node.name for node in volume.nodes if node is not volume.server()))
    volume.kill()
    server = volume.server()
    server.sh("systemctl restart hactld")
    wait_until_serving(volume.served, volume.nodes)
    assert volume.recorder() == APART and volume.server() is server
    volume.kill()


def test_a_lock_survives_moves_to_the_previous_release_and_back(volume: Volume) -> None:
    first = volume.server()
    second = next(node for node in volume.nodes if node is not first)
    inject("previous-release", second)
    for node in (second, first):
        volume.move(node.name)
        assert volume.recorder() == APART
    inject("this-release", second)
    wait_until_serving(volume.served, volume.nodes)


def test_no_client_reaches_them(volume: Volume) -> None:
    """Not even a host whose root has all rights. Last: what it does confuses the client's own kernel."""
    assert volume.recorder() == APART
    plant = "umask 077; echo secret >/srv/v1/planted && sync && stat --format=%i /srv/v1/planted"
    planted = volume.server().sh(plant).strip()
    assert beside_the_export(volume.lab.hosts["c1"]) == {planted: ["read", "write"]}
    volume.server().sh("rm /srv/v1/planted")
