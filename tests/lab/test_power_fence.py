"""Power fencing with fence_ipmilan against a management controller that switches the lab's hosts."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.protocols import Lab, PowerState
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_valid, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("power", "power") as made:
        yield made


def test_the_drill_is_valid_and_the_history_says_who_fenced(lab: Lab) -> None:
    assert_valid(lab, "power-fence")
    assert "power" in [takeover.get("fenced") for takeover in json.loads(lab.hosts["n2"].sh("hactl history --json"))]
    assert "FAILED" not in lab.hosts["n2"].sh("hactl history")


def test_by_hand_a_backup_is_switched_off_and_on_again(lab: Lab) -> None:
    serve(lab, print)
    now = status([lab.hosts["n1"]])
    leader = lab.hosts[now["leader"]]
    backup = next(name for name in ("n1", "n2", "n3") if name not in (now["leader"], now["volumes"][0]["server"]))
    assert "power=confirmed" in leader.sh(f"hactl fence {backup} --level power --yes 2>&1", timeout_s=200)
    assert lab.hosts[backup].power.state() is PowerState.OFF
    leader.sh(f"hactl unfence {backup} --power-on")
    serve(lab, print)
    assert lab.hosts[backup].power.state() is PowerState.ON


def test_nobody_waits_for_a_client_that_lost_its_power_with_the_server(lab: Lab) -> None:
    """Its locks would keep the others from opening files for `grace_s`."""
    serve(lab, print)
    nodes = lab.with_role(HostRole.NODE)
    nodes[0].sh("hactl volume set v1 --grace-s 60 2>&1", timeout_s=100)
    volume, client = status(nodes)["volumes"][0], lab.hosts["c1"]
    old = lab.hosts[volume["server"]]
    user = next(node for node in nodes if node.name not in (volume["server"], volume["next"]))
    user.sh("mkdir -p /mnt/other && mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt/other")
    WritingClient(client)
    wait_until(lambda: status(nodes)["volumes"][0]["nfs"]["states"] == 2, "the client's address to be recorded")
    in_parallel(lambda host: host.power.off(), [old, client])
    user.sh("touch /mnt/other/new", timeout_s=100)
    takeover = json.loads(user.sh("hactl history --json"))[-1]
    took_ms = {step["name"]: round(step["end_unix_ms"] - step["start_unix_ms"]) for step in takeover["steps"]}
    print(took_ms, user.sh("hactl history | tail -3; hactl client list"))
    assert takeover["epoch"] > volume["epoch"]
    assert took_ms["reclaim"] < 30_000
    user.sh("umount /mnt/other")
    in_parallel(lambda host: host.power.on(), [old, client])
    serve(lab, print)


def test_an_administrator_confirms_what_no_agent_can(lab):
    serve(lab, print)
    nodes, old = lab.with_role(HostRole.NODE), server(lab)
    others = [node for node in nodes if node is not old]
    agent = "/usr/sbin/fence_ipmilan"
    in_parallel(lambda node: node.sh(f"mount --bind /bin/false {agent}"), others)
    assert "not off" in others[0].sh(f"! hactl node confirm-off {old.name} --yes 2>&1")
    old.power.off()
    wait_until(lambda: "not known to be off" in str(status([lab.hosts[leader(others)]])), "the agent to fail", 60)
    assert status(others)["volumes"][0]["server"] is None
    confirm = f"hactl node confirm-off {old.name} --yes"
    wait_until(lambda: others[0].command.run(confirm.split(), check=False).status == 0, "the lease to end")
    lab.hosts["c1"].sh("echo more >/mnt/v1/confirmed", timeout_s=60)
    assert "already known" in others[1].sh(confirm)
    in_parallel(lambda node: node.sh(f"umount {agent}"), others)


def leader(nodes):
    return status(nodes)["leader"] or nodes[0].name


def test_a_node_comes_and_goes_with_its_agent_while_power_fencing_stays_on(lab: Lab) -> None:
    serve(lab, print)
    nodes, add = lab.with_role(HostRole.NODE), "hactl node add n4 --address 10.77.1.14"
    assert "--agent" in nodes[0].sh(f"! {add} 2>&1")
    nodes[0].sh(f"{add} --agent agent=fence_ipmilan --agent options='{{ ip = \"127.0.0.1\" }}'", timeout_s=120)
    assert all('node = "n4"' in node.sh("hactl config show") for node in nodes)
    nodes[0].sh("hactl node remove n4", timeout_s=120)
    for shown in (node.sh("hactl config show") for node in nodes):
        assert '"n4"' not in shown and '"power"' in shown
