"""Storage that failed its preflight: refused for a volume, unless the risk is accepted, and then shown for good."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fencing.errors import FormatRefused
from fencing.preflight.device_check import CheckResult
from hactl.cli import render
from hactl.cli.volume import create
from hactl.cluster.levels import reservations_hold
from hactl.storage_checks import fitness
from hactl.storage_checks.results import PreflightResult, PreflightResults
from hactl.volume.offline import create as offline_create
from hactl.volume.offline import disks
from tests.hactl.api.examples import status, typed_status
from tests.hactl.cli.examples import INIT, STATE, run
from tests.hactl.cluster.examples import SERVED, node, volume
from tests.hactl.storage_checks.fake_cluster import CONFIG

WORDS = ("--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--format")
ANSWERS: dict[str, Any] = {
    "status": {**STATE, "volumes": [], "nodes": STATE["nodes"][:1]},
    "history": [],
    "probe-address": {"n1": {"addresses": ["192.0.2.11/24"], "usable": {"eth0": ["192.0.2.11/24"]}, "probed": True}},
}


@pytest.fixture
def add(daemon: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """`volume add` up to the moment in which it would write: what the label would say, by `made`."""
    config = tmp_path / "hactl.toml"
    config.write_text(CONFIG)
    made: list[Any] = []

    def format_volume(disks: Any, new: Any, identity: Any, **rest: Any) -> Any:
        made.append(new)
        raise FormatRefused("not in a test", device="x", next_action="none")

    daemon.update({verb: {"ok": True, "result": result} for verb, result in ANSWERS.items()})
    monkeypatch.setattr(fitness, "STABLE", tmp_path)
    monkeypatch.setattr(disks, "STABLE", tmp_path)
    monkeypatch.setattr(disks, "wwid_of", lambda device: "naa.1")
    monkeypatch.setattr(create, "require_stack", lambda new, disks: None)
    monkeypatch.setattr(offline_create, "format_volume", format_volume)
    monkeypatch.setattr(create, "checked_erasures", lambda *arguments: [])
    monkeypatch.setattr(fitness, "check_disk", lambda *arguments: [CheckResult(name="a", ok=True, detail="")])
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="n1"))

    def add_volume(*words: str) -> Any:
        result = run("volume", "add", "v1", "/dev/x", *WORDS, "--config", str(config), *words)
        result.made = made  # type: ignore[attr-defined]
        return result

    return add_volume


def keep_result(tmp_path: Path, verdict: Any, risk: str = "") -> None:
    PreflightResults(tmp_path).keep(PreflightResult(wwid="naa.1", verdict=verdict, risk=risk, unix_s="1", by="n1"))


def test_a_device_that_failed_its_preflight_is_refused_with_what_is_broken(add: Any, tmp_path: Path) -> None:
    keep_result(tmp_path, "broken", "late-writes, persistence")
    result = add()
    assert result.exit_code == 1 and result.made == []
    assert "late-writes, persistence" in result.output and "--accept-risk" in result.output
    assert add("--force").made == [], "force is about what is on the disk"


def test_an_accepted_risk_goes_into_the_label(add: Any, tmp_path: Path) -> None:
    keep_result(tmp_path, "broken", "late-writes, persistence")
    assert add("--accept-risk").made[0].risk == "late-writes, persistence"


@pytest.mark.parametrize(
    ("check", "promise"),
    [
        ("reserve", "operations"),
        ("preempt of an absent key", "operations"),
        ("PR OUT reaches the device", "capabilities"),
        ("type Write Exclusive - Registrants Only", "capabilities"),
    ],
)
def test_a_failed_check_needs_the_same_and_is_written_down_as_the_promise_it_breaks(
    add: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, check: str, promise: str
) -> None:
    """By those words it is known what such storage fences: nothing."""
    assert not reservations_hold(promise)
    failed = [CheckResult(name=check, ok=False, detail="no")]
    monkeypatch.setattr(fitness, "check_disk", lambda *arguments: failed)
    assert add().made == [] and add("--force").made == []
    assert "--accept-risk" in add().output
    assert add("--accept-risk").made[0].risk == promise


def test_a_check_and_a_preflight_that_found_the_same_are_one_risk(
    add: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ("persistence through power loss", "persistence through power loss is active")
    failed = [CheckResult(name=name, ok=False, detail="no") for name in names]
    monkeypatch.setattr(fitness, "check_disk", lambda *arguments: failed)
    keep_result(tmp_path, "broken", "persistence")
    risk = add("--accept-risk").made[0].risk
    assert risk == "persistence" and reservations_hold(risk)


@pytest.mark.parametrize("verdict", ["kept", "not tested", None])
def test_storage_that_did_not_fail_is_no_risk(add: Any, tmp_path: Path, verdict: str | None) -> None:
    if verdict is not None:
        keep_result(tmp_path, verdict)
    result = add()
    assert result.made[0].risk == ""
    assert ("no preflight" in result.output) == (verdict is None)


def test_a_corrupt_result_refuses(add: Any, tmp_path: Path) -> None:
    keep_result(tmp_path, "kept")
    [path] = (tmp_path / "preflight").iterdir()
    path.write_text("{")
    result = add("--accept-risk")
    assert result.exit_code == 1 and "corrupt" in result.output and result.made == []


def test_the_status_shows_an_accepted_risk_for_as_long_as_the_volume_lives() -> None:
    risky = {name: node(volume("serving" if name == "n1" else "standby", risk="late-writes")) for name in SERVED}
    state = status(**risky)
    (one,) = state["volumes"]
    assert one["risk"] == "late-writes"
    assert one["problems"] == []
    assert "volume v1: its storage fails requirements (late-writes)" in render.status(typed_status(**risky))
    assert all("storage breaks" not in line for line in status(**SERVED)["volumes"][0]["problems"])


def test_a_name_that_was_served_before_is_not_given_again_by_mistake(add: Any, daemon: dict[str, Any]) -> None:
    """Its disk may only be masked: once it is back, two volumes have one name."""
    takeover = {"id": "1", "kind": "takeover", "number": 1, "unix_ms": 1, "cause": "", "volume": "v1", "to": "n2"}
    daemon["history"] = {"ok": True, "result": [takeover]}
    refused = add()
    assert (refused.exit_code, refused.made) == (2, [])
    assert "n2 served a volume v1 before" in refused.output and "--reuse-name" in refused.output
    assert [new.volume for new in add("--reuse-name").made] == ["v1"]


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["V1", "--address", "192.0.2.50/24", "--clients", "192.0.2.0/24"], "lower-case"),
        (["v1", "--address", "192.0.2.50", "--clients", "192.0.2.0/24"], "prefix length"),
        (["v1", "--address", "192.0.2.500/24", "--clients", "192.0.2.0/24"], "192.0.2.500"),
        (["v1", "--address", "192.0.2.50/24", "--clients", "192.0.2.1/24"], "host bits"),
        (["v1", "--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--node", "n9"], "no node 'n9'"),
        (["v1", "--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--lease-s", "5"], "10<=x<=3600"),
        (
            ["v1", "--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--lease-s", "11", "--grace-s", "10"],
            "grace_s = 10 < lease_s = 11",
        ),
        (["v1", "--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--lease-s", "60"], "--format"),
    ],
)
def test_a_volume_with_wrong_words_is_refused_before_a_disk_is_touched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: list[str], told: str
) -> None:
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="n1"))
    assert run(*INIT, "--dir", str(tmp_path)).exit_code == 0
    config = ["--config", str(tmp_path / "hactl.toml")]
    result = run("volume", "add", *words, str(tmp_path / "none"), *config)
    assert result.exit_code == 2
    assert told in result.output


def test_a_check_of_something_that_is_no_disk_is_a_usage_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="n1"))
    assert run(*INIT, "--dir", str(tmp_path)).exit_code == 0
    for device in ("/dev/null", str(tmp_path / "none"), str(tmp_path / "hactl.toml")):
        result = run("check", device, "--config", str(tmp_path / "hactl.toml"))
        assert result.exit_code == 2
        assert device in result.output


def test_a_host_that_is_no_node_is_told_which_there_are(tmp_path: Path) -> None:
    assert run(*INIT, "--dir", str(tmp_path)).exit_code == 0
    result = run("check", "/dev/null", "--config", str(tmp_path / "hactl.toml"))
    assert result.exit_code == 2
    assert "n1, n2" in result.output


def test_a_host_prefix_becomes_that_of_the_nodes_and_an_address_in_use_is_refused(add: Any) -> None:
    refused = add("--address", "192.0.2.11/24")
    assert (refused.exit_code, refused.made) == (1, []) and "node n1" in refused.output
    assert add("--address", "192.0.2.61/32").made[0].address == "192.0.2.61/24"


def test_an_exported_xfs_volume_needs_its_risk_accepted(add: Any) -> None:
    refused = add("--fs", "xfs")
    assert (refused.exit_code, refused.made) == (1, []) and "--accept-risk" in refused.output
    xfs = add("--fs", "xfs", "--accept-risk")
    assert xfs.made[0].risk == "", "the label's risk is that of the storage"
    assert [new.fstype for new in xfs.made] == ["xfs"]
