"""What `config set` and `node set-address` do to hactl.toml, and what they refuse."""

from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from hactl.cli.main import main
from hactl.cluster.config_changes.requests import addition, edit_of, next_change, refuse_mistakes
from hactl.config.editable import as_json
from hactl.config.files import changed
from hactl.errors import ConfigFileError, RequestRefused
from hactl.protocol.nodes import AddNode, SetAddresses, SetSettings
from nodewatch.config.parser import parse_config
from nodewatch.consensus.membership import change_from

TEXT = (Path(__file__).parents[3] / "docs/examples/hactl.toml").read_text()
NODES = parse_config(TEXT).addresses


def applied(text, request):
    before = parse_config(text)
    text, after = changed(text, edit_of(before, request))
    refuse_mistakes(before, after)
    return text, after


def assigned(text, *assignments):
    pairs = (assignment.split("=", 1) for assignment in assignments)
    return applied(text, SetSettings(settings={name: as_json(name, value) for name, value in pairs}))


def comments(text):
    return [line for line in text.splitlines() if line.startswith("#")]


def test_settings_are_added_and_removed_and_the_comments_stay():
    text, config = assigned(
        TEXT,
        *(f"fencing.agent.{name}.agent=fence_ipmilan" for name in NODES),
        *('fencing.agent.n1.options={ip = "192.0.2.9", lanplus = 1}', "fencing.levels=reservation, power"),
        *("fencing.client.192.0.2.7.agent=fence_virsh", "node.n2.domain=7", "cluster.storage_pause_s=90"),
        *("exercise.window=Mon,Thu 22:30-00:30", "exercise.swap=true", 'metrics.listen=":9747"'),
    )
    assert config.fencing.agent("n1").options == {"ip": "192.0.2.9", "lanplus": "1"}
    assert (config.fencing.levels, config.fencing.clients[0].node) == (("reservation", "power"), "192.0.2.7")
    assert (config.node("n2").domain, config.storage_pause_s, config.exercise.swap) == ("7", 90, True)
    removed = ("fencing.levels", "fencing.client.192.0.2.7", "exercise", "metrics.listen")
    text, config = assigned(text, *(f"{name}=" for name in (*removed, *(f"fencing.agent.{name}" for name in NODES))))
    assert (config.fencing, config.exercise, config.metrics_listen) == (parse_config(TEXT).fencing, None, None)
    assert comments(text) == comments(TEXT)


@pytest.mark.parametrize(
    ("assignments", "why"),
    [
        ("cluster.key_file=/tmp/key", "cannot be set"),
        ("node.n1.address=192.0.2.9", "cannot be set"),
        ("node.n1=", "cannot be set"),
        ("node.n9.domain=a", "no node 'n9'"),
        ("exercise=daily", "lacks its key"),
        ("exercise.swap=true", "window: is missing"),
        ("exercise.window=Sun 03:00-04:00;exercise.zone=Mars", "not known"),
        ('metrics.listen=":1"\n[watchdog]', "not valid"),
        ("cluster.storage_pause_s=-1", "from 0 to 3600"),
        ("fencing.levels=reservation,power", "has no agent"),
        ("fencing.levels=reservation,watchdog", "cluster-wide"),
        ('fencing.agent.n1.agent=fence_virsh;fencing.agent.n1.options={password = "x"}', "plain text"),
    ],
)
def test_a_bad_setting_is_refused(assignments, why):
    with pytest.raises(ConfigFileError, match=why):
        assigned(TEXT, *assignments.split(";"))


def test_a_link_is_added_in_two_steps_and_the_comments_stay(tmp_path):
    request = SetAddresses(addresses={name: (f"2001:db8::{name[1]}", *own) for name, own in NODES.items()})
    text, bridge = applied(TEXT, request)
    assert bridge.addresses["n1"] == (*NODES["n1"], "2001:db8::1")
    (tmp_path / "hactl.toml").write_text(text)
    assert "[addresses_next]" in CliRunner().invoke(main, ["config", "show", f"--config={tmp_path}/hactl.toml"]).output
    text, after = applied(text, request)
    assert (after.addresses, after.link_change, comments(text)) == (request.addresses, None, comments(TEXT))


@pytest.mark.parametrize(
    ("addresses", "why"),
    [
        ({"n9": ("192.0.2.9",)}, "the nodes are"),
        ({"n1": ("n1.example",)}, "not a host name"),
        ({"n1": 7}, "must be"),
        ({"n1": ("192.0.2.91", "192.0.2.92")}, "name all nodes"),
        ({"n1": NODES["n2"]}, "used twice"),
        ({"n1": NODES["n2"], "n2": NODES["n1"]}, "still belongs to n2"),
        ({"n1": ("2001:db8::1",)}, "cannot mix"),
        ({"n1": ("127.0.0.1",)}, "cannot reach"),
    ],
)
def test_bad_addresses_are_refused(addresses, why):
    with pytest.raises(ConfigFileError, match=why):
        applied(TEXT, SetAddresses(addresses=addresses))


def test_the_kind_of_link_is_set_and_removed():
    text, config = assigned(TEXT, "cluster.floating_ip_link=ipvlan")
    assert config.floating_ip_link == "ipvlan"
    assert assigned(text, "cluster.floating_ip_link=")[1].floating_ip_link == "macvlan"


def with_power_fencing():
    agents = (f"fencing.agent.{name}.agent=fence_ipmilan" for name in NODES)
    return assigned(TEXT, *agents, "fencing.levels=reservation,power")


def test_a_fence_agent_comes_and_goes_with_its_node():
    text, before = with_power_fencing()
    new = AddNode(node="n9", number=9, addresses=("192.0.2.99",) * before.links)
    with pytest.raises(RequestRefused, match="--agent"):
        addition(before, new)
    change = addition(before, replace(new, settings={"fencing.agent.n9.agent": '"fence_virsh"'}))
    text, added = changed(text, change_from(change.to_plain()))
    assert added.digest() == change.applied(before).digest() and added.fencing.agent("n9").agent == "fence_virsh"
    removed = changed(text, replace(next_change(added), remove=added.node("n2").number))[1]
    assert [agent.node for agent in removed.fencing.agents] == [node.name for node in removed.nodes]
    assert removed.fencing.levels == ("reservation", "power") and not removed.node("n2")


@pytest.mark.parametrize("name", ["fencing.levels", "fencing.agent.n1.agent"])
def test_a_new_node_brings_no_other_setting_than_its_own_agent(name):
    text, before = with_power_fencing()
    new = AddNode(node="n9", number=9, addresses=("192.0.2.99",), settings={name: "null"})
    with pytest.raises(ConfigFileError, match="exactly one thing"):
        changed(text, addition(before, new))
