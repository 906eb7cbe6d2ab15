"""Two nodes and a witness LUN, on a lab of real kernels and LIO."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from hwlab.cluster.setup import CONFIG, serve
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import assert_valid, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

ROUNDS = 6


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("twonodes", "two") as made:
        yield made


@pytest.mark.parametrize("name", ["two-node-split", "kill-primary"])
def test_a_drill_of_two_nodes_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name)


def test_the_witness_is_shown_and_cannot_be_made_a_volume(lab: Lab) -> None:
    serve(lab, print)
    node, witness = lab.hosts["n1"], lab.disks["w1"].device
    shown = json.loads(node.sh("hactl witness show --json"))
    assert [lun["reachable"] for lun in shown["luns"]] == [True]
    assert shown["used_by"] == []
    add = ["hactl", "volume", "add", "v2", witness, "--address", "10.77.1.51/24", "--format"]
    refused = node.command.run([*add, "--clients", "10.77.1.0/24"], timeout_s=60, check=False)
    assert refused.status == 1 and b"not empty" in refused.stderr, refused.stderr
    refused = node.command.run(["hactl", "witness", "add", lab.disks["v1"].device], timeout_s=60, check=False)
    assert refused.status == 1, "a volume's disk is no witness"


def test_of_two_nodes_that_claim_at_once_from_the_same_epoch_one_wins(lab: Lab) -> None:
    """fencing/acquisition/witness.py on LIO. hactld continues to read meanwhile, as it does."""

    def claims(host: Host) -> list[dict[str, Any]]:
        host.command.put({"/root/claim_guest.py": Path(__file__).with_name("claim_guest.py")})
        claim = f"python3 /root/claim_guest.py {lab.disks['w1'].device} {CONFIG} {ROUNDS} 2"
        rounds: list[dict[str, Any]] = json.loads(host.sh(claim, timeout_s=90))
        return rounds

    by_epoch: dict[int, list[dict[str, Any]]] = {}
    for rounds in in_parallel(claims, lab.with_role(HostRole.NODE)):
        for each in rounds:
            by_epoch.setdefault(each["from"], []).append(each)
    raced = [pair for pair in by_epoch.values() if len(pair) == 2]
    assert len(raced) >= ROUNDS // 2, by_epoch
    for pair in raced:
        assert [each["won"] > 0 for each in pair].count(True) == 1, pair
        assert all(each["stands"] for each in pair if each["won"]), pair
