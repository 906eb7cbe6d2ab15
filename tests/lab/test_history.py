"""The history is the same on every node, whatever each of them missed, and whatever the clocks show."""

from __future__ import annotations

import json
import os
import random
from typing import Any

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host
from hwlab.machines.topology import HostRole
from tests.lab.labs import power_cycle, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]
FAILOVERS = 10
AHEAD = "n2"


def history(node: Host) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(node.sh("hactl history --json"))
    return found


def set_ahead(host: Host) -> None:
    """After a power loss the clock is right again."""
    if host.name == AHEAD:
        host.sh("date --set='+1 day'")


def test_the_history_of_all_nodes_is_identical_after_ten_failovers() -> None:
    """In each a node has no power meanwhile: the server, or one that looks on while the volume moves."""
    seed = int(os.environ.get("SEED", random.randrange(1000)))
    print(f"SEED={seed}")
    chance = random.Random(seed)
    with served_lab("history") as lab:
        assert lab.topology.volume is not None
        volume, nodes = lab.topology.volume, lab.with_role(HostRole.NODE)
        set_ahead(lab.hosts[AHEAD])
        down: list[str] = []
        for number in range(FAILOVERS):
            server = status(nodes)["volumes"][0]["server"]
            others = [node for node in nodes if node.name != server]
            missing = [name for name in lab.hosts if name in {node.name for node in nodes} and name not in down]
            victim = lab.hosts[missing[0] if FAILOVERS - number <= len(missing) else chance.choice(nodes).name]
            down.append(victim.name)
            victim.power.off()
            if victim.name != server:
                target = next(node for node in others if node is not victim)
                lab.hosts[server].sh(f"until hactl volume move v1 {target.name} 2>&1; do sleep 0.5; done", timeout_s=60)
            left = [node for node in nodes if node is not victim]
            wait_until(lambda: status(left)["volumes"][0]["server"] not in (None, server), "another server")  # noqa: B023
            power_cycle(victim)
            set_ahead(victim)
            wait_until_serving(volume, nodes)
        assert {*down} == {node.name for node in nodes}
        wait_until(lambda: history(nodes[0]) == history(nodes[1]) == history(nodes[2]), "one history")
        found = history(nodes[0])
        print(nodes[0].sh("hactl history"))
        takeovers = [entry for entry in found if entry["kind"] == "takeover" and entry["verdict"] == "serving"]
        assert len(takeovers) >= FAILOVERS
        stalls = [entry["stall_ms"] for entry in takeovers[-FAILOVERS:]]
        assert all(stall is not None and 0 < stall < 60_000 for stall in stalls), "a day ahead: 86,400,000"
        lost = [entry["node"] for entry in found if entry["kind"] == "node" and entry["state"] == "lost"]
        assert {*lost} == {*down}
        nodes[0].sh("systemctl restart hactld")
        wait_until(lambda: status([nodes[0]]), "hactld to answer")
        wait_until(lambda: history(nodes[0]) == history(nodes[1]), "the same after a restart")
