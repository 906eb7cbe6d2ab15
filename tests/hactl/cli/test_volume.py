"""`hactl volume`: where each one is, and moves."""

from __future__ import annotations

import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fencing.devices import _discover
from fs import _units
from hactl.cli.volume import change as change_commands
from hactl.cli.volume import recover
from hactl.errors import NoAnswer, RequestRefused
from tests.hactl.cli.examples import STATE as BY_NODES
from tests.hactl.cli.examples import run


def step(name: str, start_ms: float, end_ms: float) -> dict[str, Any]:
    return {"name": name, "node": "n1", "start_unix_ms": start_ms, "end_unix_ms": end_ms}


VOLUME = {**BY_NODES["volumes"][0], "address": "192.0.2.50/24", "lease_s": 10, "grace_s": 10, "weight": 1}
STATE = {**BY_NODES, "nodes": [{**node, "label_format": 5} for node in BY_NODES["nodes"]], "volumes": [VOLUME]}
MOVE: dict[str, Any] = {
    "id": "1",
    "kind": "takeover",
    "number": 1,
    "unix_ms": 1,
    "cause": "planned move",
    "verdict": "serving",
    "stall_ms": 600,
    "steps": [step("leave", 1000, 1200), step("assigned", 5000, 5000), step("address", 5390, 5400)],
}


def answer(daemon: dict[str, Any], state: dict[str, Any] = STATE) -> None:
    daemon["status"], daemon["history"] = ({"ok": True, "result": result} for result in (state, [MOVE]))
    addresses = ["192.0.2.11/24", "198.51.100.11/24"]
    networks = {"addresses": addresses, "usable": {"eth0": addresses}, "probed": True}
    daemon["probe-address"] = {"ok": True, "result": {"n1": networks}}
    daemon["change"] = {"ok": True, "result": {}}
    daemon["check-luns"] = {"ok": True, "result": {"layout": {"wwids": ["naa.1"]}}}
    daemon["trial"] = {"ok": False, "error": "not in a test", "kind": "RequestRefused"}


def config(distrust: tuple[str, ...] = ()) -> Any:
    return SimpleNamespace(cluster=SimpleNamespace(fencing=SimpleNamespace(distrust=distrust)))


def test_a_refusal_is_one_line_and_exit_code_1(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    daemon["move"] = {"ok": False, "error": "n2 is not ready to take v1", "kind": "RequestRefused"}
    result = run("volume", "move", "v1", "n2")
    assert (result.exit_code, result.output.strip()) == (1, "hactl: n2 is not ready to take v1")


def test_a_volume_without_a_primary_may_move_to_the_last_node(daemon):
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "state": "down", "server": None, "ready": ["n2"]}]})
    result = run("volume", "move", "v1", "n2", "--plan")
    assert (result.exit_code, "None" in result.output) == (0, False), result.output


def test_a_move_after_which_the_old_primary_serves_says_where_to_look(daemon):
    daemon["status"] = {"ok": True, "result": {**STATE, "volumes": [{**VOLUME, "problems": []}]}}
    daemon["move"] = {"ok": True, "result": {"target": "n2"}}
    result = run("volume", "move", "v1", "n2", "--timeout", "0")
    assert result.exit_code == 3 and "abandoned" in result.stderr and "hactl history" in result.stderr


def test_a_move_says_for_whom_it_waits(daemon):
    waiting = {**VOLUME, "state": "leaving", "move_awaits": ["kvm1 (10.0.0.7)"]}
    daemon["status"] = {"ok": True, "result": {**STATE, "volumes": [waiting]}}
    daemon["move"] = {"ok": True, "result": {"target": "n2"}}
    assert "waits for the silent clients kvm1 (10.0.0.7)" in run("volume", "move", "v1", "--timeout", "0").stderr


