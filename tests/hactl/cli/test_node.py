"""`hactl node` and `hactl key`: the nodes, and changes of them."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from hactl.cli import maintenance
from hactl.cli.hosts.reconfigure import ConfigChanged
from hactl.cli.main import main
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.codec import decode_refusal, encode
from hactl.protocol.nodes import AddNode, RemoveNode
from nodewatch.config.parser import parse_config
from tests.hactl.api.examples import NODE
from tests.hactl.cli.examples import CONFIG_STATE, STATE, run


def test_a_node_list_shows_the_state_of_each_link(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    assert "up down" in run("node", "list").output
    assert json.loads(run("node", "list", "--json").output)[0]["links"] == ["up", "down"]


def test_a_node_show_has_its_verdicts_and_links(daemon: dict[str, Any]) -> None:
    daemon["nodes"] = {"ok": True, "result": [encode(NODE)]}
    output = run("node", "show", "n2").output
    for text in (
        "n3 received a heartbeat 12 ms ago",
        "promised by n1, n3",
        "silent",
        "192.0.2.12",
        "volume v1: backup",
    ):
        assert text in output
    assert json.loads(run("node", "show", "n2", "--json").output) == encode(NODE)


def test_a_node_show_of_an_unknown_node_is_a_usage_error(daemon: dict[str, Any]) -> None:
    daemon["nodes"] = {"ok": True, "result": [encode(NODE)]}
    result = run("node", "show", "n9")
    assert result.exit_code == 2
    assert "there are: n2" in result.output


def served(server: str, following: str | None) -> dict[str, Any]:
    phases = {"n1": "serving" if server == "n1" else "standby", "n2": "serving" if server == "n2" else "standby"}
    volume = {**STATE["volumes"][0], "server": server, "next": following, "phases": phases}
    return {"ok": True, "result": {**STATE, "volumes": [volume]}}


def test_a_drain_ends_when_this_node_has_nothing_in_hand(daemon: dict[str, Any]) -> None:
    daemon.update(drain={"ok": True, "result": {}}, status=served("n2", None))
    result = run("node", "drain")
    assert result.exit_code == 0, result.output
    assert "n1 is drained and has no volume" in result.output


def test_a_drain_that_nobody_can_take_over_is_refused_and_undone(
    daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "OTHERS_S", 0.2)
    daemon.update(drain={"ok": True, "result": {}}, resume={"ok": True, "result": {}}, status=served("n1", None))
    result = run("node", "drain")
    assert result.exit_code == 1
    assert "no other node is ready to take v1: n1 keeps them" in result.output
    assert run("node", "resume").exit_code == 0


def test_a_drain_that_takes_too_long_says_what_is_left(daemon: dict[str, Any]) -> None:
    daemon.update(drain={"ok": True, "result": {}}, status=served("n1", "n2"))
    result = run("node", "drain", "--timeout", "0.2")
    assert result.exit_code == 3
    assert "n1 still holds v1" in result.output


def test_a_drain_waits_while_the_node_has_the_only_complete_leg(daemon):
    daemon.update(drain={"ok": True, "result": {}}, status=served("n2", None))
    daemon["status"]["result"]["volumes"][0].update(data_on=["n1"], needs=["n1"], wanted="started")
    result = run("node", "drain", "--timeout", "0")
    assert result.exit_code == 3 and "n1 has the only complete leg of v1" in result.output


def test_starting_without_a_node_asks_first_and_says_what_it_means(daemon: dict[str, Any]) -> None:
    daemon["start-without"] = {"ok": True, "result": {}}
    result = CliRunner().invoke(main, ["node", "start-without", "n2", "n3"], input="n\n")
    assert result.exit_code == 1
    assert "n2, n3 is powered off or was never installed" in result.output
    assert run("node", "start-without", "n2", "n3", "--yes").exit_code == 0


@pytest.fixture
def config(tmp_path: Path) -> Path:
    path = tmp_path / "c"
    assert run("init", "demo", "--node", "n1=1,192.0.2.11", "--dir", str(path)).exit_code == 0
    return path / "hactl.toml"


ADD = ("node", "add", "n4", "--number", "4", "--address", "192.0.2.14")


def test_a_new_nodes_configuration_is_printed_and_nothing_is_changed(config: Path) -> None:
    before = config.read_text()
    result = run(*ADD, "--prepare", "--config", str(config))
    made = parse_config(result.output)
    assert (made.version, made.previous) == (2, parse_config(before).digest().hex())
    assert [node.name for node in made.nodes] == ["n1", "n4"]
    assert config.read_text() == before


def test_adding_a_node_tells_the_steps_and_what_to_do_on_the_new_host(daemon: dict[str, Any], config: Path) -> None:
    daemon["node-add"] = {"ok": True, "result": {"version": "2", "what": "add n4 (number 4)"}}
    daemon["status"] = {"ok": True, "result": {**STATE, "config": CONFIG_STATE}}
    result = run(*ADD, "--config", str(config))
    assert result.exit_code == 0, result.output
    assert "done, version 2 of the configuration" in result.output and "systemctl enable --now" in result.output
    told = CliRunner().invoke(main, [*ADD, "--config", str(config), "--json"])
    assert json.loads(told.stdout)["unheard"] == ["n4"]


def test_a_change_that_takes_too_long_is_neither_done_nor_refused(daemon: dict[str, Any], config: Path) -> None:
    daemon["node-add"] = {"ok": True, "result": {"version": "2", "what": "add n4 (number 4)"}}
    slow = {**CONFIG_STATE, "version": 1, "change": "add n4 (number 4)", "accepted_by": ["n1"]}
    daemon["status"] = {"ok": True, "result": {**STATE, "config": slow}}
    result = run(*ADD, "--config", str(config), "--timeout", "0")
    assert result.exit_code == 3
    assert "accepted by n1" in result.output and "The change resumes" in result.output


BEHIND = "n2 does not have the last change yet"
BUSY = "the configuration cannot be changed now: the revocation of a node is not confirmed yet"


@pytest.mark.parametrize(
    ("refusal", "timeout", "exit_code", "attempts"),
    [(BUSY, "60", 0, 3), (BEHIND, "60", 0, 3), (BUSY, "0", 1, 1), ("n1 holds v1", "60", 1, 1)],
)
def test_a_replacement_repeats_its_second_step_only_while_the_cluster_is_busy(
    daemon, config, monkeypatch, refusal, timeout, exit_code, attempts
) -> None:
    daemon["node-add"] = {"ok": True, "result": {"version": "2", "what": "add n4 (number 4)"}}
    daemon["node-remove"] = {"ok": True, "result": {"version": "2", "what": "remove n1"}}
    daemon["status"] = {"ok": True, "result": STATE}
    removals = []

    def refuse_twice(request):
        if isinstance(request, RemoveNode):
            removals.append(request)
            if len(removals) <= 2:
                raise decode_refusal(refusal, "busy" if refusal in (BUSY, BEHIND) else "other")
        return call(request)

    monkeypatch.setattr("hactl.cli.hosts.reconfigure.call", refuse_twice)
    result = run("node", "replace", "n1", *ADD[2:], "--config", str(config), "--timeout", timeout)
    assert (result.exit_code, len(removals)) == (exit_code, attempts), result.output
    assert refusal in result.output
    assert ("Only the first step is done: add n4" in result.output) == bool(exit_code)


def test_a_removal_waits_for_the_previous_change_and_names_its_node_throughout(daemon, monkeypatch) -> None:
    daemon["node-remove"] = {"ok": True, "result": {"version": "2", "what": "remove n1"}}
    chosen = {**CONFIG_STATE, "version": 1, "change": "remove node number 1", "chosen": True}
    daemon["status"] = {"ok": True, "result": {**STATE, "config": chosen}}
    refusals = [BUSY]

    def answer(request):
        if isinstance(request, RemoveNode) and refusals:
            raise decode_refusal(refusals.pop(), "busy")
        result = call(request)
        if not refusals and not isinstance(request, RemoveNode):
            daemon["status"] = {"ok": True, "result": STATE}
        return result

    monkeypatch.setattr("hactl.cli.hosts.reconfigure.call", answer)
    result = run("node", "remove", "n1")
    assert result.exit_code == 0, result.output
    assert BUSY in result.stderr and "version 2: remove n1, chosen" in result.stderr


def test_the_wait_for_the_previous_change_counts_toward_the_timeout(daemon, monkeypatch) -> None:
    daemon["node-remove"] = {"ok": True, "result": {"version": "9", "what": "remove n1"}}
    daemon["status"] = {"ok": True, "result": STATE}
    seconds = []
    clock = SimpleNamespace(monotonic=lambda: len(seconds), sleep=seconds.append)

    def answer(request):
        if isinstance(request, RemoveNode) and len(seconds) < 7:
            raise RequestRefused("not now", RefusalCode.BUSY)
        return call(request)

    monkeypatch.setattr("hactl.cli.hosts.reconfigure.call", answer)
    monkeypatch.setattr("hactl.cli.hosts.reconfigure.time", clock)
    monkeypatch.setattr("hactl.cli.client.time", clock)
    result = run("node", "remove", "n1", "--timeout", "10")
    assert (result.exit_code, len(seconds)) == (3, 11)
    assert "not done after 10 s" in result.stderr


def test_a_repeated_replacement_does_only_the_missing_step(daemon, config, monkeypatch) -> None:
    daemon["node-remove"] = {"ok": True, "result": {"version": "2", "what": "remove n1"}}
    daemon["status"] = {"ok": True, "result": STATE}
    config.write_text(run(*ADD, "--config", str(config), "--prepare").stdout)
    requests = []
    monkeypatch.setattr("hactl.cli.hosts.reconfigure.call", lambda request: requests.append(request) or call(request))
    result = run("node", "replace", "n1", *ADD[2:], "--config", str(config))
    assert result.exit_code == 0, result.output
    assert [request.VERB for request in requests if request.VERB != "status"] == ["node-remove"]


def test_a_new_key_is_done_when_only_it_counts(daemon: dict[str, Any]) -> None:
    daemon["key-rotate"] = {"ok": True, "result": {"version": "2", "what": "keys a (seals) and b"}}
    between = {**CONFIG_STATE, "version": 4, "keys": ["b", "a"]}
    daemon["status"] = {"ok": True, "result": {**STATE, "config": between}}
    assert run("key", "rotate", "--timeout", "0").exit_code == 3
    daemon["status"]["result"]["config"] = {**between, "keys": ["b"], "behind": ["n3"]}
    assert run("key", "rotate", "--timeout", "0").exit_code == 3
    daemon["status"]["result"]["config"] = {**between, "keys": ["b"]}
    done = run("key", "rotate", "--timeout", "0")
    assert done.exit_code == 0
    assert done.stdout.startswith("replace the cluster key: done, version 4 ")


def test_wrong_input_for_a_new_node_is_a_usage_error(config: Path) -> None:
    for wrong in (
        ("n1", "4", "192.0.2.14"),
        ("n4", "1", "192.0.2.14"),
        ("n4", "4", "here"),
        ("n 4", "4", "192.0.2.14"),
    ):
        name, number, address = wrong
        words = ["node", "add", name, "--number", number, "--address", address, "--config", str(config)]
        assert run(*words).exit_code == 2, wrong


@pytest.mark.parametrize(
    ("words", "volume", "state", "reason"),
    [
        ((), {}, {}, "could not survive a failure"),
        ((), {"hosts": {"naa.1": "n3"}}, {}, "has a disk of volume v1"),
        (("--force",), {"needs": ["n3"], "data_on": ["n3"]}, {}, "only complete leg"),
        (("--force",), {"server": "n3", "next": None}, {}, "no other node is ready"),
        (("--force",), {}, {"spare_votes": 0}, "no majority without n3"),
        (("--force",), {}, {"me": "n3"}, "a node that stays"),
    ],
)
def test_a_node_that_is_needed_is_not_stopped_for_its_removal(daemon, monkeypatch, words, volume, state, reason):
    monkeypatch.setattr("hactl.cli.hosts.reinstall.stop_host", pytest.fail)
    daemon["status"] = {"ok": True, "result": STATE | {"me": "n1", "volumes": [STATE["volumes"][0] | volume]} | state}
    result = run("node", "remove", "n3", "--ssh", *words)
    assert result.exit_code == 1 and reason in result.stderr


def test_a_replacement_chooses_the_number_and_brings_the_fence_agent(daemon, config, monkeypatch) -> None:
    daemon["status"], requests = {"ok": True, "result": STATE}, []
    done = ConfigChanged(what="", version=2, seconds=0.0, unheard=())
    monkeypatch.setattr("hactl.cli.node.change_members", lambda request, timeout_s: requests.append(request) or done)
    config.write_text(config.read_text().replace("[cluster]\n", '[cluster]\nthis = "n1"\n', 1))
    words = ("node", "replace", "n1", "n4", "--address", "192.0.2.14", "--config", str(config), "--agent")
    for wrong in ("fence_virsh", "agent=fence_scsi", "colour=red"):
        assert run(*words, wrong).exit_code == 2 and not requests
    assert "n4 (number 2)" in run(*words, "agent=fence_virsh").output
    sent = AddNode.from_args(requests[0].to_args())
    assert (sent.number, sent.settings) == (2, {"fencing.agent.n4.agent": '"fence_virsh"'})
    assert "fence_virsh" not in sent.history_text()
