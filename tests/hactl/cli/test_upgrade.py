"""`hactl upgrade`: in which order, and when it waits. `hwlab drill rolling-upgrade` plays it on real hosts."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from hactl.cli.hosts import over_ssh
from hactl.cli.hosts.upgrade import obstacle, order
from hactl.cluster.members import MemberFacts
from hactl.protocol.codec import decode, encode
from hactl.protocol.status import ClusterStatus, MaintenanceStatus, WitnessStatus
from tests.hactl.api.examples import status
from tests.hactl.cli.examples import run
from tests.hactl.cluster.examples import SERVED, gone, node, volume


def state(**nodes: MemberFacts) -> ClusterStatus:
    return decode(ClusterStatus, status(**nodes))


WELL = state(**SERVED)


def test_the_server_comes_last_so_that_its_volume_moves_once() -> None:
    assert order(replace(WELL, leader="n1")) == ["n2", "n3", "n1"]
    assert order(replace(WELL, leader="n2")) == ["n3", "n2", "n1"], "and each election costs a moment"


def test_a_node_is_taken_out_only_while_all_others_are_ready() -> None:
    assert [obstacle(WELL, name) for name in ("n1", "n2", "n3", "")] == [""] * 4
    one_lost = state(**{**SERVED, "n3": gone()})
    assert obstacle(one_lost, "n2") == "n3 is not ready: unreachable"
    assert obstacle(one_lost, "n3") == "", "the one that is down may be upgraded"
    assert obstacle(replace(WELL, leader=None), "n2") == "no leader"


def test_a_server_without_a_successor_is_not_taken_out() -> None:
    alone = replace(WELL, volumes=(replace(WELL.volumes[0], next=None),))
    assert obstacle(alone, "n1") == "no other node could take v1"
    assert obstacle(alone, "n2") == ""


def test_the_node_with_the_only_complete_leg_is_not_taken_out():
    copying = replace(WELL, volumes=(replace(WELL.volumes[0], data_on=("n2",), needs=("n2",)),))
    assert [obstacle(copying, name) for name in ("n1", "n2")] == ["", "n2 has the only complete leg of v1"]


def test_without_a_witness_one_of_two_nodes_has_no_majority() -> None:
    pair = state(n1=node(volume("serving")), n2=node())
    assert "no majority" in obstacle(pair, "n2")
    witness = WitnessStatus(state="unused", epoch=0, checked_ms_ago=None, used_by=(), luns=(), problem="", waits_for="")
    assert obstacle(replace(pair, witness=witness), "n2") == ""
    assert obstacle(pair, "") == ""


def test_check_shows_the_releases_and_what_is_in_the_way(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": encode(WELL)}
    done = run("upgrade", "--check")
    assert done.exit_code == 0 and done.output.count("yes") == 3
    daemon["status"] = {"ok": True, "result": status(**{**SERVED, "n2": gone()})}
    done = run("upgrade", "--check")
    assert done.exit_code == 5 and "n2 is not ready" in done.output


@pytest.mark.parametrize("args", [(), ("--check", __file__)])
def test_either_a_package_or_check(args: tuple[str, ...]) -> None:
    assert run("upgrade", *args).exit_code == 2


def test_the_status_of_the_previous_release_is_understood(monkeypatch: pytest.MonkeyPatch) -> None:
    """`upgrade`, `join` and `init --ssh` wait for the status that another build prints."""
    record = (Path(__file__).parents[2] / "compatibility/released/0.5.0.txt").read_text().splitlines()

    def known(fields: dict[str, Any], path: str) -> dict[str, Any]:
        return {key: value for key, value in fields.items() if f"json hactl status: {path}.{key}" in record}

    old = known(status(**SERVED), "") | {"added_later": 1}
    for key in ("nodes", "volumes"):
        old[key] = [known(row, f".{key}[]") for row in old[key]]
    host: Any = SimpleNamespace(run=lambda script: json.dumps(old))
    monkeypatch.setattr(over_ssh, "READY_S", 0)
    over_ssh.wait_until_complete(host)
    assert obstacle(decode(ClusterStatus, old), "n1") == ""


@pytest.mark.parametrize(("version", "setting", "installs"), [("0.1.0", 1, 0), ("0.1.0", 0, 3), ("0.2.0", 1, 3)])
def test_a_release_that_cannot_read_the_configuration_is_not_installed(
    daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch, version: str, setting: int, installs: int
) -> None:
    daemon["status"] = {"ok": True, "result": encode(WELL)}
    host = Mock(run=lambda script: version if "Version" in script else "6" if "FORMAT" in script else f"{setting}\n")
    host.look().version = "0.1.0+1"
    monkeypatch.setattr("hactl.cli.hosts.upgrade.Remote", lambda name: host)
    monkeypatch.setattr("hactl.cli.hosts.upgrade.wait", Mock())
    done = run("upgrade", __file__)
    assert host.install.call_count == installs
    assert (done.exit_code != 0) == ("floating_ip_link" in done.output) == (not installs)


def with_standby(*names: str, drained: bool = True, **nodes: MemberFacts) -> ClusterStatus:
    members = {**SERVED, **nodes}
    for name in names:
        if report := members[name].report:
            members[name] = replace(members[name], report=replace(report, standby=True))
    found = state(**members)
    return replace(found, nodes=tuple(replace(row, drained=drained and row.name in names) for row in found.nodes))


def test_a_drained_node_does_not_stop_the_upgrade_of_the_others() -> None:
    assert [obstacle(with_standby("n3"), name) for name in ("n1", "n2", "n3", "")] == [""] * 4
    without_disks = with_standby("n3", n3=node(volume(ready=False, why="its disk is not seen")))
    assert obstacle(without_disks, "n1") == ""


def test_a_drained_node_in_the_status_of_an_older_release_does_not_stop_it_either() -> None:
    old = encode(with_standby("n3"))
    for row in old["nodes"]:
        del row["standby"]
    assert obstacle(decode(ClusterStatus, old), "n1") == ""


def test_a_volume_still_needs_a_node_that_is_not_drained() -> None:
    assert obstacle(with_standby("n2", "n3"), "n1") == "no other node could take v1"


@pytest.mark.parametrize("member", [gone(), node(daemon="absent"), MemberFacts(alive=True), node(revoked=True)])
def test_a_drained_node_must_be_back_before_the_next_one_is_upgraded(member: MemberFacts) -> None:
    assert obstacle(with_standby("n3", n3=member), "n2").startswith("n3 is not ready")


def test_a_local_drain_may_be_a_shutdown_and_stops_the_upgrade() -> None:
    assert "run `hactl node drain n3`" in obstacle(with_standby("n3", drained=False), "n2")


def test_all_nodes_are_upgraded_and_a_drained_one_is_not_resumed(
    daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon answers no request but `status`."""
    shown = encode(replace(with_standby("n3"), maintenance=MaintenanceStatus(by="root", left_s=None)))
    daemon["status"] = {"ok": True, "result": shown}
    host = Mock(run=lambda script: "0.3.0" if "Version" in script else "9" if "FORMAT" in script else json.dumps(shown))
    host.look().version = "0.2.0"
    monkeypatch.setattr("hactl.cli.hosts.upgrade.Remote", lambda name: host)
    monkeypatch.setattr(over_ssh, "READY_S", 0)
    done = run("upgrade", __file__)
    assert (done.exit_code, host.install.call_count) == (0, 3)
    assert done.output.endswith("All nodes are ready or still drained (n3).\n")


@pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="it needs dpkg-deb")
@pytest.mark.parametrize(
    ("reads", "volume_has", "code"),
    [
        (9, {"label_format": 11}, 1),
        (11, {"label_format": 11}, 0),
        (9, {"snapshot_schedule": ""}, 1),
        (8, {"label_format": 6, "hosts": {"a": "n1"}}, 1),
        (None, {}, 2),
    ],
)
def test_a_package_that_cannot_serve_a_volume_is_not_installed(daemon, monkeypatch, tmp_path, reads, volume_has, code):
    control = "Package: hactl\nVersion: 0.3.0\nArchitecture: all\nMaintainer: none\nDescription: test\n"
    module = f"usr/lib/hactl/{'fencing' if reads else 'other'}/label.py"
    for name, text in (("DEBIAN/control", control), (module, f"MAGIC = 1\nFORMAT = {reads}\n")):
        (tmp_path / "tree" / name).parent.mkdir(parents=True)
        (tmp_path / "tree" / name).write_text(text)
    subprocess.run(["dpkg-deb", "--build", tmp_path / "tree", tmp_path / "a b.deb"], check=True, capture_output=True)
    state = encode(WELL)
    daemon["status"] = {"ok": True, "result": {**state, "volumes": [state["volumes"][0] | volume_has]}}
    host = Mock(run=over_ssh.Remote(os.uname().nodename).run)
    host.look().version = "0.5.0"
    monkeypatch.setattr("hactl.cli.hosts.upgrade.Remote", lambda name: host)
    monkeypatch.setattr("hactl.cli.hosts.upgrade.wait", Mock())
    done = run("upgrade", str(tmp_path / "a b.deb"))
    assert (done.exit_code, host.install.called) == (code, not code), done.output