def test_an_unknown_volume_or_node_is_a_usage_error(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    for args in (["volume", "move", "v9"], ["volume", "show", "v9"], ["fence", "n9", "--yes"]):
        result = run(*args)
        assert result.exit_code == 2
        assert "9" in result.output


def test_a_volume_show_has_every_member(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    output = run("volume", "show", "v1", "--verbose").output
    assert all(name in output for name in STATE["volumes"][0])


def test_a_volume_whose_disks_are_gone_is_forgotten(daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after an interrupted removal: its labels are gone, and not all nodes heard of it."""
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "state": "stopped"}]})
    daemon["stop-state"] = daemon["rescan"] = {"ok": True, "result": {}}
    monkeypatch.setattr("hactl.cli.volume.offline.load", lambda path: SimpleNamespace(cluster=SimpleNamespace(uuid="")))
    monkeypatch.setattr(_discover, "disks", list)
    assert "volume v1 is removed" in run("volume", "remove", "v1", "--yes").output
    assert run("volume", "remove", "v1", "--yes", "--wipe").exit_code == 1
    daemon["stop-state"] = {"ok": True, "result": {"ready": ["n2"]}}
    ended = {"job": 1, "offset": 0, "stdout": "", "stderr": "  step\nhactl: \x1b[2J refused\n", "status": 2}
    daemon["relay-command"] = {"ok": True, "result": ended}
    relayed = run("volume", "remove", "v1", "--yes")
    assert relayed.exit_code == 2 and "n2 runs this command" in relayed.output and "\\x1b[2J refused" in relayed.output


def test_a_volume_that_no_node_found_after_a_restart_is_forgotten(daemon, monkeypatch):
    answer(daemon, {**STATE, "volumes": [], "missing_volumes": [{"name": "v1", "uuid": "u"}]})
    daemon["stop-state"] = daemon["rescan"] = {"ok": True, "result": {}}
    monkeypatch.setattr("hactl.cli.volume.offline.load", lambda path: SimpleNamespace(cluster=SimpleNamespace(uuid="")))
    monkeypatch.setattr(_discover, "disks", list)
    assert "volume v1 is removed" in run("volume", "remove", "v1", "--yes").output


def test_a_stop_that_no_node_can_record_is_not_reported_as_permanent(daemon: dict[str, Any]) -> None:
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "state": "down", "server": None}]})
    daemon["stop"] = daemon["rescan"] = {"ok": True, "result": {}}
    daemon["stop-state"] = {"ok": True, "result": {"nodes": ["n1", "n2"]}}
    daemon["record-stop"] = {"ok": False, "error": "no path", "kind": "RequestRefused"}
    result = run("volume", "stop", "v1")
    assert result.exit_code == 3 and "its label does not say so" in result.output
    assert "n1: no path; n2: no path" in result.output


def test_an_address_that_another_host_answers_for_is_refused(daemon: dict[str, Any]) -> None:
    answer(daemon)
    daemon["probe-address"]["result"]["n1"]["answered_by"] = "02:00:00:00:00:07"
    words = ("volume", "set", "v1", "--address", "192.0.2.60/24", "--plan")
    refused = run(*words)
    assert refused.exit_code == 1 and "02:00:00:00:00:07" in refused.output
    assert run(*words, "--no-probe").exit_code == 0


def test_an_interface_can_be_named_while_no_backup_node_is_ready(daemon):
    newest = [{**node, "label_format": 9} for node in STATE["nodes"]]
    answer(daemon, {**STATE, "nodes": newest, "volumes": [{**VOLUME, "ready": [], "next": None}]})
    daemon["probe-address"]["result"]["n1"]["usable"] = {"eth1": ["192.0.2.11/24"]}
    planned = run("volume", "set", "v1", "--interface", "eth1", "--interface", "n2=ens4", "--plan")
    assert planned.exit_code == 0 and "n2=ens4" in planned.output and "no client waits" in planned.output
    assert "add --interface n1=eth1" in run("volume", "set", "v1", "--interface", "eth7").output


def test_a_command_whose_outcome_is_unknown_has_an_exit_code_of_its_own(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    kind = NoAnswer.__name__
    daemon["move"] = {"ok": False, "error": "the leader n1 did not answer", "kind": kind}
    assert run("volume", "move", "v1", "n2").exit_code == 3


def test_a_change_is_planned_without_doing_it(daemon: dict[str, Any]) -> None:
    answer(daemon)
    planned = run("volume", "set", "v1", "--clients", "10.0.0.0/8,ro", "--plan")
    assert planned.exit_code == 0, planned.output
    for words in ("clients = 10.0.0.0/8,ro,root_squash", "n2 fences the disk", "up to 0.6 s", "n1 or n3 can take it"):
        assert words in planned.output, planned.output
    assert "fences the disk" not in run("volume", "set", "v1", "--node", "n2", "--plan").output


@pytest.mark.parametrize(
    ("args", "says"),
    [
        (("move", "v1"), "n2 fences the disk"),
        (("stop", "v1"), "until `hactl volume start v1`"),
        (("grow", "v1"), "no client waits"),
        (("grow", "v1", "/dev/sdx"), "extends the file system over them"),
        (("replace-lun", "v1", "naa.1", "/dev/sdx"), "releases naa.1"),
        (("set", "v1", "--address", "192.0.2.60/24"), "address = 192.0.2.60/24,192.0.2.50/24"),
        (("set", "v1", "--lease-s", "10", "--threads", "32"), "label: threads = 32"),
        (("set", "v1", "--weight", "3"), "no client waits"),
        (("rename", "v1", "w1"), "name = w1"),
    ],
)
def test_every_change_of_a_served_volume_has_a_plan(
    daemon: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, args: tuple[str, ...], says: str
) -> None:
    """hactld is asked for nothing but what it knows: the test's would not answer."""
    answer(daemon)
    monkeypatch.setattr("hactl.volume.offline.disks.wwid_of", lambda device: "naa.9")
    monkeypatch.setattr(change_commands, "load", lambda path: config())
    planned = run("volume", *args, "--plan")
    assert planned.exit_code == 0 and says in planned.output, planned.output


def test_how_long_clients_wait_is_not_invented(daemon: dict[str, Any]) -> None:
    answer(daemon)
    takeover = {**MOVE, "steps": MOVE["steps"][1:]}
    daemon["history"] = {"ok": True, "result": [takeover]}
    assert "the history has no planned move" in run("volume", "move", "v1", "--plan").output


def test_the_last_backup_is_not_given_up_by_mistake(daemon: dict[str, Any]) -> None:
    answer(daemon)
    refused = run("volume", "set", "v1", "--node", "n1")
    assert refused.exit_code == 1 and "--force" in refused.output
    assert run("volume", "set", "v1", "--node", "n1", "--force", "--plan").exit_code == 0
    draining = {**STATE, "nodes": [{**node, "reasons": ["on standby"]} for node in STATE["nodes"]]}
    answer(daemon, {**draining, "volumes": [{**VOLUME, "ready": ["n2"]}]})
    assert run("volume", "move", "v1").exit_code == 1


DOWN = {"state": "down", "server": None, "ready": [], "problems": []}
UNREPORTED = {**DOWN, "awaits_reports": True, "problems": ["it may be served, because n1 lacks current reports"]}


@pytest.mark.parametrize(("first", "reads_disks"), [(UNREPORTED, False), (DOWN, True)])
def test_recover_does_not_stop_a_volume_that_turns_out_to_be_served(daemon, monkeypatch, first, reads_disks):
    def look_and_serve(name):
        seen = change_commands.look(name)
        answer(daemon)
        return seen

    answer(daemon, {**STATE, "volumes": [{**VOLUME, **first, "devices": {}}]})
    monkeypatch.setattr(recover, "look", look_and_serve)
    monkeypatch.setattr(recover, "load", lambda path: config())
    monkeypatch.setattr(recover, "seen_luns", lambda *_: [SimpleNamespace(label=SimpleNamespace(stack=""), gone="")])
    done = run("volume", "recover", "v1", "--yes")
    assert done.exit_code == 0 and "is served by n1" in done.output, done.output
    assert ("its disks are in order" in done.output) == reads_disks


def test_recover_gives_up_if_a_report_stays_missing(daemon, monkeypatch):
    answer(daemon, {**STATE, "volumes": [{**VOLUME, **UNREPORTED}]})
    monkeypatch.setattr(recover, "REPORTS_S", 0)
    done = run("volume", "recover", "v1", "--yes")
    assert done.exit_code == 3 and "restart hactld" in done.output, done.output


@pytest.mark.parametrize(
    "found", [{"state": "starting", "ready": []}, {"state": "down", "ready": ["n2"]}, UNREPORTED], ids=str
)
def test_a_disk_that_a_node_can_still_use_is_not_lost(
    daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch, found: dict[str, Any]
) -> None:
    """It would go on writing there, and the mirror's other disk would not get that."""
    answer(daemon, {**STATE, "volumes": [{**VOLUME, **found}]})
    monkeypatch.setattr(recover, "load", lambda path: config())
    refused = run("volume", "replace-lun", "v1", "naa.1", "/dev/null", "--yes")
    assert refused.exit_code == 1 and "a node could" in refused.output, refused.output


@pytest.mark.parametrize(
    ("has", "args", "code", "why"),
    [
        ("192.0.2.50/24", ("--address", "192.0.2.50/24"), 0, "already"),
        ("192.0.2.50/24", ("--address", "192.0.2.50/25"), 2, "already"),
        ("192.0.2.60/24", ("--drop-address", "192.0.2.50"), 0, "already"),
        ("192.0.2.50/24", ("--address", "198.51.100.50/24", "--plan"), 0, "address = 198.51.100.50/24,192.0.2.50/24\n"),
        ("192.0.2.50/24", ("--address", "fd00:1::50/64"), 1, "IPv6"),
        ("192.0.2.60/24,192.0.2.50/24", ("--address", "192.0.2.70/24"), 2, "already has two addresses"),
        ("192.0.2.50/24", ("--drop-address", "192.0.2.50"), 2, "not one of two"),
        ("192.0.2.60/24,192.0.2.50/24", ("--drop-address", "192.0.2.70"), 2, "not one of two"),
        ("192.0.2.60/24,192.0.2.50/24", ("--drop-address", "192.0.2.50", "--plan"), 0, "address = 192.0.2.60/24\n"),
    ],
)
def test_a_volume_has_one_address_or_changes_from_one_to_another(
    daemon: dict[str, Any], has: str, args: tuple[str, ...], code: int, why: str
) -> None:
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "address": has}]})
    done = run("volume", "set", "v1", *args)
    assert done.exit_code == code and why in done.output, done.output


