"""The load on names: what it logs is what happened, and which wrong answers a run is forgiven."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from hwlab.checker.clocks import BootClock
from hwlab.checker.gather import logged
from hwlab.checker.history import Mark, NameOperation, RunHistory, RunVerdict
from hwlab.checker.judge import judge
from hwlab.checker.judgement import Judgement
from hwlab.checker.names import judge_names
from hwlab.scripts import names
from tests.hwlab.histories import BACK_MS, FAULT_MS, FENCED_MS, Histories, answers
from tests.hwlab.histories import names as good_names
from tests.hwlab.script_process import next_event, start

CLOCK = BootClock(host="c1", boot="b", mono_offset_ms=0, wall_offset_ms=0, uncertainty_ms=1)


def played(folder: Path, sabotage: str = "") -> tuple[NameOperation, ...]:
    """Let the script work on a folder of this machine, from its first operations to its end."""
    script = folder / "log" / "names.py"
    script.parent.mkdir()
    script.write_text(Path(names.__file__).read_text().replace("def main(", f"{sabotage}\ndef main(", 1))
    with start(script, folder) as process:
        assert process.stdin and process.stdout
        next_event(process.stdout, "started")
        process.stdin.write("stop\n")
        process.stdin.flush()
        next_event(process.stdout, "final")
    return logged(NameOperation, (folder / "log" / "names.log").read_text(), CLOCK) or ()


def test_every_operation_succeeds_on_a_file_system_that_works_and_nothing_is_left(tmp_path: Path) -> None:
    found = played(tmp_path)
    assert {each.call.partition(" ")[0] for each in found} == set(names.CALLS)
    assert len(found) >= names.WORKERS * len(names.CYCLE)
    assert all((each.error, each.shown) == ("", "done") for each in found)
    assert [path.name for path in tmp_path.iterdir()] == ["log"]


@pytest.mark.parametrize(
    ("call", "instead", "error", "shown"),
    [
        ("mkdir", "lambda path: (os.mkdir(path), os.mkdir(path))", "EEXIST", "done"),
        ("rename", "lambda old, new: (os.rename(old, new), os.rename(old, new))", "ENOENT", "done"),
        ("unlink", "lambda path: os.unlink(path + 'x')", "ENOENT", "undone"),
        ("link", "lambda old, new: None", "", "undone"),
        ("symlink", "lambda old, new: os.mkdir(new)", "", "other"),
    ],
)
def test_a_wrong_answer_is_logged_with_what_the_directory_shows(
    tmp_path: Path, call: str, instead: str, error: str, shown: str
) -> None:
    found = played(tmp_path, f"CALLS[{call!r}] = {instead}")
    assert {(each.error, each.shown) for each in found if each.call.startswith(call)} == {(error, shown)}


def after_kill(history: Histories, **changes: object) -> RunHistory:
    """The primary is killed, and an operation that was under way then gets an answer of the next server."""
    asked = NameOperation(call="mkdir d1", submit_ms=FAULT_MS - 1, done_ms=BACK_MS + 5, error="EEXIST")
    killed = Mark(at_ms=FAULT_MS, until_ms=FAULT_MS + 20, what="kill n1", kind="fault", node="n1")
    return history(names=(*good_names()[:-1], replace(asked, **changes)), marks=(killed,))  # type: ignore[arg-type]


def test_an_operation_that_a_killed_server_had_carried_out_may_be_told_as_done_already(history: Histories) -> None:
    judgement = judge(after_kill(history))
    assert judgement.verdict is RunVerdict.VALID, judgement.reasons
    assert (judgement.name_errors, judgement.name_errors_excused) == (0, 1)


def test_a_command_after_the_kill_does_not_make_the_failover_a_planned_move(history):
    killed = after_kill(history)
    status = Mark(at_ms=FAULT_MS + 50, what="hactl status", kind="command", node="n2")
    judgement = judge(replace(killed, marks=(*killed.marks, status)))
    assert (judgement.name_errors, judgement.name_errors_excused) == (0, 1)


@pytest.mark.parametrize(
    "changes",
    [
        {"shown": "undone"},
        {"shown": "other"},
        {"error": "EIO"},
        {"error": "ENOENT"},
        {"error": "", "shown": "undone"},
        {"submit_ms": FAULT_MS + 100},
        {"done_ms": FENCED_MS - 100},
        {"submit_ms": BACK_MS + 50, "done_ms": BACK_MS + 60},
    ],
)
def test_any_other_wrong_answer_makes_the_run_invalid_also_after_a_kill(
    history: Histories, changes: dict[str, object]
) -> None:
    judgement = judge(after_kill(history, **changes))
    assert judgement.verdict is RunVerdict.INVALID
    assert (judgement.name_errors, judgement.name_errors_excused) == (1, 0)
    assert "1 wrong answers to operations on names: mkdir d1" in judgement.reasons[0].what


def test_what_a_server_had_begun_when_its_disk_lost_power_may_be_told_as_done_already(history: Histories) -> None:
    """The disk got the write again when it was back, so an operation may even have been asked for after the fault."""
    lost = Mark(at_ms=FAULT_MS, until_ms=FAULT_MS + 20, what="kill san1", kind="fault", node="san1")
    late = replace(after_kill(history, submit_ms=FAULT_MS + 100), marks=(lost,))
    assert judge(late).verdict is RunVerdict.VALID
    assert judge(replace(late, marks=(replace(lost, what="lossy san1"),))).verdict is RunVerdict.INVALID


@pytest.mark.parametrize("what", ["hactl volume move v1 n2", "stop-node n1", "reboot n1", "hang-controller n1"])
def test_a_server_that_gives_its_volume_away_in_order_is_forgiven_nothing(history: Histories, what: str) -> None:
    kind = "command" if what.startswith("hactl") else "fault"
    earlier = Mark(at_ms=FAULT_MS - 5000, what="cut n1", kind="fault", node="n1")
    move = Mark(at_ms=FAULT_MS, what=what, kind=kind, node="n1")
    judgement = judge(replace(after_kill(history), marks=(earlier, move)))
    assert judgement.verdict is RunVerdict.INVALID
    assert judgement.name_errors == 1


@pytest.mark.parametrize(("node", "wrong"), [("n1", 0), ("n3", 1)])
def test_only_a_fence_of_the_server_itself_counts_as_its_loss(history, node, wrong):
    fence = Mark(at_ms=FAULT_MS, what=f"hactl fence {node} --yes", kind="command", node="n2")
    assert judge(replace(after_kill(history), marks=(fence,))).name_errors == wrong


def test_an_nfsd_that_was_stopped_has_forgotten_only_what_was_under_way(history: Histories) -> None:
    stopped = Mark(at_ms=FAULT_MS, until_ms=FAULT_MS + 100, what="stop-nfsd n1", kind="fault", node="n1")
    assert judge(replace(after_kill(history), marks=(stopped,))).name_errors == 0
    assert judge(replace(after_kill(history, submit_ms=FAULT_MS + 200), marks=(stopped,))).name_errors == 1


def cut_and_back(history: Histories, *, fault: str = "cut-from-nodes n1", shut_ms: float = 5000) -> RunHistory:
    """The primary alone serves, before its address was shut and after; the operation was under way all that time."""
    back_ms = FAULT_MS + 900 + shut_ms
    asked = NameOperation(call="mkdir d1", submit_ms=FAULT_MS + 850, done_ms=back_ms + 200, error="EEXIST")
    old = history()
    seen = answers(new_from=back_ms)
    same = replace(seen, answers=tuple(replace(answer, mac=seen.answers[0].mac) for answer in seen.answers))
    return history(
        reservations=old.reservations[:1],
        answers=same,
        names=(*good_names()[:-1], asked),
        marks=(Mark(at_ms=FAULT_MS, what=fault, kind="fault", node=fault.split()[1]),),
    )


@pytest.mark.parametrize("fault", ["cut n1", "cut-storage n1", "cut-storage san1", "kill san1", "pause n1"])
def test_a_server_that_was_cut_off_and_begins_anew_has_forgotten_its_answers(history: Histories, fault: str) -> None:
    found = Judgement()
    assert list(judge_names(cut_and_back(history, fault=fault), found)) == []
    assert (found.name_errors, found.name_errors_excused) == (0, 1)


@pytest.mark.parametrize(
    ("faults", "wrong"),
    [
        *[(("cut n2", "kill n3"), 0), (("cut n2",), 1), (("cut n2", "heal n2", "kill n3"), 1)],
        *[(("kill n2", "this-release n3"), 0), (("this-release n3", "kill n2"), 1), (("this-release n3",), 1)],
        *[(("hang-disk n1", "unplug-disk n2"), 0), (("hang-disk n1",), 1), (("slow-disk n1", "unplug-disk n2"), 1)],
    ],
)
def test_a_server_that_loses_both_other_nodes_or_two_disks_is_cut_off_too(history, faults, wrong):
    marks = [Mark(at_ms=FAULT_MS + n, what=what, kind="fault", node=what[-2:]) for n, what in enumerate(faults)]
    assert len(list(judge_names(replace(cut_and_back(history), marks=tuple(marks)), Judgement()))) == wrong


@pytest.mark.parametrize(("before_first_reply_ms", "wrong"), [(50, 0), (150, 1)])
def test_a_restarted_server_may_answer_a_client_before_the_next_arp_request(history, before_first_reply_ms, wrong):
    run = cut_and_back(history)
    *others, last = run.names
    early = replace(last, done_ms=FAULT_MS + 5900 - before_first_reply_ms)
    assert len(list(judge_names(replace(run, names=(*others, early)), Judgement()))) == wrong


@pytest.mark.parametrize("changes", [{"shut_ms": 1000}, {"fault": "hang-controller n1"}, {"fault": "stop-node n1"}])
def test_a_server_that_serves_on_is_forgiven_nothing(history: Histories, changes: dict[str, Any]) -> None:
    found = Judgement()
    assert len(list(judge_names(cut_and_back(history, **changes), found))) == 1
    assert (found.name_errors, found.name_errors_excused) == (1, 0)


def test_a_load_on_names_that_was_not_seen_to_work_proves_nothing(history: Histories) -> None:
    for found in (None, good_names()[:100]):
        judgement = judge(history(names=found))
        assert judgement.verdict is RunVerdict.UNKNOWN
        assert "on names" in judgement.reasons[0].what


@pytest.mark.parametrize(("killed_ms", "wrong"), [(FAULT_MS + 900, 0), (FAULT_MS - 5000, 1)])
def test_a_kill_excuses_a_restart_despite_later_commands_unless_the_server_has_served_since(history, killed_ms, wrong):
    killed = Mark(at_ms=killed_ms, until_ms=killed_ms + 20, what="kill n1", kind="fault", node="n1")
    started = Mark(at_ms=killed_ms + 50, what="power-on n1", kind="fault", node="n1")
    command = Mark(at_ms=FAULT_MS + 1000, what="hactl volume stop v1", kind="command", node="n2")
    run = replace(cut_and_back(history), marks=(killed, started, command))
    assert len(list(judge_names(run, Judgement()))) == wrong
