"""Daily operation: drains, timing changes, repeated commands and the report."""

import io
import json
import tarfile

import pytest

from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_valid, lapses, power_cycle, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def booted():
    with served_lab("operation") as made:
        yield made


@pytest.fixture
def lab(booted):
    serve(booted, print)
    return booted


def changed(host, command):
    return json.loads(host.sh(f"hactl {command} --json", timeout_s=120))["changed"]


def test_a_drained_node_stays_drained_through_its_reboot_and_a_change_of_leader(lab):
    nodes, drained = lab.with_role(HostRole.NODE), server(lab)
    others = [node for node in nodes if node is not drained]

    def only_drained():
        now = status([drained])
        reasons = {node["name"]: node["reasons"] for node in now.get("nodes", []) if node["reasons"]}
        return reasons == {drained.name: ["drained"]} and now["volumes"][0]["state"] == "serving"

    assert [changed(others[0], f"node drain {drained.name}") for _ in range(2)] == [True, False]
    power_cycle(drained)
    wait_until(only_drained, "the node to return", 120)
    before = status(nodes)
    power_cycle(lab.hosts[before["leader"]])
    wait_until(only_drained, "the old leader to return", 120)
    assert status(nodes)["term"] > before["term"] and server(lab) is not drained
    assert [changed(others[1], f"node resume {drained.name}") for _ in range(2)] == [True, False]
    wait_until(lambda: all(node["ready"] for node in status(nodes)["nodes"]), "all nodes to be ready")


def test_the_timing_changes_while_a_client_writes_and_the_next_failover_follows_it(lab):
    nodes, primary = lab.with_role(HostRole.NODE), server(lab)
    before, writer = (status(nodes)["volumes"][0]["epoch"], lapses(primary)), WritingClient(lab.hosts["c1"])
    assert [changed(nodes[2], "config set overdue_ms=1600 lease_ms=2.5s") for _ in range(2)] == [True, False]
    written = writer.end()
    print("longest pause:", max(written["stalls"], default=0))
    assert written["errors"] == [] and (status(nodes)["volumes"][0]["epoch"], lapses(primary)) == before
    assert all("lease_ms = 2500\n" in node.sh("hactl config check && hactl config show") for node in nodes)
    assert_valid(lab, "kill-primary")
    assert changed(nodes[0], "config set overdue_ms=800 lease_ms=1700")


def test_a_second_run_of_each_command_changes_nothing(lab):
    node, state = lab.hosts["n1"], status(lab.with_role(HostRole.NODE))
    backup = state["volumes"][0]["next"]
    follower = next(name for name in ("n1", "n2", "n3") if name != state["leader"])
    wwid = "3" + lab.disks["v1"].wwid.removeprefix("naa.").upper()
    for command in (
        f"volume move v1 {backup}",
        "volume set v1 --threads 12 --grace-s 1m --node n1,n2,n3",
        "export add v1 /home '10.77.1.0/24(rw)'",
        "export remove v1 /home",
        "maintenance on",
        "maintenance off",
        "volume stop v1",
        "volume start v1",
        "volume rename v1 v2",
        "volume stop v2",
        "volume remove v2 --wipe --yes",
        f"volume add v3 {wwid} --fs EXT4 --address 10.77.1.60/24 --clients 10.77.1.0/24 --format",
        f"fence {follower} --yes",
        f"unfence {follower}",
    ):
        assert [changed(node, command) for _ in range(2)] == [True, False], command
    assert node.sh("hactl keys sda") == node.sh(f"hactl keys {wwid}")


def test_the_report_has_the_journals_of_all_nodes_and_no_key(booted):
    node = booted.hosts["n2"]
    key = node.sh("cat /etc/hactl/cluster.key").strip()
    node.sh('systemd-run --unit hactl-careless echo "$1"', key)
    wait_until(lambda: key in node.sh("journalctl --unit hactl-careless"), "the key to be in the journal", 30)
    node.sh("hactl report /root/report.tgz --since 1h", timeout_s=300)
    with tarfile.open(fileobj=io.BytesIO(node.command.run(["cat", "/root/report.tgz"]).stdout)) as archive:
        files = {each.name.removeprefix("hactl-report/"): archive.extractfile(each).read().decode() for each in archive}
    assert all(f"hactld of {name} is up" in files[f"{name}/hactl.log"] for name in ("n1", "n2", "n3"))
    assert json.loads(files["status.json"])["quorum"] and "hosts checked" in files["doctor.txt"]
    assert files["missing.txt"] == "" and "[removed]" in files["n2/hactl.log"]
    assert [name for name, text in files.items() if key in text] == []
