"""Dormant clients on a real kernel. The drill `sleepers` has the races with failovers."""

from __future__ import annotations

import json
import subprocess

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import allow_older_releases, status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import served_lab, server, wait_until_dormant

pytestmark = [pytest.mark.lab, pytest.mark.long]

CODE = "/usr/lib/hactl"
APPLICATION = """
import fcntl, os, sys
file = os.open("/mnt/v1/kept", os.O_RDWR | os.O_CREAT)
for line in sys.stdin:
    exec(line)
    print("done", flush=True)
"""


class Site:
    """A client with one open file, which does only what the test says."""

    def __init__(self, lab):
        self.lab, self.nodes = lab, lab.with_role(HostRole.NODE)
        self.process = lab.hosts["c1"].command.start(["python3", "-c", APPLICATION], stdin=subprocess.PIPE)

    def do(self, code):
        self.process.stdin.write(code.encode() + b"\n")
        self.process.stdin.flush()
        assert self.process.stdout.readline() == b"done\n"

    def dormant(self):
        return [row["dormant"] for row in json.loads(server(self.lab).sh("hactl client list v1 --json"))] == [True]

    def move(self, to=None):
        old = server(self.lab)
        to = to or next(node for node in self.nodes if node is not old)
        old.sh(f"until hactl volume move v1 {to.name} 2>&1; do sleep 0.5; done", timeout_s=120)
        wait_until_serving(self.lab.topology.volume, self.nodes)
        assert server(self.lab) is to

    def lock_survives_a_move(self):
        """Linux refuses I/O under a lock that it could not reclaim."""
        self.do("fcntl.lockf(file, fcntl.LOCK_EX)")
        self.move()
        self.do("os.write(file, b'x'); os.fsync(file); fcntl.lockf(file, fcntl.LOCK_UN)")


@pytest.fixture(scope="module")
def site():
    with served_lab("idle") as lab:
        allow_older_releases(lab, print)
        made = Site(lab)
        made.do("pass")
        yield made


def test_a_move_does_not_wait_for_a_dormant_client_which_loses_nothing(site):
    """The client cannot come back, and a grace period would outlast the move's timeout."""
    client = site.lab.hosts["c1"]
    server(site.lab).sh("hactl volume set v1 --grace-s 600 2>&1", timeout_s=120)
    site.do("os.write(file, b'unwritten')")
    wait_until_dormant(site.lab)
    client.sh("ip route add blackhole 10.77.1.50")
    site.move()
    assert status(site.nodes)["volumes"][0]["state"] == "serving"
    client.sh("ip route del blackhole 10.77.1.50")
    site.do("os.fsync(file)")
    assert server(site.lab).sh("cat /srv/v1/export/kept") == "unwritten"
    server(site.lab).sh("hactl volume set v1 --grace-s 10 2>&1", timeout_s=120)


def test_an_idle_client_that_holds_a_lock_is_named(site):
    site.do("fcntl.lockf(file, fcntl.LOCK_EX)")
    node, text = site.nodes[0], "c1 (10.77.1.21) is idle and holds a lock"
    wait_until(lambda: text in node.sh("hactl status", check=False), "the status to name the client", 60)
    assert text in node.sh("hactl doctor", check=False, timeout_s=120) and not site.dormant()
    print(node.sh("hactl status --check"))
    site.do("fcntl.lockf(file, fcntl.LOCK_UN)")


@pytest.mark.parametrize("restart", ["systemctl restart hactld", "pkill -KILL hactl-recorder"])
def test_a_client_that_was_dormant_during_a_restart_keeps_its_next_lock(site, restart):
    wait_until_dormant(site.lab)
    server(site.lab).sh(restart)
    wait_until_serving(site.lab.topology.volume, site.nodes)
    site.lock_survives_a_move()


def test_hactld_of_the_previous_release_and_of_this_one_replace_each_other_under_a_running_server(site):
    """Installing a package would move the volume away first, so the test swaps the code by hand."""
    node = next(node for node in site.nodes if node is not server(site.lab))
    node.sh(f"cp -a {CODE} {CODE}.other")
    inject("previous-release", node)
    swap = f"mv {CODE} {CODE}.x && mv {CODE}.other {CODE} && mv {CODE}.x {CODE}.other && systemctl restart hactld"
    site.move(node)
    site.do("os.fstatvfs(file)")
    node.sh(swap)
    wait_until_serving(site.lab.topology.volume, site.nodes)
    wait_until_dormant(site.lab)
    assert server(site.lab) is node
    node.sh(swap)
    wait_until_serving(site.lab.topology.volume, site.nodes)
    assert server(site.lab) is node
    site.lock_survives_a_move()
    inject("this-release", node)
    wait_until_serving(site.lab.topology.volume, site.nodes)


def test_no_client_is_dormant_with_the_export_option(site):
    wait_until_dormant(site.lab)
    server(site.lab).sh("hactl volume set v1 --clients 10.77.1.0/24,no_root_squash,no_dormancy 2>&1", timeout_s=120)
    site.do("os.fstatvfs(file)")
    node = server(site.lab)
    renewed = "grep -q 'last renew: [01]$' /run/hactl/nfs/v1/nfsd/clients/*/info"
    node.sh(f"for n in 1 2; do while {renewed}; do sleep 0.2; done; until {renewed}; do sleep 0.2; done; done")
    assert not site.dormant()
