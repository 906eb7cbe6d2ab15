"""Four nodes and a witness LUN, on a lab of real kernels and LIO."""

import json

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]


def test_a_client_goes_on_writing_when_two_nodes_fail_and_the_leader_is_not_the_first_of_the_others():
    with served_lab("fournodes", "four") as lab:
        nodes, client = lab.with_role(HostRole.NODE), lab.hosts["c1"]
        for _ in nodes:
            if (leader := status(nodes)["leader"]) == "n2":
                break
            lab.hosts[leader].sh("systemctl stop hactl-nodewatch")
            others = [node for node in nodes if node.name != leader]
            wait_until(lambda: status(others).get("leader") not in (None, leader), "another leader")  # noqa: B023
            lab.hosts[leader].sh("systemctl start hactl-nodewatch hactld")
            wait_until_serving(lab.topology.volume, nodes)
        assert status(nodes)["leader"] == "n2"

        writer = WritingClient(client)
        for name in ("n3", "n4"):
            lab.hosts[name].power.off()
        survivors = nodes[:2]
        wait_until(lambda: json.loads(nodes[0].sh("hactl witness show --json"))["used_by"], "a claim of the witness")
        client.sh("dd if=/dev/zero of=/mnt/v1/afterwards bs=4k count=100 oflag=sync", timeout_s=60)
        assert writer.end()["acknowledged"]
        assert status(survivors)["leader"] == "n2"
