"""What the Cockpit page needs of the commands: a summary, and plans that change nothing."""

import json

import pytest

from fencing.label import FORMAT
from tests.hactl.api.examples import status
from tests.hactl.cli.examples import STATE, run
from tests.hactl.cli.test_changes import ok
from tests.hactl.cluster.examples import SERVED, gone, node, volume

NODES = [{**each, "label_format": FORMAT} for each in STATE["nodes"]]
SNAPSHOTS = [{"name": f"2026122{day}T000000Z", "size_bytes": 1, "used_percent": 1, "mounted": False} for day in "123"]


@pytest.mark.parametrize(
    ("state", "severity", "text"),
    [
        (STATE, "ok", "Nothing is wrong. Volume v1 is served."),
        ({**STATE, "volumes": []}, "ok", "Nothing is wrong. There are no volumes."),
        (status(**SERVED | {"n3": gone()}), "warning", "1 problem needs attention. Volume v1 is served."),
        (status(n1=node(), n2=node()) | {"quorum": False}, "critical", "n1 has no quorum."),
        (status(**SERVED | {"n1": node(volume("standby"))}), "critical", "Volume v1 is down."),
    ],
)
def test_the_live_status_has_a_summary_and_ends_with_a_brace_on_a_line_of_its_own(daemon, state, severity, text):
    daemon["watch"] = ok({**state, "events": []})
    output = run("watch", "--json").stdout
    summary = json.loads(output)["summary"]
    assert (summary["severity"], summary["text"][: len(text)]) == (severity, text)
    assert bool(summary["problems"]) == (severity != "ok")
    assert output.index("\n}\n") == len(output) - 3


@pytest.mark.parametrize(
    ("line", "would_change", "text"),
    [
        ("node drain n1", True, "volume v1 moves to n2 or n3"),
        ("node resume n1", False, "n1 is not drained"),
        ("node resume n4", True, "n4 may take volumes again"),
        ("node drain n4", False, "n4 is already drained"),
        ("maintenance on --for 1h", True, "no volume fails over for 1:00:00"),
        ("maintenance off", False, "already off"),
        (f"volume snapshot hold v1 {SNAPSHOTS[0]['name']}", True, "writes fail instead of removing it"),
        ("notify test", True, "every node sends a test message to root"),
    ],
)
def test_a_plan_only_reads(daemon, line, would_change, text):
    """The daemon has no answer for a request that would change something."""
    drained = {**NODES[-1], "name": "n4", "drained": True, "standby": True}
    daemon.update(status=ok({**STATE, "nodes": [*NODES, drained]}), snapshot=ok({"snapshots": SNAPSHOTS}))
    daemon["notifications"] = ok([{"channel": "mail", "destination": "root"}])
    result = run(*line.split(), "--plan", "--json")
    assert result.exit_code == 0, result.output
    plan = json.loads(result.stdout)
    assert (plan["changed"], plan["would_change"]) == (False, would_change) and text in plan["output"]


def test_the_plan_of_a_drain_says_when_no_backup_node_is_left_or_none_is_ready(daemon):
    daemon["status"] = ok({**STATE, "volumes": [{**STATE["volumes"][0], "ready": ["n2"]}]})
    assert "afterwards NO other node can take over v1" in run("node", "drain", "n2", "--plan").output
    assert "afterwards" not in run("node", "drain", "n3", "--plan").output
    daemon["status"] = ok({**STATE, "volumes": [{**STATE["volumes"][0], "ready": [], "next": None}]})
    result = run("node", "drain", "n1", "--plan")
    assert result.exit_code == 1 and "no other node is ready to take v1" in result.output


def test_the_plan_of_a_move_includes_its_warning(daemon, monkeypatch):
    monkeypatch.setattr("hactl.cli.hosts.blockers.move_warning", lambda volume, node: "WARNING: a shell is in it")
    daemon.update(status=ok(STATE), history=ok([]))
    assert "a shell is in it" in json.loads(run("volume", "move", "v1", "--plan", "--json").stdout)["output"]
    assert "a shell is in it" in run("volume", "move", "v1", "--plan").stderr


def test_keep_all_refuses_a_snapshot_that_would_replace_another(daemon):
    daemon.update(status=ok({**STATE, "nodes": NODES}), snapshot=ok({"snapshots": SNAPSHOTS, "name": "new"}))
    result = run("volume", "snapshot", "create", "v1", "--keep-all")
    assert result.exit_code == 1 and f"would replace {SNAPSHOTS[0]['name']}. Nothing" in result.output
    daemon["status"] = ok({**STATE, "nodes": NODES, "volumes": [{**STATE["volumes"][0], "snapshot_schedule": ""}]})
    assert "removes" not in run("volume", "snapshot", "create", "v1", "--keep-all", "--plan").output
    assert run("volume", "snapshot", "create", "v1", "--keep-all").exit_code == 0


def test_the_steps_of_a_failover_have_times_that_do_not_depend_on_two_clocks(daemon):
    times = {"detect": (1000, 1400), "assigned": (90_000, 90_000), "fence": (90_010, 90_060)}
    steps = [{"name": name, "node": "n2", "start_unix_ms": a, "end_unix_ms": b} for name, (a, b) in times.items()]
    daemon["history"] = ok([{"id": "1", "kind": "takeover", "unix_ms": 1000, "cause": "", "steps": steps}])
    [entry] = json.loads(run("history", "--json").stdout)
    assert [(step["after_ms"], step["took_ms"]) for step in entry["steps"]] == [(0, 400), (400, 0), (410, 50)]