@pytest.mark.parametrize(
    ("new", "distrust", "units", "why"),
    [
        ("V1", (), {}, "lower-case"),
        ("v1", (), {}, "already"),
        ("w1", ("v1",), {}, "distrust"),
        ("w1", (), {"v1": ["db.service"]}, "add-wants hactl-volume@w1.target db.service"),
    ],
)
def test_a_name_that_something_else_depends_on_is_not_changed(
    daemon: dict[str, Any],
    monkeypatch: pytest.MonkeyPatch,
    new: str,
    distrust: tuple[str, ...],
    units: dict[str, list[str]],
    why: str,
) -> None:
    answer(daemon)
    monkeypatch.setattr(change_commands, "load", lambda path: config(distrust))
    monkeypatch.setattr(_units.Units, "wanted", lambda self: units.get(self.target[13:-7], []))
    refused = run("volume", "rename", "v1", new)
    assert refused.exit_code in (1, 2) and why in refused.output, refused.output


@pytest.mark.parametrize(
    ("args", "why"),
    [
        ((), "no setting was given"),
        (("--clients", "10.0.0.1/8"), "host bits"),
        (("--clients", "10.0.0.0/8,wr"), "no_root_squash"),
        (("--node", "n9"), "no node 'n9'"),
        (("--grace-s", "1"), "grace"),
        (("--lease-s", "20"), "set grace_s to at least 20"),
        (("--address", "192.0.2.60"), "no prefix length"),
    ],
)
def test_a_wrong_change_changes_nothing(daemon: dict[str, Any], args: tuple[str, ...], why: str) -> None:
    daemon["status"] = {
        "ok": True,
        "result": {**STATE, "volumes": [{**STATE["volumes"][0], "lease_s": 10, "grace_s": 10}]},
    }
    done = run("volume", "set", "v1", *args)
    assert done.exit_code == 2 and why in done.output, done.output


