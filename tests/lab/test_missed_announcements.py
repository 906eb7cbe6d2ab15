"""A client, or its router, misses the announcements of a new primary and keeps the old MAC address."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import pytest

from hwlab.cluster.extra_clients import extra_clients
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import end_process
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, history, locks, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

DEAF_S = 3.5
"""The new primary's kernel repeats its own ARP requests for 3 s, and those would also tell the client."""
PROMPT_S = 5
DROP_ARP_AND_ICMPV6 = "7,40 0 0 12,21 3 0 2054,21 0 3 34525,48 0 0 20,21 0 1 58,6 0 0 2,6 0 0 0"
CONTENDER = "import fcntl; fcntl.lockf(open('/mnt/v1/records', 'r+'), fcntl.LOCK_EX)"


@contextlib.contextmanager
def moved_unheard(lab: Lab, extra: str = "") -> Iterator[Host]:
    """Moves the volume, and yields the new primary. Until the block ends, the client or its router hears no neighbour
    discovery. It trusts its neighbour entry for minutes, as hardware routers do."""
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    deaf, link, inside = lab.hosts.get("r1", lab.hosts["c1"]), extra or "lan", f"-n {extra}" if extra else ""
    floating = str(lab.topology.volume.address).partition("/")[0]
    deaf.sh(f"""set -e
        ip {inside} ntable change name {"ndisc" if ":" in floating else "arp"}_cache dev {link} base_reachable 600000
        ip {inside} neighbour change {floating} dev {link} nud reachable
        tc {inside} qdisc add dev {link} clsact
        tc {inside} filter add dev {link} ingress bpf direct-action bytecode '{DROP_ARP_AND_ICMPV6}'""")
    try:
        server(lab).sh("hactl volume move v1", timeout_s=90)
        yield server(lab)
    finally:
        deaf.sh(f"tc {inside} qdisc delete dev {link} clsact")


def reported(node: Host) -> bool:
    return any("no awaited client has returned" in problem for problem in status([node])["volumes"][0]["problems"])


def wait_for_reclaim(primary: Host) -> None:
    began_s = time.monotonic()
    wait_until(lambda: locks(primary) >= 1, "the client to reclaim its lock", PROMPT_S)
    print(f"the client was back after {time.monotonic() - began_s:.1f} s")


class TestOnOneNetwork:
    @pytest.fixture(scope="class")
    @staticmethod
    def lab() -> Iterator[Lab]:
        with served_lab("missed") as made:
            yield made

    def test_the_client_returns_promptly_and_a_contender_does_not_get_its_lock(self, lab):
        with extra_clients(LabStage(lab), 1) as [extra]:
            writer = WritingClient(lab.hosts["c1"], f"{extra.mount_point}/records")
            contender = lab.hosts["c1"].command.start(["python3", "-c", CONTENDER])
            with moved_unheard(lab, extra.name) as primary:
                time.sleep(DEAF_S)
                assert not locks(primary)
            wait_for_reclaim(primary)
            wait_until_serving(lab.topology.volume, [primary])
            assert contender.poll() is None
            assert writer.end()["acknowledged"]
            contender.communicate(timeout=60)
            assert contender.returncode == 0

    def test_the_grace_period_continues_while_no_client_arrives(self, lab):
        writer = WritingClient(lab.hosts["c1"])
        with moved_unheard(lab) as primary:
            wait_until(lambda: reported(primary), "the problem in the status", 20)
        wait_for_reclaim(primary)
        assert writer.end()["acknowledged"]
        wait_until(lambda: not reported(primary), "the problem to clear", PROMPT_S)

    def test_a_client_that_misses_the_grace_period_is_reported_and_still_called(self, lab):
        holder = lab.hosts["c1"].command.start(["flock", "/mnt/v1/held", "-c", "while df /mnt/v1; do sleep 1; done"])
        wait_until(lambda: locks(server(lab)), "the lock")
        with moved_unheard(lab) as primary:
            wait_until(lambda: any(entry.get("no_client_returned") for entry in history(primary)), "the history", 45)
            shown = primary.sh("! hactl status --check && hactl history")
            print(shown)
            assert "NO CLIENT RETURNED" in shown and reported(primary)
        wait_until(lambda: not reported(primary), "the client to return", 2 * PROMPT_S)
        end_process(holder)


@pytest.mark.parametrize("topology", ["router", "ipv6"])
def test_the_client_returns_promptly_with_its_lock(topology):
    with served_lab("missed", topology) as lab:
        writer = WritingClient(lab.hosts["c1"])
        with moved_unheard(lab) as primary:
            time.sleep(DEAF_S)
            assert not locks(primary)
        wait_for_reclaim(primary)
        assert writer.end()["acknowledged"]
