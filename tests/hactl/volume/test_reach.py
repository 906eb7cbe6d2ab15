"""Which node counts as cut off from the client network, for each pattern of answers."""

import random

import pytest

from fs.model import LinkAnswers
from hactl.volume.health.reach import FRAMES_MAX, PRIMARY_ROUNDS, ClientLink, round_ms

FLOATING, CLIENT, ROUTER = "192.0.2.50", "192.0.2.21", "192.0.2.1"
HOSTS = {"n1": "192.0.2.11", "n2": "192.0.2.12", "n3": "192.0.2.13"}
GOOD = {FLOATING: "primary", CLIENT: "client"}


class Nodes:
    """n1 is the primary, and only it knows the `clients`. `heard` has the MAC addresses that answer each node."""

    def __init__(self, heard, clients=(CLIENT,), loss=0.0):
        self.heard, self.clients, self.loss = heard, clients, loss
        self.links, self.reports = dict.fromkeys(heard, ClientLink()), {}
        self.dice = random.Random(1)

    def others(self, name):
        return {other: report for other, report in self.reports.items() if other != name and other in self.heard}

    def run(self, rounds=3 * PRIMARY_ROUNDS):
        for name in [*self.heard] * rounds:
            serving, others = name == "n1", self.others(name)
            asked = self.links[name].questions(FLOATING, others, serving=serving)
            assert len(asked) <= FRAMES_MAX
            passed = {address for address in asked if self.dice.random() >= self.loss}
            macs = {address: self.heard[name].get(address, "") if address in passed else "" for address in asked}
            answers = LinkAnswers(floating=FLOATING, interface="eth0", host=HOSTS[name], macs=macs)
            clients = (lambda: self.clients) if serving else tuple
            self.links[name] = self.links[name].after(answers, others, clients, serving=serving, now_ms=0)
            self.reports[name] = self.links[name].report(others, serving=serving)
        return self.verdicts()

    def verdicts(self):
        faults = {name: self.links[name].fault(self.others(name), serving=name == "n1") for name in self.heard}
        return ["cut off" if fault else "doubt" if self.reports[name].doubt else "ok" for name, fault in faults.items()]


CASES = {
    "all is well": ([GOOD, GOOD, GOOD], ["ok", "ok", "ok"]),
    "the client is switched off": ([{}, {FLOATING: "primary"}], ["ok", "ok"]),
    "the switch isolates the nodes": ([{CLIENT: "client"}] * 3, ["ok", "ok", "ok"]),
    "the switch isolates one node": ([GOOD, GOOD, {CLIENT: "client"}], ["ok", "ok", "ok"]),
    "the backup node is wrong": ([GOOD, {}], ["ok", "cut off"]),
    "the primary is wrong": ([{}, {CLIENT: "client"}], ["cut off", "doubt"]),
    "both backup nodes are wrong": ([GOOD, {}, {}], ["ok", "cut off", "cut off"]),
    "one node is right": ([{}, {FLOATING: "primary"}, {CLIENT: "client"}], ["cut off", "cut off", "doubt"]),
    "a majority decides without a client": ([{}, {FLOATING: "primary"}, {}], ["ok", "ok", "cut off"]),
    "two nodes cannot decide without a client": ([{}, {}], ["doubt", "doubt"]),
    "the client also answers in the wrong VLAN": ([GOOD, GOOD, {CLIENT: "other port"}], ["ok", "ok", "cut off"]),
}


@pytest.mark.parametrize("case", CASES)
def test_a_node_is_cut_off_only_if_another_one_is_better_off(case):
    heard, expected = CASES[case]
    assert Nodes(dict(zip(HOSTS, heard, strict=False))).run() == expected


def test_a_verdict_ends_at_once_with_the_report_that_it_rests_on():
    nodes = Nodes({"n1": GOOD, "n2": {}})
    assert nodes.run() == ["ok", "cut off"]
    del nodes.heard["n1"]
    assert nodes.verdicts() == ["ok"]


def test_a_node_that_mounts_the_volume_is_no_reference():
    heard = {"n1": {}, "n2": {}, "n3": {HOSTS["n2"]: "n2"}}
    assert "cut off" not in Nodes(heard, clients=(HOSTS["n2"],)).run()


def test_the_primary_finds_the_one_reference_that_answers():
    dead = [f"192.0.2.{number}" for number in range(100, 108)]
    assert Nodes({"n1": {ROUTER: "router"}, "n2": {}}, clients=(*dead, ROUTER)).run() == ["ok", "cut off"]


def test_packet_loss_cuts_no_node_off():
    nodes = Nodes(dict.fromkeys(HOSTS, GOOD), loss=0.36)
    assert {verdict for _ in range(500) for verdict in nodes.run(1)} == {"ok"}


def test_a_healthy_cluster_of_any_size_sends_few_questions():
    nodes = Nodes(dict.fromkeys(HOSTS, GOOD))
    nodes.run()
    asked = [link.questions(FLOATING, nodes.others(name), serving=name == "n1") for name, link in nodes.links.items()]
    assert asked == [[CLIENT], [FLOATING, CLIENT], [FLOATING, CLIENT]]
    assert all(volumes * FRAMES_MAX * 1000 / round_ms(3 * volumes) < 15 for volumes in (1, 10, 200))


@pytest.mark.parametrize(("rounds", "verdict"), [(2, "cut off"), (3, "ok")])
def test_only_a_longer_gap_in_the_reports_restarts_the_count(rounds, verdict):
    nodes = Nodes({"n1": GOOD, "n2": {}})
    assert nodes.run() == ["ok", "cut off"]
    del nodes.heard["n1"]
    assert nodes.run(rounds) == ["ok"]
    nodes.heard["n1"] = GOOD
    assert nodes.run(1)[0] == verdict