def test_a_stopped_volume_gets_its_new_address_alone_and_keeps_the_grace_that_clients_may_need(
    daemon: dict[str, Any],
) -> None:
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "state": "stopped", "grace_s": 20}]})
    planned = run("volume", "set", "v1", "--address", "192.0.2.60/24", "--lease-s", "20", "--plan")
    assert planned.exit_code == 0 and "address = 192.0.2.60/24\n" in planned.output
    refused = run("volume", "set", "v1", "--grace-s", "10")
    assert refused.exit_code == 1 and "grace_s of 20: run `hactl volume start v1` first" in refused.output


def test_a_volume_between_two_servers_is_not_changed(daemon):
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "state": "starting"}]})
    daemon["stop-state"] = {"ok": True, "result": {"stopped": False}}
    done = run("volume", "set", "v1", "--threads", "32")
    assert done.exit_code == 1 and "neither served nor stopped now: wait until" in done.output


def test_a_change_that_takes_a_move_needs_somebody_to_move_to(daemon: dict[str, Any]) -> None:
    alone = {**STATE, "volumes": [{**STATE["volumes"][0], "next": None, "ready": []}]}
    daemon["status"] = {"ok": True, "result": alone}
    done = run("volume", "set", "v1", "--clients", "10.0.0.0/8")
    assert done.exit_code == 1 and "nothing was changed" in done.output