def test_the_status_has_the_label_format_although_an_older_node_reports_none():
    assert state(n1=node(volume()), n2=node(volume(label_format=11))).volumes[0].label_format == 11


NESTED = [
    "/db 10.0.0.9(rw)",
    "/db/logs 10.0.0.9(ro) 10.0.0.8(ro)",
    "/wide 10.0.0.0/8(ro) fd00::/8",
    "/wide/named *.example",
    "/old -inherit 10.0.0.9(rw)",
    "/old/part 10.0.0.9(rw)",
    "/all *",
]
NARROWER = {"/db", "/wide/named", "/old/part"}


def with_nested_exports(daemon, formats):
    shown = encode(WELL)
    shown["volumes"] = [shown["volumes"][0] | {"clients": ["10.0.0.0/24"], "exports": NESTED}]
    shown["nodes"] = [row | {"label_format": number} for row, number in zip(shown["nodes"], formats, strict=True)]
    daemon["status"] = {"ok": True, "result": shown}
    return shown


@pytest.mark.parametrize(("formats", "named"), [([13, 12, 12], NARROWER), ([13, 13, 13], set())])
def test_the_nested_exports_that_an_upgrade_closes_are_named(daemon, formats, named):
    with_nested_exports(daemon, formats)
    assert set(re.findall(r"lose access to the nested export (\S+):", run("upgrade", "--check").output)) == named


@pytest.mark.parametrize(
    ("formats", "accepted", "named"),
    [([12] * 3, False, NARROWER), ([12] * 3, True, set()), ([13, 12, 12], False, set())],
)
def test_the_package_is_not_installed_on_the_first_node_until_that_is_accepted(
    daemon, tmp_path, formats, accepted, named
):
    """`systemctl` and the installed `hactl` are stand-ins."""
    (tmp_path / "status").write_text(json.dumps(with_nested_exports(daemon, formats)))
    (tmp_path / "export").write_text(run("export", "list", "--json").output)
    for tool, body in (("systemctl", "echo --timeout 60"), ("hactl", f'cat "{tmp_path}/$1"')):
        (tmp_path / tool).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / tool).chmod(0o755)
    if accepted:
        (tmp_path / "hactl-nested-exports-accepted").touch()
    script = (Path(__file__).parents[3] / "deploy/debian/hactl.preinst").read_text()
    script = script.replace("/run/systemd/system", "/").replace("/run/", f"{tmp_path}/")
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "-c", script, "", "upgrade"], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode, set(re.findall(r"v1:([\w/]+)", done.stderr))) == (bool(named), named)
