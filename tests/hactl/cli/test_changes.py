"""Commands that change something: `--json`, repetition, and the forms of their values."""

import json
import subprocess
import tarfile
from types import SimpleNamespace
from unittest.mock import Mock

import click
import pytest

from hactl.cli import options
from hactl.cli.changes import changing
from hactl.cli.hosts import report
from hactl.cli.volume import start_stop
from hactl.doctor import _journal
from hactl.problems import Problem
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.codec import encode
from hactl.protocol.history import HistoryEntry
from hactl.protocol.placement import PlacementReply, StopVolume
from hactl.volume.settings import differences
from tests.hactl.cli.examples import INIT, STATE, run

VOLUME = STATE["volumes"][0]


def ok(result):
    return {"ok": True, "result": result}


def history(*commands):
    return ok([encode(HistoryEntry(id="1", kind="command", unix_ms=1, cause="", command=each)) for each in commands])


def changed(*words):
    result = run(*words, "--json")
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)["changed"]


@pytest.mark.parametrize(
    "line",
    [
        f"volume move v1 {VOLUME['server']}",
        f"volume set v1 --threads {VOLUME['threads']} --weight {VOLUME['weight']} --nfs-versions 4.2,4.1",
        "volume start v1",
        "node resume",
        "node remove n9",
        "unfence n2",
        "maintenance off",
    ],
)
def test_a_command_whose_result_holds_succeeds_and_changes_nothing(daemon, line):
    """The daemon has no answer for a request that would change a volume or the members."""
    same = {"changed": False, "subject": "", "term": 1, "number": 1}
    daemon.update(status=ok(STATE), history=history("node-remove n9"), maintenance=ok(same))
    daemon.update(start=ok({}), resume=ok({}), unfence=ok({"unchanged": True}))
    assert changed(*line.split()) is False


def test_a_change_says_so_and_keeps_its_text_off_stdout(daemon):
    daemon.update(status=ok(STATE), unfence=ok({}))
    result = run("unfence", "n2", "--json")
    assert json.loads(result.stdout) == {"changed": True, "output": result.stderr.strip()}


def test_settings_that_still_wait_for_their_move_are_applied_again(daemon):
    daemon.update(status=ok({**STATE, "volumes": [{**VOLUME, "move_due": True}]}))
    result = run("volume", "set", "v1", "--threads", str(VOLUME["threads"]), "--plan")
    assert "already" not in result.output


def test_a_node_that_never_existed_cannot_be_removed(daemon):
    refusal = {"ok": False, "kind": "RequestRefused", "error": "no node 'n9'"}
    daemon.update({"status": ok(STATE), "history": history("node-remove n8"), "node-remove": refusal})
    assert run("node", "remove", "n9").exit_code == 1


def test_init_can_be_repeated_but_replaces_no_other_cluster(tmp_path):
    words = [*INIT, "--dir", str(tmp_path)]
    assert changed(*words) is True
    key = (tmp_path / "cluster.key").read_text()
    assert changed(*words) is False
    assert run(*words, "--node", "n3=3,192.0.2.13").exit_code == 2
    assert (tmp_path / "cluster.key").read_text() == key


def test_init_stores_a_witness_as_the_kernel_writes_it(tmp_path):
    run(*INIT, "--timing=physical", "--witness", "360014055FA1C0DE0F01A2B3C4D5E6F70", "--dir", str(tmp_path))
    shown = run("config", "show", "--config", str(tmp_path / "hactl.toml")).stdout
    assert 'wwids = ["naa.60014055fa1c0de0f01a2b3c4d5e6f70"]' in shown and "overdue_ms = 800  # default" in shown
    assert run("config", "check", str(tmp_path / "hactl.toml")).exit_code == 0


def test_config_check_compares_the_file_with_the_running_configuration(tmp_path, daemon):
    run(*INIT, "--dir", str(tmp_path))
    check = ("config", "check", str(tmp_path / "hactl.toml"))
    digest = json.loads(run(*check, "--json").stdout)["digest"]
    for running, differs in ((digest, False), ("00", True)):
        daemon["status"] = {"ok": True, "result": {"config": {"digest": running}}}
        assert ("differs from the running configuration" in run(*check).stdout) is differs


@pytest.mark.parametrize("extra", ["--witness mpathzz", "--node N2=3,192.0.2.13", "--node n3=²,192.0.2.13"])
def test_init_refuses_what_could_not_work(tmp_path, extra):
    result = run(*INIT, *extra.split(), "--dir", str(tmp_path))
    assert (result.exit_code, list(tmp_path.iterdir())) == (2, [])


