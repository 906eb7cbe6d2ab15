"""`hactl preflight`: its report, its exit code, and the results that every node keeps."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from fencing.preflight.promises import StoragePromise, Verdict
from fencing.testing.fake import own
from hactl.cli.disks import preflight
from hactl.cli.main import main
from hactl.storage_checks.preflight import DeviceReport
from hactl.volume.offline import disks
from tests.hactl.cli.examples import STATE
from tests.hactl.storage_checks.fake_cluster import CONFIG, NUMBERS, Cluster


@pytest.fixture
def command(daemon: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    config = tmp_path / "hactl.toml"
    config.write_text(CONFIG)
    nodes = [{**STATE["nodes"][0], "name": name, "votes_only": name == "w1"} for name in (*NUMBERS, "w1")]
    daemon["status"] = {"ok": True, "result": {**STATE, "nodes": nodes}}
    monkeypatch.setattr(disks, "wwid_of", lambda device: f"naa.{device[-1]}")
    monkeypatch.setattr("os.uname", lambda: type("U", (), {"nodename": "n1"})())

    def run_command(cluster: Cluster, *words: str) -> Result:
        monkeypatch.setattr(preflight, "trial", lambda session, *action: cluster.carry(*action))
        return CliRunner().invoke(main, ["preflight", "/dev/1", "--config", str(config), "--rounds", "1", *words])

    return run_command


def tagged(**switches: bool) -> Cluster:
    from fencing.model import cluster_tag

    return Cluster("naa.1", tag=cluster_tag("5d0c9a52-0000-4000-8000-000000000001"), **switches)


def test_good_storage_is_exit_code_0_and_every_node_keeps_the_verdict(command: Any) -> None:
    cluster = tagged()
    done = command(cluster)
    assert done.exit_code == 0, done.output
    assert "/dev/1 is suitable" in done.output and "NOT TESTED" in done.output
    kept = sorted((node, each.verdict, each.risk) for node, each in cluster.results)
    assert kept == [("n1", "kept", ""), ("n2", "kept", "")]


def test_broken_storage_is_exit_code_5_with_what_it_means_and_what_to_do(command: Any) -> None:
    cluster = tagged(drains=False)
    done = command(cluster)
    assert done.exit_code == 5
    words = StoragePromise.LATE_WRITES.text
    assert f"BROKEN      {words.promise}" in done.output
    assert words.broken_means in done.output and words.to_do in done.output
    assert {each.risk for _, each in cluster.results} == {"late-writes"}


def test_the_report_as_json_has_every_promise(command: Any) -> None:
    done = command(tagged(drains=False), "--json")
    report = json.loads(done.stdout)
    [device] = report["devices"]
    assert report["schema"] == 1 and report["verdict"] == device["verdict"] == "broken"
    assert [each["promise"] for each in device["promises"]] == [promise.value for promise in StoragePromise]
    assert device["risk"] == "late-writes" and device["left"] == []


def test_what_an_earlier_preflight_found_broken_and_this_one_did_not_test_is_reported(command: Any) -> None:
    cluster = tagged()
    assert "on record" not in command(cluster).output
    assert {each.untested for _, each in cluster.results} == {"persistence"}
    cluster.on_record = "persistence"
    output = command(cluster).output
    assert "/dev/1: an earlier preflight found a failure" in output and "--restart-target" in output


def test_one_reason_for_several_promises_is_told_once(command: Any) -> None:
    cluster = tagged()
    own(cluster.units["naa.1"], b"n2", 0x77)
    output = command(cluster).output
    # Persistence has more lines, so the reason is repeated for it and for the promise after it.
    assert output.count("the device is not free for testing") == output.count("Do: repair or free") == 3
    assert output.count("as above") == output.count("NOT TESTED") - 3 == 4


def test_a_look_alone_is_exit_code_3_and_is_no_verdict_to_keep(command: Any) -> None:
    cluster = tagged()
    done = command(cluster, "--read-only")
    assert done.exit_code == 3 and cluster.results == []


def test_what_is_no_disk_is_refused_with_nothing_asked(command: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_disk(device: str) -> str:
        raise OSError(15, "not a block device", device)

    monkeypatch.setattr(disks, "wwid_of", no_disk)
    cluster = tagged()
    done = command(cluster)
    assert done.exit_code == 2 and "not a block device" in done.output and cluster.acts == []


def test_what_was_left_behind_is_reported() -> None:
    report = DeviceReport(
        device="/dev/a", wwid="naa.1", verdict=Verdict.KEPT, risk="", untested="", paths=[], promises=[], left=["n1: k"]
    )
    assert "LEFT BEHIND n1: k" in preflight.describe(report, False)
