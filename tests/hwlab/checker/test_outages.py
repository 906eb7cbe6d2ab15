"""An outage of more than 5 s must show in `hactl status --check`."""

from dataclasses import replace

import pytest

from hwlab.checker.history import Mark, Reason, RecordWrite, RunVerdict, StatusCheck, StatusLog
from hwlab.checker.judge import judge
from hwlab.checker.judgement import Judgement
from hwlab.checker.stalls import judge_outages
from tests.hwlab.histories import FAULT_MS, good

TABLE = "VOLUME  STATE\nv1      serving\n\n"
FINE = (0, f"{TABLE}Nothing is wrong.")
NAMED = (5, f"{TABLE}Wrong:\n  node n3: unreachable\n  volume v1: n1: the file system is frozen")
Answer = tuple[int | None, str]


def answers(node: str, answer: Answer, first_s: float, last_s: float) -> list[StatusCheck]:
    """One answer each half second, at these times after the fault."""
    times = [FAULT_MS + 500 * n for n in range(int(first_s * 2), int(last_s * 2) + 1)]
    return [StatusCheck(node=node, submit_ms=ms, done_ms=ms + 20, status=answer[0], output=answer[1]) for ms in times]


def judged(checks: list[StatusCheck], stall_s: float = 20, *faults: tuple[str, float]) -> list[Reason]:
    """The client stalls at the fault. n2 holds the disk."""
    end_ms = FAULT_MS + stall_s * 1000
    history = replace(
        good(),
        writes=tuple(RecordWrite(seq=n, submit_ms=ms, done_ms=ms) for n, ms in enumerate((FAULT_MS, end_ms))),
        status_log=StatusLog(volume="v1", client="c1", checks=tuple(checks), ended_ms=end_ms + 100),
        marks=tuple(Mark(at_ms=FAULT_MS + at_s * 1000, what=what, kind="fault") for what, at_s in faults),
    )
    return list(judge_outages(history, Judgement()))


def verdicts(checks: list[StatusCheck], stall_s: float = 20, *faults: tuple[str, float]) -> list[str]:
    return [str(reason.verdict) for reason in judged(checks, stall_s, *faults)]


def test_a_volume_may_be_named_with_others_below_their_cause() -> None:
    named = (5, f"{TABLE}Wrong:\n  node n3: unreachable\n    volumes v0, v1, v2: no node serves it")
    assert verdicts(answers("n1", named, 3, 19)) == []


@pytest.mark.parametrize(
    "answer",
    [
        FINE,
        (5, f"{TABLE}Wrong:\n  node n3: unreachable"),
        (5, f"{TABLE}Wrong:\n  volume v10: down"),
        (5, f"{TABLE}Wrong:\n  volumes v10, av1: down"),
        (0, NAMED[1]),
        (1, "Traceback (most recent call last):"),
    ],
)
def test_one_node_that_does_not_fail_and_name_the_volume_makes_the_run_invalid(answer: Answer) -> None:
    [reason] = judged(answers("n1", NAMED, 3, 19) + answers("n2", answer, 3, 19))
    assert reason.verdict is RunVerdict.INVALID
    assert "at +5500 ms `hactl status --check` on n2 exited" in reason.what


def test_the_status_has_five_seconds_to_report_an_outage() -> None:
    assert verdicts(answers("n1", FINE, 3, 5) + answers("n1", NAMED, 5.5, 19)) == []
    assert verdicts(answers("n1", FINE, 3, 5.5) + answers("n1", NAMED, 6, 19)) == ["invalid"]
    assert verdicts(answers("n1", FINE, 3, 9), 4.9) == []


def test_the_client_has_five_seconds_to_resume_after_the_report_ends() -> None:
    assert verdicts(answers("n1", NAMED, 3, 14) + answers("n1", FINE, 14.5, 19.5)) == []
    assert verdicts(answers("n1", NAMED, 3, 13) + answers("n1", FINE, 13.5, 19.5)) == ["invalid"]


@pytest.mark.parametrize("answer", [(None, ""), (4, "hactl: cannot connect"), (5, "Wrong:\n  no quorum: this node")])
def test_a_node_that_cannot_know_does_not_have_to_name_the_volume(answer: Answer) -> None:
    assert verdicts(answers("n1", answer, 3, 19) + answers("n2", NAMED, 3, 19)) == []


def test_packet_loss_excuses_a_stall_only_on_the_path_of_the_client_and_while_it_lasts() -> None:
    silent = answers("n1", FINE, 3, 19)
    assert verdicts(silent, 20, ("lossy n2", -5), ("heal n2", 4)) == []
    assert verdicts(silent, 20, ("cut c1", 0)) == []
    assert verdicts(silent, 20, ("lossy n3", -5)) == ["invalid"]
    assert verdicts(silent, 20, ("lossy n2", -5), ("heal n2", -1)) == ["invalid"]


def test_a_stopped_volume_excuses_only_the_stall_in_which_it_is_started():
    silent, stop, start = answers("n1", FINE, 3, 19), "hactl volume stop v1", "hactl volume start v1"
    assert verdicts(silent, 20, (stop, -0.1), (start, 19)) == []
    assert verdicts(silent, 20, (stop, -9), (start, -1)) == ["invalid"]
    assert verdicts(silent, 20, (start, 19)) == ["invalid"]


def test_an_outage_that_never_ends_is_judged_with_the_other_rules() -> None:
    before = tuple(write for write in good().writes or () if write.done_ms < FAULT_MS)
    log = StatusLog(volume="v1", client="c1", checks=tuple(answers("n3", FINE, 3, 9)), ended_ms=20_000)
    judgement = judge(replace(good(), writes=before, status_log=log))
    assert any("on n3 exited with 0 and did not name v1" in reason.what for reason in judgement.reasons)


def test_an_outage_during_which_nobody_asked_is_unknown() -> None:
    assert verdicts([]) == ["unknown"]
    assert judge(replace(good(), status_log=None)).verdict is RunVerdict.UNKNOWN


def test_the_status_has_fifteen_seconds_to_report_a_few_hung_requests() -> None:
    hang = ("hang-files n2", 0)
    assert verdicts(answers("n1", FINE, 3, 15) + answers("n1", NAMED, 15.5, 19), 20, hang) == []
    assert verdicts(answers("n1", FINE, 3, 15.5) + answers("n1", NAMED, 16, 19), 20, hang) == ["invalid"]