@pytest.mark.parametrize(("words", "cause"), [("overdue_ms=100", "3 * heartbeat_ms"), ("port=1", "cannot be set")])
def test_a_wrong_timing_value_reaches_no_daemon(tmp_path, words, cause):
    run(*INIT, "--dir", str(tmp_path))
    result = run("config", "set", words, "--config", str(tmp_path / "hactl.toml"))
    assert (result.exit_code, cause in result.output) == (2, True)


def test_options_accept_units_and_lists():
    assert options.whole_seconds().convert("2m", None, None) == 120
    assert options.Seconds().convert("1m30s", None, None) == options.Seconds().convert("90", None, None)
    assert options.megabytes(1, 9999, base=1000).convert("1G", None, None) == 1000
    assert options._networks(None, None, ("192.0.2.0/24, 2001:db8::/64, ro", "198.51.100.0/24(rw,sync)")) == (
        "192.0.2.0/24,ro",
        "2001:db8::/64,ro",
        "198.51.100.0/24,rw,sync",
    )
    with pytest.raises(click.BadParameter):
        options.whole_seconds().convert("1500ms", None, None)


def test_text_from_outside_cannot_control_the_terminal(daemon):
    evil = "disk\x1b[2J\nNothing is wrong."
    problem = Problem(code="task-failing", severity="warning", text=evil, step="", runbook="")
    daemon["status"] = ok({**STATE, "problem_details": [encode(problem)]})
    daemon["history"] = {"ok": False, "kind": "HaError", "error": "\x1b]0;title\x07"}
    shown = run("status").output + run("history").output
    assert "\x1b" not in shown and "\\x1b[2J\\nNothing" in shown and "\x07" not in shown


def test_a_report_has_no_secret_and_names_the_nodes_that_it_lacks(daemon, tmp_path, monkeypatch):
    run(*INIT, "--dir", str(tmp_path))
    key = (tmp_path / "cluster.key").read_text().strip()
    logged = subprocess.CompletedProcess([], 0, stdout=f"second {key}\nfirst\n".encode())
    with monkeypatch.context() as patch:
        patch.setattr(subprocess, "run", lambda *args, **more: logged)
        files = _journal.collect(0, tmp_path / "hactl.toml")
    monkeypatch.setattr(report, "_output", lambda words: words)
    daemon.update(status=ok(STATE), trial=ok(files))
    assert run("report", str(tmp_path / "r.tgz")).exit_code == 0
    with tarfile.open(tmp_path / "r.tgz") as archive:
        assert archive.extractfile("hactl-report/n2/hactl.log").read() == b"first\nsecond [removed]\n"
        assert archive.extractfile("hactl-report/v1.exports").read().decode() == run("export", "list", "v1").stdout
        assert archive.extractfile("hactl-report/status.json").read() == b"status --json"
    daemon["trial"] = {"ok": False, "kind": "NoAnswer", "error": "no answer"}
    assert "n2 is not included" in run("report", str(tmp_path / "other.tgz")).stderr
    assert run("report", str(tmp_path / "r.tgz")).exit_code == 2
    daemon["status"] = ok({**STATE, "volumes": [{**VOLUME, "exports": ["/a *(no_such_option)"]}]})
    assert "the exports of v1 are not included: " in run("report", str(tmp_path / "third.tgz")).stderr
    with tarfile.open(tmp_path / "third.tgz") as archive:
        assert "hactl-report/v1.exports" not in archive.getnames()


def test_the_output_of_a_tool_does_not_get_into_the_json(capfd):
    @click.command()
    @changing
    def command():
        subprocess.run(["echo", "pass 1"], check=True)

    command(["--json"], standalone_mode=False)
    out, err = capfd.readouterr()
    assert (json.loads(out)["changed"], err) == (True, "pass 1\n")


@pytest.mark.parametrize(("stored", "left"), [("192.0.2.50/24", None), ("192.0.2.50/32", "192.0.2.50/32")])
def test_a_host_prefix_is_a_change_only_if_an_earlier_release_stored_one(stored, left):
    given = ChangeSettings(volume="v1", address="192.0.2.50/32")
    assert differences(given, SimpleNamespace(address=stored)).address == left


@pytest.mark.parametrize("pending", [False, True])
@pytest.mark.parametrize("flags", [(), ("--plan",)])
def test_stopping_a_stopped_volume_withdraws_a_start_that_waits_at_the_leader(monkeypatch, flags, pending):
    leader = Mock(return_value=PlacementReply(withdrawn=pending))
    monkeypatch.setattr(start_stop, "look", lambda name: (None, SimpleNamespace(state="stopped")))
    monkeypatch.setattr(start_stop, "stop_state", lambda name: SimpleNamespace(recorded=True, holders=()))
    monkeypatch.setattr(start_stop, "call", leader)
    assert changed("volume", "stop", "v1", *flags) is (pending and not flags)
    assert [made.args[0] for made in leader.mock_calls] == ([] if flags else [StopVolume(volume="v1")])
