"""The packet test of `hactl doctor`: its rules, and its packets between network namespaces of this kernel."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from fs.shared.decode import structure
from hactl.cli.hosts import doctor
from hactl.doctor.reach import LinkFacts, LinkTest, NeighbourFacts, judge_links, link_tests, moved_volumes
from hactl.errors import RequestRefused
from hactl.protocol.status import VolumeStatus
from tests.hactl.doctor.test_rules import HEALTHY, VOLUME

FLOATING, GATEWAY = "192.0.2.50", "192.0.2.1"
NODES = {"n1": "192.0.2.11", "n2": "192.0.2.12", "n3": "192.0.2.13"}
HOSTS = {name: replace(HEALTHY, networks=("fe80::1/64", f"{address}/24")) for name, address in NODES.items()}
SERVED = replace(VOLUME, address=f"{FLOATING}/24", state="serving", server="n1")
SILENT = {"answers_link": False, "answers_host": False, "echo_bytes": 0}


def verdicts(
    changes: Mapping[tuple[str, str], Mapping[str, object]], nodes: int = 3, after: VolumeStatus = SERVED
) -> dict[str, str]:
    """The result and the findings of each node. `changes` is keyed by node and neighbour; "*" stands for all."""
    hosts = dict(list(HOSTS.items())[:nodes])
    tests = {name: link_tests(name, hosts, [SERVED]) for name in hosts}

    def neighbour(node: str, address: str) -> NeighbourFacts:
        facts = {"address": address, "gateway": address == GATEWAY, "answers_link": True, "answers_host": True}
        facts["echo_bytes"] = 0 if address == FLOATING else 1500
        for (asker, asked), change in changes.items():
            facts |= change if asker in (node, "*") and asked in (address, "*") else {}
        return structure(NeighbourFacts, facts)

    answers = {
        node: {
            test.address: LinkFacts(
                interface="eth0",
                mac="02:00:00:00:00:01",
                mtu=1500,
                neighbours=tuple(neighbour(node, address) for address in (*test.neighbours, GATEWAY)),
            )
        }
        for node, [test] in tests.items()
    }
    rows, found = judge_links(tests, answers, moved_volumes([SERVED], [after]))
    return {row.node: " ".join([row.result, *(f.check for f in found if f.nodes == (row.node,))]) for row in rows}


def test_a_node_asks_the_other_nodes_and_the_floating_ip_unless_it_serves_that() -> None:
    assert [test.neighbours for test in link_tests("n1", HOSTS, [SERVED])] == [(NODES["n2"], NODES["n3"])]
    assert [test.neighbours for test in link_tests("n2", HOSTS, [SERVED])] == [(NODES["n3"], NODES["n1"], FLOATING)]


def test_a_shared_address_on_a_loopback_interface_is_not_asked():
    hosts = {name: replace(host, networks=("192.0.2.60/32", *host.networks)) for name, host in HOSTS.items()}
    assert link_tests("n1", hosts, [SERVED]) == link_tests("n1", HOSTS, [SERVED])


def test_an_ambiguous_interface_is_a_finding():
    facts = {f"{FLOATING}/24": LinkFacts(suitable=("eth0", "eth1"))}
    _, found = judge_links({"n1": link_tests("n1", HOSTS, [SERVED])}, {"n1": facts})
    assert (found[0].check, "eth0 and eth1" in found[0].says) == ("link-ambiguous", True)


def test_each_floating_ip_is_tested_on_the_nodes_that_may_serve_it() -> None:
    volume = replace(SERVED, address="192.0.2.60/24,192.0.2.50/24,198.51.100.50/24", nodes=("n1", "n2"))
    assert [test.address for test in link_tests("n2", HOSTS, [volume])] == ["192.0.2.60/24", "192.0.2.50/24"]
    assert link_tests("n3", HOSTS, [volume]) == []


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, "ok"),
        ({("n3", "*"): {"answers_link": False}}, "failed link-dropped"),
        ({("n3", "*"): SILENT, ("*", NODES["n3"]): SILENT}, "failed link-network"),
        ({("n3", FLOATING): SILENT}, "failed link-network"),
        ({("n3", GATEWAY): SILENT}, "failed link-network"),
        ({("n3", "*"): {"echo_bytes": 1400}, ("*", NODES["n3"]): {"echo_bytes": 1400}}, "failed link-mtu"),
        ({("n3", GATEWAY): {"echo_bytes": 1400}}, "failed link-mtu"),
        ({("n3", "*"): {"echo_bytes": 0}}, "unknown link-unknown"),
    ],
)
def test_only_the_node_with_the_fault_is_reported(changes: dict[tuple[str, str], dict], expected: str) -> None:
    assert verdicts(changes) == {"n1": "ok", "n2": "ok", "n3": expected}


def test_silence_is_never_ok() -> None:
    assert verdicts({("*", "*"): SILENT}, nodes=1) == {"n1": "unknown link-unknown"}
    assert set(verdicts({("*", "*"): SILENT}, nodes=2).values()) == {"failed link-network"}
    assert set(verdicts({("*", GATEWAY): SILENT}).values()) == {"unknown link-unknown"}


def test_a_move_during_the_test_is_not_taken_for_a_wrong_vlan() -> None:
    found = verdicts({("n3", FLOATING): SILENT}, after=replace(SERVED, server="n3"))
    assert found == {"n1": "ok", "n2": "ok", "n3": "unknown link-unknown"}


def test_the_result_of_a_node_that_refuses_the_test_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RequestRefused("this preflight is not running on n2")

    monkeypatch.setattr(doctor, "trial", refuse)
    tests = {"n2": link_tests("n2", HOSTS, [SERVED])}
    rows, found = judge_links(tests, {"n2": doctor._links("n2", tests["n2"])})
    text = doctor._text(found, [], rows, [], 1)
    assert "sent no test packets" in text and text.endswith(
        "no problem found; the result of 1 of the packet tests is unknown."
    )


# A host with the link of volume v1, and one neighbour. All of it exists only in the namespaces of this script.
NETWORK = """
mount -t tmpfs none /run
ip netns add neighbour && ip netns add hactl-v1
ip link add eth0 type veth peer name port netns neighbour
ip link add service link eth0 address 02:00:00:00:00:50 netns hactl-v1 type macvlan mode bridge
ip netns exec hactl-v1 sh -c 'echo 1 >/proc/sys/net/ipv6/conf/service/addr_gen_mode'
ip address add {own} dev eth0 {nodad} && ip link set eth0 up
ip -n neighbour address add {other} dev port {nodad} && ip -n neighbour link set port up
ip -n hactl-v1 link set service up
drop() {{ tc -n neighbour qdisc add dev port clsact; tc -n neighbour filter add dev port $1 bpf da bytecode "$2"; }}
{fault}
"$@"
ip -n neighbour -json neighbour show
"""
FAMILIES = {"ipv4": ("192.0.2.{}", 24, ""), "ipv6": ("2001:db8::{}", 64, "nodad")}
DROP_IF = "4,{},{},6 0 0 2,6 0 0 0"
FAULTS = {
    "none": ("", (True, True, 1500)),
    "frames from the link": (f"drop ingress '{DROP_IF.format('32 0 0 8', '21 0 1 80')}'", (False, True, 1500)),
    "frames to the link": (f"drop egress '{DROP_IF.format('32 0 0 2', '21 0 1 80')}'", (False, True, 1500)),
    "large frames to the host": (f"drop egress '{DROP_IF.format('128 0 0 0', '37 0 1 1414')}'", (True, True, 1400)),
    "all frames": ("drop ingress '1,6 0 0 2'", (False, False, 0)),
}


@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("family", FAMILIES)
def test_real_packets_show_what_a_port_drops(family: str, fault: str) -> None:
    (pattern, prefix, nodad), (plant, expected) = FAMILIES[family], FAULTS[fault]
    own, other, floating = (f"{pattern.format(number)}/{prefix}" for number in (11, 12, 50))
    test = LinkTest(volume="v1", address=floating, neighbours=(pattern.format(12),))
    script = NETWORK.format(own=own, other=other, nodad=nodad, fault=plant)
    command = [sys.executable, "-m", "hactl.doctor._reach", json.dumps([asdict(test)])]
    argv = ["unshare", "--net", "--mount", "sh", "-ec", script, "sh", *command]
    answer, cache = subprocess.check_output(argv, cwd=Path(__file__).parents[3], timeout=60).splitlines()

    [found] = structure(LinkFacts, json.loads(answer)[floating]).neighbours
    assert (found.answers_link, found.answers_host, found.echo_bytes) == expected
    with_link_mac = {each["dst"] for each in json.loads(cache) if each.get("lladdr") == "02:00:00:00:00:50"}
    assert with_link_mac <= {"fe80::ff:fe00:50"}
    assert pattern.format(50) not in {each["dst"] for each in json.loads(cache)}