@pytest.mark.parametrize("words", [("move", "v1", "n2"), ("start", "v1")], ids=" ".join)
@pytest.mark.parametrize(("in_transit", "code"), [({"in_transit": True}, 3), ({"in_transit": False}, 0), ({}, 0)])
def test_a_move_or_start_waits_while_the_volume_is_in_transit(daemon, monkeypatch, words, in_transit, code):
    """`hactl status --check` fails until then. An older node does not send the field."""
    monkeypatch.setattr(change_commands, "MOVE_LEAST_S", 0)
    served = {key: value for key, value in VOLUME.items() if key != "in_transit"} | {"server": "n2"}
    answer(daemon, {**STATE, "volumes": [served | in_transit]})
    daemon["move"] = daemon["start"] = {"ok": True, "result": {"target": "n2"}}
    result = run("volume", *words, "--timeout", "0.15")
    assert (result.exit_code, "is served by n2" in result.stdout) == (code, code == 0), result.output


def test_a_move_tells_its_duration_from_the_client_pause(daemon, monkeypatch):
    monkeypatch.setattr(change_commands, "MOVE_LEAST_S", 0)
    monkeypatch.setattr(change_commands, "wait_for_volume", lambda *_: SimpleNamespace(name="v1", epoch=9))
    answer(daemon, STATE)
    entry = {"id": "a", "kind": "takeover", "unix_ms": 0, "cause": ""}
    moves = [entry | {"epoch": epoch, "stall_ms": epoch * 100} for epoch in (8, 9)]
    daemon.update(move={"ok": True, "result": {"target": "n2"}}, history={"ok": True, "result": moves})
    assert run("volume", "move", "v1", "n2").stdout.endswith(" s, of which clients paused for 0.9 s\n")


def shown(daemon: dict[str, Any], **fields: Any) -> list[str]:
    answer(daemon, {**STATE, "volumes": [{**VOLUME, **fields}]})
    output = run("volume", "show", "v1", "--verbose").output
    assert not set(output) & set("=[]{}'"), output
    return [" ".join(line.split()) for line in output.splitlines()]


NFS = {"known": 1, "back": 1, "awaited": [], "states": 2, "states_before": 0, "grace_left_s": 0}


