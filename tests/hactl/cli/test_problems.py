"""`hactl status` reports each problem once."""

from __future__ import annotations

from dataclasses import replace

from hactl.cli import render
from hactl.cli.show import problems, status
from hactl.protocol.codec import encode
from tests.hactl.api.examples import typed_status
from tests.hactl.cli.examples import run
from tests.hactl.cluster.examples import SERVED, gone, node, volume

NO_NETWORK = "no interface of this node has an address in 203.0.113.0/24"
UNREADY = volume(ready=False, why=NO_NETWORK)


def with_volumes(members, **reports):
    """The status after each node got these further volumes."""
    return typed_status(
        **{
            name: replace(member, report=replace(member.report, volumes={**member.report.volumes, **reports}))
            for name, member in members.items()
        }
    )


def ready_column(state):
    heading, *rows = render.nodes(state).splitlines()
    return [row[heading.index("READY") :] for row in rows]


def test_a_wrong_floating_ip_is_one_line_that_names_the_volume():
    state = with_volumes(SERVED, v2=UNREADY)
    assert render.wrong(state) == [f"volume v2: no node serves it; n1, n2, n3: {NO_NETWORK}"]
    assert ready_column(state) == ["except for v2"] * 3


def test_the_json_and_the_exit_code_keep_their_meaning(daemon):
    state = with_volumes(SERVED, v2=UNREADY)
    assert [(each.ready, each.reasons) for each in state.nodes] == [(False, (f"v2: {NO_NETWORK}",))] * 3
    assert len(state.volumes[1].problems) == 4
    daemon["status"] = {"ok": True, "result": encode(state)}
    assert run("status", "--check").exit_code == 5


def test_different_causes_stay_apart():
    state = typed_status(n1=node(UNREADY), n2=node(volume(ready=False, why="no path")), n3=node(UNREADY))
    assert render.wrong(state) == [
        "volume v1: no node serves it",
        f"volume v1: n1, n3: {NO_NETWORK}",
        "volume v1: n2: no path",
    ]


def test_a_reason_that_no_volume_lists_stays_with_its_node():
    assert render.wrong(typed_status(**SERVED | {"n3": node(volume(ready=False))})) == ["node n3: v1: not ready"]


def test_a_node_that_can_take_no_volume_is_not_ready():
    assert ready_column(typed_status(**SERVED | {"n3": node(UNREADY)})) == ["yes", "yes", "no"]
    assert ready_column(with_volumes(SERVED | {"n1": node(volume("serving"), daemon="gone")}, v2=UNREADY))[0] == "no"


def test_many_exceptions_are_counted():
    state = with_volumes(SERVED, **dict.fromkeys(("v2", "v3", "v4", "v5"), UNREADY))
    assert ready_column(state) == ["except for 4 volumes"] * 3


def on_local_disks(*texts, members=SERVED, **fields):
    state = typed_status(**members)
    hosts = {"naa.a1": "n1", "naa.b2": "n2", "naa.c3": "n3"}
    return replace(state, volumes=(replace(state.volumes[0], hosts=hosts, problems=texts, **fields),))


def test_a_server_without_power_is_one_problem_of_the_node_and_one_of_the_volume():
    texts = (
        "no other node could take it now",
        "its data is only on n1",
        "n1: naa.b2 of its mirror is stale, unreachable",
    )
    state = on_local_disks(*texts, members=SERVED | {"n2": gone()})
    state = replace(state, problems=("local disk naa.b2: on n1, the login failed",))
    of_node, of_volume = problems.explained(state, {})
    assert of_node.startswith("node n2: unreachable; next: switch it on")
    assert of_volume == "volume v1: no other node could take it now, and its data is only on n1; next: bring n2 back"
    assert "n2    unreachable  unknown  no\n" in render.status(state)
    for word in ("EPOCH", "KEY", "term", "watchdog", "naa."):
        assert word not in render.status(state) and word in render.status(state, verbose=True)


def test_the_state_of_a_disk_is_kept_if_no_other_line_explains_it():
    state = on_local_disks("n1: naa.b2 of its mirror is blank; naa.c3 of its mirror is witness, unreachable")
    assert [line.partition("; next: ")[0] for line in problems.explained(state, {"naa.b2": "n2:/dev/sdb"})] == [
        "volume v1: n1: leg n2:/dev/sdb is blank",
        "volume v1: n1: the mirror witness on n3 does not answer",
    ]


def test_a_remedy_ends_its_problem_and_a_command_keeps_its_wwid():
    remedy = "if it does not return automatically, run `hactl volume recover v1 --leg naa.a1` on n1"
    members = SERVED | {"n2": node(volume(ready=False, why="v1: leg naa.b2 is old"))}
    state = on_local_disks("no node serves it", "n2: v1: leg n2 is old", remedy, members=members, state="down")
    assert problems.explained(state, {}) == [f"volume v1: no node serves it; n2: leg n2 is old; next: {remedy}"]


def test_no_recovery_is_advised_while_a_report_is_missing():
    state = typed_status(n1=node(UNREADY), n2=replace(node(), report=None), n3=node(UNREADY))
    of_node, of_volume = problems.explained(state, {})
    assert of_node.startswith("node n2: ")
    assert of_volume.startswith("volume v1: it may be served") and of_volume.endswith("next: wait a few seconds")


def test_the_command_names_local_disks_by_their_hosts_and_luns_by_their_devices(daemon, tmp_path, monkeypatch):
    for device, wwid in (("sdx", "naa.b2"), ("sdy", "naa.ff")):
        (tmp_path / device / "device").mkdir(parents=True)
        (tmp_path / device / "device/wwid").write_text(f"{wwid}\n")
    monkeypatch.setattr(status, "SYS_BLOCK", tmp_path)
    state = on_local_disks("naa.b2 and naa.ff are slow")
    daemon["status"] = {"ok": True, "result": encode(state)}
    assert f"v1: n2 and {state.me}:/dev/sdy are slow; next: " in run("status").output
    row = {"wwid": "naa.b2", "node": "n2", "device": "/dev/vdb", "kind": "leg", "address": "", "problems": []}
    daemon["disks"] = {"ok": True, "result": [row | {"network": None, "volume": "v1"}]}
    assert "v1: n2:/dev/vdb and " in run("status").output
    assert "naa.b2 and naa.ff are slow" in run("status", "--json").output
    errors = ("/dev/sdx: read label: no such device", "/dev/sdy: read label: no such device")
    state = replace(on_local_disks("naa.b2 is gone", members=SERVED | {"n2": gone()}), problems=errors)
    daemon["status"] = {"ok": True, "result": encode(state)}
    assert [error in run("status").output for error in errors] == [False, True], "n2's loss explains the first"


def test_the_advice_to_mirror_a_volume_does_not_end_an_unrelated_problem():
    remedy = "to mirror it, run `hactl volume add-leg v1 NODE:DEVICE --witness NODE`"
    state = on_local_disks("n1: its file system is frozen", f"{problems.ONE_COPY} n1", remedy, fault="frozen")
    one_copy, frozen = problems.explained(state, {})
    assert one_copy.endswith(remedy) and "fsfreeze --unfreeze" in frozen


def test_a_node_that_was_fenced_is_not_simply_to_be_switched_on():
    state = typed_status(**SERVED | {"n3": gone()})
    state = replace(state, nodes=tuple(replace(row, excluded=row.name == "n3") for row in state.nodes))
    assert "why it was fenced" in problems.explained(state, {})[0]
