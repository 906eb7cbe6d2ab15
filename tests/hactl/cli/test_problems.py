"""`hactl status` reports each problem once."""

from __future__ import annotations

from dataclasses import replace

from hactl.cli import render
from hactl.protocol.codec import encode
from tests.hactl.api.examples import reported, typed_status, wrong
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
    assert wrong(state) == [f"volume v2: no node serves it; n1, n2, n3: {NO_NETWORK}"]
    assert ready_column(state) == ["except for v2"] * 3


def test_the_json_and_the_exit_code_keep_their_meaning(daemon):
    state = with_volumes(SERVED, v2=UNREADY)
    assert [(each.ready, each.reasons) for each in state.nodes] == [(False, (f"v2: {NO_NETWORK}",))] * 3
    assert len(state.volumes[1].problems) == 4
    daemon["status"] = {"ok": True, "result": encode(state)}
    assert run("status", "--check").exit_code == 5


def test_different_causes_stay_apart():
    state = typed_status(n1=node(UNREADY), n2=node(volume(ready=False, why="no path")), n3=node(UNREADY))
    assert wrong(state) == [
        "volume v1: no node serves it",
        f"volume v1: n1, n3: {NO_NETWORK}",
        "volume v1: n2: no path",
    ]


def test_a_node_that_gives_no_reason_is_still_named():
    assert wrong(typed_status(**SERVED | {"n3": node(volume(ready=False))})) == ["volume v1: n3: not ready"]


def test_a_node_that_can_take_no_volume_is_not_ready():
    assert ready_column(typed_status(**SERVED | {"n3": node(UNREADY)})) == ["yes", "yes", "no"]
    assert ready_column(with_volumes(SERVED | {"n1": node(volume("serving"), daemon="gone")}, v2=UNREADY))[0] == "no"


def test_many_exceptions_are_counted():
    state = with_volumes(SERVED, **dict.fromkeys(("v2", "v3", "v4", "v5"), UNREADY))
    assert ready_column(state) == ["except for 4 volumes"] * 3


def checked(daemon, state, *options):
    daemon["status"] = {"ok": True, "result": state if isinstance(state, dict) else encode(state)}
    done = run("status", *options)
    return done.exit_code, done.output


def with_cause(code, text="it is so"):
    return typed_status(**SERVED | {"n1": node(volume("serving", problems=reported(code, text)))})


def test_a_new_kind_fails_the_plain_check_only_if_clients_are_affected(daemon):
    for code, plain in (("volume-almost-full", 0), ("backup-failed", 0), ("volume-full", 5)):
        exit_code, output = checked(daemon, with_cause(code), "--check")
        assert exit_code == plain and "volume v1: it is so; next: " in output and "Nothing is wrong" not in output
        assert checked(daemon, with_cause(code), "--warnings")[0] == 5
    assert checked(daemon, typed_status(**SERVED), "--warnings")[0] == 0


def test_the_verbose_status_has_the_code_and_the_runbook(daemon):
    output = checked(daemon, typed_status(**SERVED | {"n3": gone()}), "--verbose")[1]
    assert "node-unreachable, warning; see docs/runbooks/HactlNodeOverdue.md" in output


def test_nagios_gets_its_exit_codes_and_no_performance_data_from_a_name(daemon):
    assert checked(daemon, typed_status(**SERVED), "--plugin", "nagios") == (
        0,
        "HACTL OK - nothing is wrong; 1 of 1 volumes are served\n",
    )
    exit_code, output = checked(daemon, with_cause("backup-failed", "a|b=1\nc"), "--plugin", "nagios")
    assert exit_code == 1 and output.startswith("HACTL WARNING - volume v1: a/b=1") and output.count("\n") == 2
    exit_code, output = checked(daemon, typed_status(n1=node(), n2=node(), n3=gone()), "--plugin", "nagios")
    assert exit_code == 2 and output.startswith("HACTL CRITICAL - volume v1: no node serves it (and 1 more)\n")


def test_checkmk_gets_one_line(daemon):
    exit_code, output = checked(daemon, with_cause("volume-full", "a\n0 other - fine"), "--plugin", "checkmk")
    assert exit_code == 0 and output.startswith("2 hactl - volume v1: a") and output.count("\n") == 1


def test_a_plug_in_without_an_answer_reports_an_unknown_state(daemon):
    daemon["status"] = {"ok": False, "kind": "HaError", "error": "no answer"}
    nagios, checkmk = (run("status", "--plugin", monitor) for monitor in ("nagios", "checkmk"))
    assert (nagios.exit_code, nagios.output) == (3, "HACTL UNKNOWN - no answer\n")
    assert (checkmk.exit_code, checkmk.output) == (0, "3 hactl - no answer\n")
