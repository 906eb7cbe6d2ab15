"""Clients through a takeover: dead ones that nobody waits for, and hundreds at once."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from statistics import median
from typing import Any

import pytest

from hwlab.bench.pauses.events import start_crowd
from hwlab.cluster.setup import mount, status, wait_until
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from hwlab.runner.feed import wait
from tests.lab.labs import fail_over, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

ADDRESS = "10.77.1.50"
LOCK = """
import fcntl, os, sys, time
began = time.monotonic()
file = os.open(sys.argv[1], os.O_RDWR)
opened_s = time.monotonic() - began
try:
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    print("locked after", opened_s)
except OSError:
    print("refused after", opened_s)
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("clients", "crowd") as made:
        yield made


class Clients:
    """`many_clients.py` on c1, which has no mount of its own meanwhile: an idle client would delay all others."""

    def __init__(self, lab: Lab, *, count: int, opens: int, locks: int) -> None:
        self.host = lab.hosts["c1"]
        self.host.sh("! mountpoint --quiet /mnt/v1 || umount /mnt/v1")
        self.feed = start_crowd(self.host, server(lab), count=count, opens=opens, locks=locks)

    def check(self) -> list[dict[str, Any]]:
        """What each one saw so far."""
        before = len(self.feed.all("checked"))
        self.feed.send("check")
        assert wait(lambda: len(self.feed.all("checked")) > before, 120), self.feed.complaint
        return sorted(self.feed.all("checked")[-1]["rows"], key=lambda row: int(row["number"]))

    def on(self, number: int, *argv: str) -> str:
        """Run a command on one of them."""
        script = 'for p in $(pgrep python3); do [ "$(nsenter -t $p -u hostname)" = "$1" ] && echo $p; done'
        [pid, *_] = self.host.sh(script, f"many{number}", check=False).split()
        return self.host.command.run(["nsenter", "-t", pid, "-n", "-m", "-u", *argv], timeout_s=100).text

    def lock(self, number: int, name: str) -> str:
        return self.on(number, "python3", "-c", LOCK, f"/run/many/{number}/many/{name}")

    def end(self, lab: Lab) -> None:
        self.feed.send("stop")
        wait(lambda: self.feed.ended, 60)
        for row in clients(lab):
            if row["name"].startswith("many"):
                server(lab).sh(f"hactl client evict v1 {row['name']} --yes 2>&1")
        volume = lab.topology.volume
        assert volume is not None
        mount(self.host, volume)


def clients(lab: Lab) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = json.loads(server(lab).sh("hactl client list v1 --json"))
    return rows


def test_a_client_that_died_keeps_neither_its_locks_nor_the_others_waiting(lab: Lab) -> None:
    many = Clients(lab, count=4, opens=2, locks=1)
    many.on(2, "ip", "link", "set", "many2", "down")
    assert many.lock(0, "2.0").startswith("refused")
    print(server(lab).sh("hactl client evict v1 many2 --yes 2>&1"))
    assert many.lock(0, "2.0").startswith("locked")

    many.on(3, "ip", "link", "set", "many3", "down")
    old = server(lab)
    old.power.off()
    nodes = [node for node in lab.with_role(HostRole.NODE) if node is not old]
    # Until it is evicted, the volume waits for it alone.
    wait_until(lambda: (status(nodes)["volumes"][0]["nfs"] or {}).get("awaited") == ["many3 (10.77.1.55)"], "many3")
    print(nodes[0].sh("hactl status; hactl client evict v1 10.77.1.55 --yes 2>&1"))
    assert many.lock(0, "3.0").startswith("locked")
    assert many.lock(0, "1.0").startswith("refused")
    old.power.on()
    many.end(lab)


def test_a_slow_client_that_stalls_after_the_regular_grace_period_keeps_its_state(lab: Lab) -> None:
    many, node = Clients(lab, count=2, opens=150, locks=1), server(lab)
    netem = "tc qdisc replace dev many1 root netem"

    def volume():
        return status([node])["volumes"][0]

    many.on(1, *f"{netem} delay 200ms".split())
    node.sh("hactl volume move v1 --now", timeout_s=60)
    # The other client has 151 opens and locks. Sixty more take 12 s, which is longer than grace_s.
    wait_until(lambda: 211 <= (volume()["nfs"] or {}).get("states", 0) < 280, "a part of the slow client's reclaims")
    nfs = volume()["nfs"]
    assert (nfs["back"], len(nfs["awaited"])) == (1, 1)
    many.on(1, "sh", "-c", f"{netem} loss 100%; sleep 4; tc qdisc delete dev many1 root")
    wait_until(lambda: volume()["state"] == "serving", "the end of the grace period")
    assert sum(row["errors"] + row["stolen"] for row in many.check()) == 0
    assert "2 of 2 clients, 302 opens and locks" in server(lab).sh("hactl history --json")
    many.end(lab)


CLONES = f"""
set -e
link=$(ip -o route get {ADDRESS} | cut -d' ' -f3)
for host in 41 42; do
    ip netns add clone$host
    ip link add link $link name lan netns clone$host type macvlan mode bridge
    ip netns exec clone$host sh -ec "printf clone >/sys/fs/nfs/net/nfs_client/identifier
        ip address add 10.77.1.$host/24 dev lan; ip link set lan up"
    mkdir -p /run/clone$host
    nsenter --net=/run/netns/clone$host mount -t nfs4 -o vers=4.2,noac {ADDRESS}:/ /run/clone$host
done
"""


def test_cloned_clients_are_named(lab):
    client, primary = lab.hosts["c1"], server(lab)
    client.sh(CLONES, timeout_s=60)
    try:
        turns = itertools.cycle((41, 42))

        def cloned():
            client.sh(f"stat -f /run/clone{next(turns)}")
            return [row["clones"] for row in clients(lab) if row["clones"]]

        wait_until(lambda: cloned() == [["10.77.1.41", "10.77.1.42"]], "the clones in the list", 60)
        wait_until(lambda: status([primary])["volumes"][0]["nfs"]["cloned"], "the clones in the status", 30)
        for command in ("status --check", "doctor"):
            assert "identity of clone (10.77.1.41, 10.77.1.42)" in primary.sh(f"! hactl {command}", timeout_s=60)
    finally:
        client.sh("for name in clone41 clone42; do umount /run/$name; ip netns delete $name; done", timeout_s=60)
    primary.sh("hactl volume move v1", timeout_s=60)


def test_two_hundred_clients_keep_their_locks_and_are_back_when_the_forecast_says(lab: Lab) -> None:
    many, expected_ms, errors = Clients(lab, count=200, opens=50, locks=2), 0, []
    for _ in range(6):
        taken, rows = fail_over(lab), many.check()
        stalls = sorted(row["stall_ms"] for row in rows)
        print(f"all back after {taken.back_ms:.0f} ms, forecast {expected_ms} ms; {taken.steps['reclaim']}")
        print(f"longest write of each client: median {stalls[100]} ms, most {stalls[-1]} ms")
        assert taken.steps["reclaim"]["detail"] == "200 of 200 clients, 10400 opens and locks"
        assert sum(row["errors"] + row["stolen"] for row in rows) == 0
        errors += [abs(expected_ms / taken.back_ms - 1)] if expected_ms else []
        timing = json.loads(server(lab).sh("hactl timing --json"))
        [expected_ms] = [row["best_ms"] for row in timing if row["phase"] == "clients of v1 are back"]
    assert median(errors) <= 0.25
