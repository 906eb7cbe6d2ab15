"""Changes of the configuration on simulated nodes: the real `Changes` and `ConfigFile` on each."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from hactl.cluster import messages
from hactl.cluster.config_changes import progress as changes
from hactl.cluster.config_changes.agreement import Changes
from hactl.cluster.config_changes.progress import progress
from hactl.cluster.config_changes.requests import addition
from hactl.errors import RequestRefused
from hactl.protocol.nodes import AddNode
from nodewatch import events as ev
from nodewatch.config import keyring
from nodewatch.consensus.membership import change_from
from nodewatch.core.state import State
from nodewatch.ipc.view import View
from tests.hactl.cluster.examples import FOR_LEADER, facts, node, volume
from tests.hactl.config.examples import TEXT, UUID, again
from tests.nodewatch.cluster_sim import KEY
from tests.nodewatch.consensus.change_sim import ChangingNode, ChangingSimulation
from tests.sim.conftest import take_shortcuts  # noqa: F401

# --- whole clusters -----------------------------------------------------------------------------------------------


class ShippedNode(ChangingNode):
    """The shipped `Changes` and `ConfigFile` on a simulated node watch; letters travel as the wire carries them."""

    sim: ShippedSimulation

    def open(self, home: Path) -> None:
        self.home = home
        self.keys: tuple[bytes, ...] = (KEY,)
        self.again()

    def again(self) -> None:
        """hactld starts: it knows what is on the disk, and nothing else."""
        self.on_disk = again(self.home, self.config.name)
        self.cluster = self.on_disk.cluster
        self.hactld = Changes(
            files=self.on_disk,
            watch=self,
            send=self.send,
            taken=lambda config: None,
            facts=lambda: self.sim.facts,
        )

    def kill(self) -> None:
        super().kill()
        self.again()

    def has_change_to_tend(self, state: State) -> bool:
        return True

    def tend_change(self, view: View) -> None:
        self.hactld.tend(view)
        if view.role == "leader" and self.sim.requests and not view.config.blocked:
            verb, args = self.sim.requests[0]
            try:
                self.hactld.request(FOR_LEADER[verb].from_args(args), view, self.sim.facts)
                self.sim.requests.pop(0)
            except RequestRefused as refused:
                self.sim.refusals.append(str(refused))

    def send(self, to: str, message: messages.Message) -> None:
        assert self.watch is not None
        body = json.dumps(messages.encode(message))
        chosen = [node.number for node in self.sim.hosts.values() if to in ("*", node.config.name)]
        for number in chosen:
            if number != self.number:
                self.tell(number, lambda node: node.receive(self.config.name, body))  # type: ignore[attr-defined]

    def receive(self, sender: str, body: str) -> None:
        message = messages.decode(json.loads(body))
        assert isinstance(message, messages.ChangeProposal | messages.ChangeDetails | messages.ChangeQuery)
        if self.watch is not None:
            self.hactld.take(sender, message, self.watch.view(self.clock()))

    # what hactld says to its node watch

    def propose(self, change: dict[str, Any], digest: str) -> None:
        self.feed(ev.ChangeProposed(now_ms=self.clock(), change=change_from(change), digest=digest))

    def accept(self, term: int, change: dict[str, Any], digest: str) -> None:
        self.feed(ev.ChangeOffered(now_ms=self.clock(), term=term, change=change_from(change), digest=digest))

    def reconfigure(self, change: dict[str, Any]) -> None:
        step = change_from(change)
        self.sim.moved(self, self.on_disk.cluster)
        self.cluster = self.on_disk.cluster
        keys = keyring.choose(self.on_disk.keys(), step.keys or self.cluster.keys)
        self.feed(ev.ChangeMade(now_ms=self.clock(), change=step, keys=keys))

    def yield_(self) -> None:
        self.feed(ev.YieldWanted(now_ms=self.clock(), yielded=True))


class ShippedSimulation(ChangingSimulation):
    node_type = ShippedNode

    def __init__(self, seed: int, home: Path) -> None:
        super().__init__(seed, members=3, hosts=5)
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.refusals: list[str] = []
        self.facts = facts(n1=node(volume("serving")))
        for number, host in self.hosts.items():
            own = home / host.config.name
            own.mkdir()
            (own / "key").write_text(KEY.hex())
            text = TEXT.replace("/KEYFILE", str(own / "key")).replace('this = "n1"\n', "")
            text = text.replace('"demo"', f'"{self.config.name}"').replace(UUID, self.config.uuid)
            (own / "hactl.toml").write_text(text)
            if number <= 3:
                host.open(own)  # type: ignore[attr-defined]
            else:
                host.home = own  # type: ignore[attr-defined]
        first = self.hosts[1].cluster
        self.newest, self.chosen = first, {1: first.digest()}

    def join(self, host: ChangingNode) -> None:
        """As `hactl node add` says: the file and the key of a node that is in."""

        def come() -> None:
            source = max(self.hosts.values(), key=lambda other: other.cluster.version).home  # type: ignore[attr-defined]
            home = host.home  # type: ignore[attr-defined]
            text = (source / "hactl.toml").read_text()
            (home / "hactl.toml").write_text(text.replace(str(source), str(home)))
            (home / "key").write_text((source / "key").read_text())
            host.open(home)  # type: ignore[attr-defined]
            host.start()

        if host.watch is None:
            self.after(500, come)

    def until(self, done: Callable[[], bool], within_ms: float = 12_000) -> None:
        end = self.now + within_ms
        while not done():
            assert self.now < end, (self.refusals[-1:], self.transcript[-30:])
            self.run_until(self.now + 10)

    def until_done(self, version: int, within_ms: float = 30_000) -> None:
        until = self.now + within_ms
        while self.newest.version < version or self.settled() is not None:
            assert self.now < until, (self.newest.version, self.settled(), self.transcript[-30:])
            self.run_until(self.now + 100)


ADD_N4 = ("node-add", {"node": "n4", "number": "4", "addresses": "10.0.0.4"})


@pytest.fixture
def sim(tmp_path: Path) -> ShippedSimulation:
    made = ShippedSimulation(3, tmp_path)
    made.run_until(4000)
    assert made.settled() is None, made.settled()
    return made


def test_a_node_comes_another_goes_and_the_volume_is_served_all_the_time(sim: ShippedSimulation) -> None:
    sim.requests = [ADD_N4]
    sim.until_done(2)
    sim.requests = [("node-remove", {"node": "n3"})]
    sim.until_done(3)
    assert [node.name for node in sim.newest.nodes] == ["n1", "n2", "n4"]
    assert sim.takeovers == 0 and not any("n1 lease lost" in line for line in sim.transcript)
    assert "systemctl disable" in sim.hosts[3].hactld.removed  # type: ignore[attr-defined]


def test_a_node_beyond_the_voters_does_not_vote(sim: ShippedSimulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nodewatch.config.cluster.VOTERS", 3)
    sim.hosts[4].config = replace(sim.hosts[4].config, voter=False)
    sim.requests = [ADD_N4]
    sim.until_done(2)
    assert (sim.newest.non_voters, sim.newest.votes) == ({"n4"}, 3)
    sim.requests = [("key-rotate", {})]
    sim.until_done(5)
    sim.requests = [("node-remove", {"node": "n4"})]
    sim.until_done(6)
    assert sim.takeovers == 0 and not any("n1 lease lost" in line for line in sim.transcript)


def test_a_new_key_comes_in_three_steps_and_the_old_one_goes(sim: ShippedSimulation) -> None:
    sim.requests = [("key-rotate", {})]
    sim.until_done(4)
    sim.run_until(sim.now + 1000)
    found = {(host.home / "key").read_text() for host in list(sim.hosts.values())[:3]}  # type: ignore[attr-defined]
    assert len(found) == 1 and KEY.hex() not in found.pop()
    assert sim.takeovers == 0 and not any("lease lost" in line for line in sim.transcript)


def test_a_new_key_waits_for_a_node_that_is_away_and_reaches_it_when_it_is_back(sim: ShippedSimulation) -> None:
    sim.requests = [("key-rotate", {})]
    sim.until(lambda: sim.newest.version == 2)
    sim.hosts[3].power_off()
    at = sim.hosts[3].cluster.version
    sim.run_until(sim.now + 12_000)
    assert sim.newest.version <= at + 1
    sim.hosts[3].daemon_up = True
    sim.hosts[3].start()
    sim.until_done(4)


def test_a_node_that_was_away_gets_what_it_missed_one_step_at_a_time(sim: ShippedSimulation) -> None:
    sim.hosts[3].power_off()
    sim.run_until(sim.now + 4000)
    sim.requests = [(ADD_N4[0], {**ADD_N4[1], "force": "yes"})]
    sim.until(lambda: sim.newest.version == 2)
    sim.run_until(sim.now + 4000)
    view = sim.hosts[1].watch.view(sim.hosts[1].clock())  # type: ignore[union-attr]
    assert progress(view, sim.newest, sim.facts).versions["n4"] == 2
    sim.hosts[3].daemon_up = True
    sim.hosts[3].start()
    sim.until_done(2)
    assert sim.hosts[3].cluster.version == 2


def test_a_node_that_died_before_the_last_change_can_be_removed(sim: ShippedSimulation) -> None:
    sim.hosts[3].power_off()
    sim.run_until(sim.now + 4000)
    sim.requests = [(ADD_N4[0], {**ADD_N4[1], "force": "yes"})]
    sim.until(lambda: sim.newest.version == 2)
    sim.requests = [("node-remove", {"node": "n3"})]
    sim.until_done(3)
    assert [node.name for node in sim.newest.nodes] == ["n1", "n2", "n4"]


def test_a_new_leader_goes_on_where_the_old_one_was_lost(sim: ShippedSimulation) -> None:
    sim.requests = [ADD_N4]
    sim.until(lambda: not sim.requests)
    sim.run_until(sim.now + 300)  # accepted by others, not chosen for long enough
    assert sim.newest.version == 1
    sim.hosts[1].power_off()
    sim.run_until(sim.now + 15_000)
    assert sim.newest.version == 2
    sim.hosts[1].daemon_up = True
    sim.hosts[1].start()
    sim.until_done(2)


def refused(sim: ShippedSimulation, verb: str, **args: str) -> str:
    sim.requests = [(verb, args)]
    sim.refusals.clear()
    sim.run_until(sim.now + 1000)
    sim.requests = []
    assert sim.newest.version == 1
    return sim.refusals[-1]


def test_what_would_be_unsafe_or_foolish_is_refused_with_the_way_out(sim: ShippedSimulation) -> None:
    sim.facts = facts(n3=node(volume("serving")))
    assert "is the leader" in refused(sim, "node-remove", node="n1")
    assert "move them first" in refused(sim, "node-remove", node="n3")
    assert "cannot survive a failure" in refused(sim, "node-remove", node="n2")
    assert "no node 'n9'" in refused(sim, "node-remove", node="n9")
    assert "number" in refused(sim, "node-add", node="n4", addresses="10.0.0.4")
    assert "already" in refused(sim, "node-add", node="n3", number="4", addresses="10.0.0.4")
    assert "not valid" in refused(sim, "node-add", node="n4", number="4", addresses="nowhere")
    sim.hosts[3].power_off()
    sim.run_until(sim.now + 3000)
    assert "until it has reached n3" in refused(sim, "node-add", node="n4", number="4", addresses="10.0.0.4")
    assert "lock it out" in refused(sim, "key-rotate")
    assert "would stop" in refused(sim, "node-remove", node="n2", force="yes")
    sim.hosts[2].power_off()
    assert "the cluster" in refused_without_quorum(sim)


def refused_without_quorum(sim: ShippedSimulation) -> str:
    view = sim.hosts[1].watch.view(sim.hosts[1].clock())  # type: ignore[union-attr]
    with pytest.raises(RequestRefused) as refusal:
        blocked = replace(view, config=replace(view.config, blocked="this node does not lead the cluster"))
        sim.hosts[1].hactld.request(AddNode.from_args(ADD_N4[1]), blocked, facts())  # type: ignore[attr-defined]
    return str(refusal.value)


def test_a_number_that_was_another_nodes_is_not_given_again(sim: ShippedSimulation) -> None:
    sim.requests = [ADD_N4]
    sim.until_done(2)
    sim.requests = [("node-remove", {"node": "n3"})]
    sim.until_done(3)
    sim.requests = [("node-add", {"node": "n5", "number": "3", "addresses": "10.0.0.5"})]
    sim.run_until(sim.now + 1000)
    assert "belonged to another node" in sim.refusals[-1]


def test_an_offer_of_somebody_who_does_not_lead_is_ignored(sim: ShippedSimulation) -> None:
    host: Any = sim.hosts[2]
    view = host.watch.view(host.clock())
    step = addition(host.cluster, AddNode.from_args(ADD_N4[1]))
    offer = messages.ChangeProposal(term=view.term, change=step.to_plain(), digest="0" * 16, secret="")
    for sender, term in (("n3", view.term), (view.leader, view.term - 1)):
        host.hactld.take(sender, replace(offer, term=term), view)
    assert host.watch.state.membership.accepted is None and not host.hactld.trouble
    host.hactld.take(view.leader, offer, view)
    assert "would get digest" in host.hactld.trouble and host.watch.state.membership.accepted is None


@pytest.mark.parametrize(
    "garbage", [{}, {"version": 2}, {"version": 2, "previous": "x", "add": 3, "remove": 0, "keys": []}]
)
def test_a_change_that_is_not_understood_changes_nothing(sim: ShippedSimulation, garbage: dict[str, Any]) -> None:
    host: Any = sim.hosts[2]
    host.hactld.take(
        "n1", messages.ChangeDetails(change=garbage, digest="", secret="zz", chosen=True), host.watch.view(0)
    )
    assert host.cluster.version == 1 and "invalid change" in host.hactld.trouble


def test_the_problems_name_what_is_under_way_and_who_is_behind(sim: ShippedSimulation) -> None:
    sim.requests = [ADD_N4]
    sim.until(lambda: not sim.requests)
    host = sim.hosts[1]
    assert host.watch is not None
    view = host.watch.view(host.clock())
    assert changes.problems(view, host.cluster, sim.facts)[0].text.startswith(
        "the configuration is being changed: add n4 (number 4)"
    )
    old = replace(view.nodes["n2"], config_version=1)
    late = replace(view, config=replace(view.config, version=3, accepted=None), nodes={"n2": old})
    (line,) = changes.problems(late, host.cluster, sim.facts)
    assert "n2 has version 1" in line.text


def test_the_timing_changes_in_two_steps_and_back_while_the_volume_is_served(sim):
    sim.facts = facts(**{name: of_this_release() for name in ("n1", "n2", "n3")})
    first = sim.newest.timing
    for version, values in ((3, {"overdue_ms": 2400, "lease_ms": 4000}), (5, asdict(first))):
        sim.requests = [("set-timing", {"values": json.dumps(values)})]
        sim.until_done(version)
        for host in (sim.hosts[number] for number in (1, 2, 3)):
            assert host.watch.state.timing == again(host.home, "n1").cluster.timing == replace(first, **values)
            assert "timing_next" not in (host.home / "hactl.toml").read_text()
    assert sim.takeovers == 0 and not any("n1 lease lost" in line for line in sim.transcript)


def of_this_release():
    return replace(node(), report=replace(node().report, directives={}))


def test_the_timing_does_not_change_while_a_node_has_not_reported(sim):
    assert "n2 is unreachable" in refused(sim, "set-timing", values='{"overdue_ms": 900}')
