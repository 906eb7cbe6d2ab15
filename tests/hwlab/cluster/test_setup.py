"""The steps that bring a cluster up: their commands, and that each looks before it acts."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path

import pytest

from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.image.package import Package
from hwlab.machines.open import open_lab
from hwlab.machines.protocols import Host
from hwlab.machines.topology import HostRole, load
from tests.hwlab.fake_host import FakeCommand, fake_host

NOTHING = {"cat": (1, b"")}
MADE = {"cat /etc/hactl/hactl.toml": (0, b"config"), "cat /etc/hactl/cluster.key": (0, b"key")}


def quiet(line: str) -> None:
    pass


def unconfigured(calls: list[str]) -> Host:
    """A first node on which `hactl init` works."""
    host = fake_host(calls, answers=NOTHING)
    assert isinstance(host.command, FakeCommand)
    command = host.command

    def run(line: str) -> None:
        if line.startswith("hactl init"):
            command.answers = dict(MADE)

    command.on_run = run
    return host


def test_nodes_are_numbered_by_their_place_in_the_topology() -> None:
    argv = setup.init_argv(load("default"), [fake_host([], name) for name in ("n1", "n2")])
    assert argv[:2] == ["hactl", "init"] and "--engine" not in argv
    assert [word for word in argv if word.startswith("n")] == ["n1=1,10.77.1.11", "n2=2,10.77.1.12"]


def test_engine_and_witness_are_options_of_init() -> None:
    argv = setup.init_argv(load("corosync"), [fake_host([])])
    assert argv[-4:] == ["--engine", "corosync", "--token", "1000"]
    argv = setup.init_argv(load("two"), [fake_host([])])
    assert argv[-2:] == ["--witness", load("two").luns["w1"].wwid]


@pytest.mark.parametrize(
    ("topology", "part"),
    [
        (
            "default",
            "--address 10.77.1.50/24 --clients 10.77.1.0/24,no_root_squash --lease-s 10 --grace-s 10 --format",
        ),
        ("md", f"{load('md').luns['v1a'].device} {load('md').luns['v1b'].device} --stack md"),
        # nvmet forgets reservations with its power
        ("nvme", "--accept-risk"),
    ],
)
def test_the_volume_is_made_as_the_topology_says_and_only_once(topology: str, part: str) -> None:
    lab = open_lab("unit-setup", topology)
    assert lab.topology.volume is not None
    calls: list[str] = []
    leader = {"hactl status": (0, b'{"leader": "n2", "volumes": [], "problems": []}')}
    node = fake_host(calls, answers={"test -e": (1, b""), **leader})
    setup.add_volume(lab, lab.topology.volume, [node], quiet)
    [line] = [call for call in calls if "volume add v1" in call]
    assert part in line
    calls.clear()
    setup.add_volume(lab, lab.topology.volume, [fake_host(calls, answers={"test -e": (0, b"")})], quiet)
    assert not any("volume add" in call for call in calls)


def test_a_new_cluster_is_made_on_the_first_node_and_copied_to_the_others() -> None:
    first: list[str] = []
    second: list[str] = []
    nodes = [unconfigured(first), fake_host(second, "n2", answers=NOTHING)]
    setup.configure(open_lab("unit-setup", "default"), nodes, quiet)
    assert any("cat >>/etc/hactl/hactl.toml" in call for call in first)
    assert not any(call.startswith("put") for call in first)
    assert "put /etc/hactl/hactl.toml 644" in second
    assert "put /etc/hactl/cluster.key 600" in second
    assert not any("hactl init" in call for call in second)


def test_a_topologys_timing_is_a_section_that_hactl_reads() -> None:
    nvme = load("qemu")
    assert tomllib.loads("[[node]]\nname = 'n1'" + setup.further_sections(nvme))["timing"] == nvme.timing
    assert tomllib.loads(setup.further_sections(load("watchdog")))["watchdog"] == {"device": "/dev/watchdog0"}


def test_a_cluster_with_several_paths_is_healthy_only_with_all_of_them() -> None:
    [test] = setup.paths_up(load("multipath"))
    assert test.endswith("-ge 2 ]"), "two portals, one LUN"
    [test] = setup.paths_up(load("nvmepaths"))
    assert "live" in test and test.endswith("-ge 2 ]"), "two portals: two controllers"
    assert setup.paths_up(load("default")) == []


def test_a_node_without_a_configuration_gets_that_of_the_others() -> None:
    first: list[str] = []
    second: list[str] = []
    nodes = [fake_host(first, answers=NOTHING), fake_host(second, "n2", answers={"cat": (0, b"same")})]
    setup.configure(open_lab("unit-setup", "default"), nodes, quiet)
    assert "put /etc/hactl/cluster.key 600" in first
    assert not any("hactl init" in call for call in [*first, *second])


def test_nodes_that_disagree_are_not_overwritten() -> None:
    calls: list[str] = []
    nodes = [fake_host(calls, answers={"cat": (0, content)}) for content in (b"one", b"two")]
    with pytest.raises(LabError, match="different configurations"):
        setup.configure(open_lab("unit-setup", "default"), nodes, quiet)
    assert not any(call.startswith("put") for call in calls)


def test_a_voter_is_configured_as_one_and_runs_node_watch_alone() -> None:
    first: list[str] = []
    third: list[str] = []
    voter = fake_host(third, "n3", answers=NOTHING, role=HostRole.VOTER)
    setup.configure(open_lab("unit-setup", "nvme"), [unconfigured(first), voter], quiet)
    assert [call for call in first if "votes_only" in call] == [
        'run.sed -i /^name = "n3"$/a votes_only = true /etc/hactl/hactl.toml'
    ]
    setup.start_daemons(voter)
    assert not any("hactld" in call for call in third) and "hactl-nodewatch" in third[-1]


def test_the_status_is_taken_from_the_first_node_that_answers_and_is_not_booting() -> None:
    booting, running = {"volumes": [], "problems": ["no leader"]}, {"volumes": [{"name": "v1"}], "problems": ["n2"]}
    answers = [(4, b""), *((0, json.dumps(answer).encode()) for answer in (booting, running))]
    nodes = [fake_host([], answers={"hactl": answer}) for answer in answers]
    assert [setup.status(nodes[:count]) for count in (1, 2, 3)] == [{}, booting, running]


def test_waiting_ends_at_its_deadline_and_says_for_what() -> None:
    with pytest.raises(LabError, match="for a miracle"):
        setup.wait_until(lambda: False, "a miracle", 0)


def test_installing_the_same_code_twice_does_nothing() -> None:
    calls: list[str] = []
    present = Package(file=Path("/none"), version="1.0+lab.abc")
    host = fake_host(calls, answers={"dpkg-query": (0, b"installed 1.0+lab.abc")})
    setup.install([host], quiet, lambda log: present)
    assert len(calls) == 1


def test_corosync_is_enabled_when_everything_before_was_done() -> None:
    calls: list[str] = []
    setup.start_corosync([fake_host(calls)], quiet)
    [line] = calls
    assert line.index("hactl corosync-conf") < line.index("systemctl restart") < line.index("systemctl --quiet enable")