def test_volume_show_fits_on_one_screen_and_names_each_leg_once_as_it_was_typed(daemon: dict[str, Any]) -> None:
    places = {"naa.1": ("n1", "complete"), "naa.2": ("n2", "complete"), "naa.3": ("n3", "witness")}
    disks = [{"wwid": wwid, "node": node, "state": state, "reachable": True} for wwid, (node, state) in places.items()]
    fields = {
        "disks": disks,
        "hosts": {disk["wwid"]: disk["node"] for disk in disks},
        "nfs": NFS,
        "exports": [f"/{number} 10.0.0.0/8(rw)" for number in range(300)],
        "space": {"size_bytes": 8 << 30, "files_bytes": 1 << 30, "snapshots_bytes": 1 << 29, "free_bytes": 6 << 30},
        "snapshots": {"count": 2, "used_bytes": 1 << 29, "free_bytes": 5 << 30, "evicted_unix_s": None},
        "snapshot_schedule": "hourly=24",
    }
    answer(daemon, {**STATE, "volumes": [VOLUME | fields]})
    rows = [disk | {"kind": "", "address": "", "network": None, "volume": "v1", "problems": []} for disk in disks]
    daemon["disks"] = {"ok": True, "result": [row | {"device": "/dev/sdb"} for row in rows[:2]] + rows[2:]}
    output = run("volume", "show", "v1").output
    lines = [" ".join(line.split()) for line in output.splitlines()]
    assert len(lines) <= 20 and max(map(len, output.splitlines())) <= 100
    assert {"disks n1:/dev/sdb: complete", "n2:/dev/sdb: complete", "n3: mirror witness", "problems none"} <= {*lines}
    assert output.count("free") == 1 and "naa." not in output and "epoch" not in output and "hourly=24" in output


def test_volume_show_describes_nested_objects_in_words(daemon: dict[str, Any]) -> None:
    copy = {"percent": 40, "left_bytes": 600_000_000, "bytes_per_s": 10_000_000, "left_s": 60}
    change = {"what": "naa.2 joins", "next": ["n2"]}
    lines = shown(daemon, nfs=NFS, copy=copy, change=change, mirror={"naa.1": "complete", "naa.2": "copying"})
    assert {
        "nfs 1 client is connected, with 2 opens and locks",
        "copy 40% is copied; 600 MB remain at 10.0 MB/s, which takes about 0:01:00",
        "mirror naa.1: complete",
        "naa.2: copying",
        "it continues with a move to n2",
        "phases serving on n1; standby on n2, n3",
    } <= set(lines)


def test_volume_show_says_whom_the_grace_period_waits_for(daemon: dict[str, Any]) -> None:
    nfs = NFS | {"known": 3, "awaited": ["c2\nstate down"], "states_before": 5, "grace_left_s": 8}
    assert {
        "nfs 1 of 3 clients are back, with 2 opens and locks (5 before the failover)",
        "the grace period ends within 8 s",
        "the server waits for c2\\nstate down, ...",
    } <= set(shown(daemon, nfs=nfs))


@pytest.mark.parametrize(
    ("reply", "code", "text"),
    [
        ({"running": False, "differing_bytes": 0}, 0, "are identical"),
        ({"running": False, "differing_bytes": 65536}, 5, "differ in up to 64 KiB"),
        ({"running": False}, 1, "was interrupted"),
    ],
)
def test_a_comparison_succeeds_only_if_it_found_the_legs_identical(daemon, reply, code, text):
    answer(daemon)
    daemon["set-volume"] = {"ok": True, "result": reply}
    result = run("volume", "compare", "v1")
    assert (result.exit_code, text in result.output) == (code, True), result.output


@pytest.mark.parametrize(
    ("words", "would_change"),
    [
        ("volume set v1 --threads 8", False),
        ("volume set v1 --threads 9", True),
        ("volume move v1 n1", False),
        ("volume move v1 n2", True),
        ("export remove v1 /absent", False),
        ("export add v1 /new 192.0.2.7", True),
        ("volume snapshot schedule v1 hourly=3", False),
        ("volume snapshot schedule v1 hourly=4", True),
    ],
)
def test_a_plan_says_in_its_json_whether_anything_would_change(daemon, words, would_change):
    nodes = [{**node, "label_format": 11} for node in STATE["nodes"]]
    answer(daemon, {**STATE, "nodes": nodes, "volumes": [{**VOLUME, "snapshot_schedule": "hourly=3"}]})
    daemon["snapshot"] = {"ok": True, "result": {"snapshots": []}}
    result = json.loads(run(*words.split(), "--plan", "--json").stdout)
    assert (result["changed"], result["would_change"]) == (False, would_change)


