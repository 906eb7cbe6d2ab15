"""`hactl upgrade`: in which order, and when it waits. `hwlab drill rolling-upgrade` plays it on real hosts."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from hactl.cli.hosts import over_ssh
from hactl.cli.hosts.upgrade import obstacle, order
from hactl.cluster.members import MemberFacts
from hactl.errors import HaError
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


@pytest.mark.parametrize(("copy_s", "given_up"), [(60, False), (100, True)])
def test_the_wait_lasts_while_one_mirror_after_the_other_catches_up(monkeypatch, copy_s, given_up):
    slept = []

    def show(_):
        legs = [("n1", "n2") if number < sum(slept) // copy_s else ("n1",) for number in range(10)]
        volumes = (replace(WELL.volumes[0], data_on=each, needs=each if len(each) == 1 else ()) for each in legs)
        return json.dumps(encode(replace(WELL, volumes=tuple(volumes))))

    monkeypatch.setattr(over_ssh, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    monkeypatch.setattr(over_ssh, "POLL_S", 5)
    with pytest.raises(HaError, match=r"after 90 s .* only complete leg") if given_up else nullcontext():
        assert over_ssh.wait(SimpleNamespace(run=show), lambda state: obstacle(state, "n1")) == 10 * copy_s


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


def test_a_volume_still_needs_a_node_that_is_not_drained() -> None:
    assert obstacle(with_standby("n2", "n3"), "n1") == "no other node could take v1"


@pytest.mark.parametrize("member", [gone(), node(daemon="absent"), MemberFacts(alive=True), node(revoked=True)])
def test_a_drained_node_must_be_back_before_the_next_one_is_upgraded(member: MemberFacts) -> None:
    assert obstacle(with_standby("n3", n3=member), "n2").startswith("n3 is not ready")


def test_a_local_drain_may_be_a_shutdown_and_stops_the_upgrade() -> None:
    assert "run `hactl node drain n3`" in obstacle(with_standby("n3", drained=False), "n2")


def build_package(folder, version="0.6.0", name="hactl", label_format=13, preinst="true"):
    if not shutil.which("dpkg-deb"):
        pytest.skip("it needs dpkg-deb")
    control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: none\nDescription: test\n"
    (scripts := folder / "tree/DEBIAN").mkdir(parents=True)
    (scripts / "control").write_text(control + (f"Hactl-Label-Format: {label_format}\n" if label_format else ""))
    (scripts / "preinst").write_text(f"#!/bin/sh\n{preinst}\n")
    (scripts / "preinst").chmod(0o755)
    subprocess.run(["dpkg-deb", "--build", folder / "tree", folder / "a b.deb"], check=True, capture_output=True)
    return str(folder / "a b.deb")


@pytest.fixture
def host(daemon, monkeypatch):
    """It stands for every node, runs their scripts here, and installs nothing. The daemon answers only `status`."""
    daemon["status"] = {"ok": True, "result": deepcopy(encode(WELL))}
    run_here = over_ssh.Remote(os.uname().nodename).run

    def run_script(script, **options):
        return json.dumps(daemon["status"]["result"]) if script == over_ssh.STATUS else run_here(script, **options)

    made = Mock(run=run_script)
    made.look().version = "0.5.0+1"
    monkeypatch.setattr("hactl.cli.hosts.upgrade.Remote", lambda name: made)
    monkeypatch.setattr(over_ssh, "READY_S", 0)
    return made


def test_all_nodes_are_upgraded_and_a_drained_one_is_not_resumed(daemon, host, tmp_path):
    daemon["status"]["result"] = encode(replace(with_standby("n3"), maintenance=MaintenanceStatus(by="a", left_s=None)))
    done = run("upgrade", build_package(tmp_path))
    assert (done.exit_code, host.install.call_count) == (0, 3)
    assert done.output.endswith("All nodes are ready or still drained (n3).\n")


@pytest.mark.parametrize(
    ("legs", "code"),
    [
        (["complete", "stale"], 3),
        (["complete", "copying"], 3),
        (["complete", "blank"], 0),
        (["complete", "witness"], 0),
        (["complete", "stale", "complete"], 0),
    ],
)
def test_even_a_repeated_upgrade_is_not_over_while_a_dropped_leg_leaves_one_copy(daemon, host, tmp_path, legs, code):
    [shown], states = daemon["status"]["result"]["volumes"], dict(zip(("n1", "n2", "n3"), legs, strict=False))
    shown["disks"] = [{"wwid": name, "node": name, "state": each, "reachable": True} for name, each in states.items()]
    shown["data_on"] = [name for name, each in states.items() if each == "complete"]
    done = run("upgrade", build_package(tmp_path))
    assert (done.exit_code, host.install.call_count) == (code, 3)
    assert ("the leg of volume v1 on n2 has not caught up" in done.output) == bool(code)


@pytest.mark.parametrize(
    ("package", "needed", "code", "said"),
    [
        ({}, 13, 0, "All nodes are ready"),
        ({}, 14, 1, "cannot serve v1"),
        ({"version": "0.5.0+2", "label_format": None}, 12, 0, "All nodes are ready"),
        ({"version": "0.5.0+2", "label_format": None}, 13, 1, "cannot serve v1"),
        ({"version": "0.4.1+2", "label_format": None}, 12, 1, "Downgrade all nodes to 0.5.0 first"),
        ({"version": "0.10.0"}, 12, 0, "All nodes are ready"),
        ({"name": "hactl-clerk"}, 12, 2, "not a package of hactl for servers"),
        ({"preinst": 'echo "no $1 from $2" >&2; exit 1'}, 12, 1, "no check from 0.5.0+1. Nothing was installed"),
    ],
)
def test_only_a_package_that_fits_is_installed(daemon, host, tmp_path, package, needed, code, said):
    daemon["status"]["result"]["volumes"][0]["label_format"] = needed
    done = run("upgrade", build_package(tmp_path, **package))
    assert (done.exit_code, host.install.called, said in done.output) == (code, not code, True), done.output


def test_a_file_that_is_no_package_is_refused(host):
    assert (run("upgrade", __file__).exit_code, host.install.called) == (2, False)


def test_a_rolling_upgrade_does_not_begin_below_0_5_0(daemon, host, tmp_path):
    daemon["status"]["result"]["nodes"][1]["version"] = "0.4.1"
    for words, code in ((build_package(tmp_path), 1), ("--check", 5)):
        done = run("upgrade", words)
        assert (done.exit_code, "first upgrade n2 to 0.5.0" in done.output) == (code, True)
    assert not host.install.called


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
    answers = {"status": with_nested_exports(daemon, formats)}
    answers["export list"] = json.loads(run("export", "list", "--json").output)
    if accepted:
        (tmp_path / "hactl-nested-exports-accepted").touch()
    assert set(re.findall(r"v1:([\w/]+)", refusal_of_the_package(tmp_path, answers))) == named


def refusal_of_the_package(folder, answers, installed="0.5.0+1", running=True):
    """Runs preinst with stand-ins for `systemctl` and the installed `hactl`. `folder` replaces /run and /etc/hactl."""
    for words, answer in answers.items():
        (folder / f"{words} --json").write_text(json.dumps(answer))
    for tool, body in (("systemctl", f"echo {'active' if running else 'inactive'}"), ("hactl", f'cat "{folder}/$*"')):
        (folder / tool).write_text(f"#!/bin/sh\n{body}\n")
        (folder / tool).chmod(0o755)
    script = (Path(__file__).parents[3] / "deploy/debian/hactl.preinst").read_text()
    script = script.replace("/run/", f"{folder}/").replace("/etc/hactl/", f"{folder}/")
    argv, environment = ["sh", "-c", script, "", "upgrade", installed], {"PATH": f"{folder}:{os.environ['PATH']}"}
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.partition(",")[0]) in ((0, ""), (1, "hactl was not upgraded")), done.stderr
    return done.stderr


def test_the_package_refuses_a_rolling_upgrade_from_below_0_5_0(tmp_path):
    step, shown = "Upgrade all nodes to 0.5.0 first", deepcopy(encode(WELL))
    assert step in refusal_of_the_package(tmp_path, {}, "0.4.1+1")
    assert refusal_of_the_package(tmp_path, {}, "0.4.1+1", running=False) == ""
    assert refusal_of_the_package(tmp_path, {"status": shown}) == ""
    shown["nodes"][2]["version"] = "0.4.0"
    assert f"on n3. {step}" in refusal_of_the_package(tmp_path, {"status": shown})


RESTIC, OFFSITE = "RESTIC_REPOSITORY=/backup\n", "TARGET_HOSTS='a b'\n"
SET_RESTIC, SET_OFFSITE = "hactl volume backup set-restic v1 --env-file", "hactl volume backup set-offsite v1 HOST"


@pytest.mark.parametrize(
    ("files", "stored", "step"),
    [
        pytest.param({"v1": RESTIC}, {}, SET_RESTIC, id="no timer and no run so far"),
        pytest.param({"v1": " export RESTIC_REPOSITORY_FILE=/a"}, {}, SET_RESTIC, id="another spelling"),
        pytest.param({}, {"restic": None}, SET_RESTIC, id="it has run from a file on another node"),
        pytest.param({"v1": RESTIC + OFFSITE}, {"restic": "/backup"}, SET_OFFSITE, id="one of two was moved"),
        pytest.param({"v1": RESTIC + OFFSITE}, {"restic": "/backup", "offsite": "a b"}, None, id="both were moved"),
        pytest.param({"v1": f"#{RESTIC}", "v1.old": RESTIC, "gone": RESTIC}, {}, None, id="leftovers"),
        pytest.param({"v1": RESTIC}, None, SET_RESTIC, id="hactld does not answer"),
        pytest.param({}, None, None, id="hactld does not answer, and there is no file"),
    ],
)
def test_the_package_is_not_installed_while_a_backup_depends_on_a_file(tmp_path, files, stored, step):
    (tmp_path / "backup").mkdir()
    for name, text in files.items():
        (tmp_path / "backup" / name).write_text(text)
    rows = [{"kind": kind, "destination": destination} for kind, destination in (stored or {}).items()]
    answers = {} if stored is None else {"status": encode(WELL), "volume backup show v1": rows}
    refusal = refusal_of_the_package(tmp_path, answers)
    assert step in refusal if step else refusal == ""
    assert refusal_of_the_package(tmp_path, answers, installed="0.6.0+1") == ""