def test_a_planned_move_without_a_backup_node_orders_nothing(daemon):
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "next": None, "ready": []}]})
    assert "no other node is ready" in run("volume", "move", "v1", "--plan").stderr


def test_the_lease_is_shortened_before_the_grace_period(daemon, monkeypatch):
    answer(daemon, {**STATE, "volumes": [{**VOLUME, "lease_s": 30, "grace_s": 30}]})
    sent = []
    monkeypatch.setattr("hactl.cli.volume.change._change_served", lambda *args, **_: sent.append(args[2].settings()))
    assert run("volume", "set", "v1", "--lease-s", "10", "--grace-s", "12").exit_code == 0
    assert sent == [{"lease_s": 10}, {"grace_s": 12}]


def test_a_rename_lists_the_timers_that_keep_the_old_name(daemon, monkeypatch, tmp_path):
    answer(daemon, {**STATE, "volumes": [VOLUME]})
    (tmp_path / "timers.target.wants").mkdir()
    for unit in ("hactl-snapshot@v1.timer", "hactl-snapshot@v10.timer"):
        (tmp_path / "timers.target.wants" / unit).touch()
    monkeypatch.setattr("hactl.cli.volume.change.ENABLED_UNITS", tmp_path)
    run("init", "demo", "--node", f"{os.uname().nodename}=1,192.0.2.11", "--dir", str(tmp_path))
    warned = run("volume", "rename", "v1", "db", "--plan", "--config", str(tmp_path / "hactl.toml")).stderr
    assert "set up hactl-snapshot@db.timer instead" in warned and "v10" not in warned


def test_growing_has_the_host_of_each_leg_rescan_its_disk(daemon, monkeypatch):
    asked = []

    def trial(session, node, act, wwid, args, timeout_s):
        asked.append((node, wwid))
        if node == "n2":
            raise RequestRefused("this preflight is not running on n2")

    legs = {**VOLUME, "hosts": {"a": "n1", "b": "n2", "w": "n3"}, "data_on": ["n1", "n2"]}
    daemon["status"] = {"ok": True, "result": {**STATE, "volumes": [legs]}}
    daemon["set-volume"] = {"ok": True, "result": {"bytes_before": 1 << 30, "bytes_after": 2 << 30}}
    monkeypatch.setattr("hactl.cli.volume.luns.trial", trial)
    done = run("volume", "grow", "v1", "--force")
    assert (done.exit_code, asked) == (0, [("n1", "a"), ("n2", "b")]), done.output
    assert "n2 did not rescan its disk" in done.output and "/device/rescan" in done.output


@pytest.mark.parametrize("state", ["serving", "stopped"])
@pytest.mark.parametrize(
    ("words", "setting"),
    [("protect v1 --days 3", {"protect_days": 3}), ("schedule v1 daily=2", {"snapshot_schedule": "daily=2"})],
)
def test_a_setting_of_snapshots_goes_to_the_primary_or_to_the_stopped_label(daemon, monkeypatch, state, words, setting):
    volume, writers = {**VOLUME, "state": state, "snapshot_schedule": "hourly=24", "protect_days": 7}, []

    def write(writer, change):
        writers.append(writer)
        answer(daemon, {**STATE, "volumes": [volume | change.settings()]})

    answer(daemon, {**STATE, "volumes": [volume]})
    monkeypatch.setattr("hactl.snapshots.commands.layer.listing", lambda *_: ())
    monkeypatch.setattr(change_commands, "set_volume", write)
    monkeypatch.setattr(change_commands, "change_stopped", lambda change, config: write("label", change))
    done = run("volume", "snapshot", *words.split())
    assert (done.exit_code, writers) == (0, ["label" if state == "stopped" else VOLUME["server"]]), done.output
    assert setting.items() <= daemon["status"]["result"]["volumes"][0].items()
