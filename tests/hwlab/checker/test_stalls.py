"""Stalls by what they answer to, and a drill whose fault moved nothing."""

import json
from dataclasses import replace
from typing import Any

import pytest

from hwlab.checker.clocks import BootClock
from hwlab.checker.gather import first_logged_ms
from hwlab.checker.history import (
    ExpectedOutcome,
    KernelDetection,
    Mark,
    RecordWrite,
    RecoveryPhase,
    RunHistory,
    RunVerdict,
)
from hwlab.checker.judge import judge
from hwlab.checker.stalls import stalls_of
from tests.hwlab.histories import FAULT_MS, Histories, found, recovery

LOST_MS = 2_000.0
"""In this history a path is lost here; nothing moves for it. The move is that of the good history."""


def writes(gaps: tuple[tuple[float, float], ...]) -> tuple[RecordWrite, ...]:
    times = [ms for ms in range(0, 20_000, 20) if not any(low < ms < high for low, high in gaps)]
    return tuple(RecordWrite(seq=seq, submit_ms=ms - 5, done_ms=ms) for seq, ms in enumerate(times, start=1))


def path_lost(history: Histories, until_ms: float = 8_000.0, allowed_ms: float | None = 7_000.0) -> RunHistory:
    written = writes(((LOST_MS, until_ms), (9_980, 12_000)))
    marks = (
        Mark(at_ms=LOST_MS + 5, what="cut-path n1", kind="fault", node="n1", stall_ms_max=allowed_ms),
        Mark(at_ms=9_000, what="heal-storage n1", kind="fault", node="n1"),
        Mark(at_ms=FAULT_MS, what="hactl volume move v1 n2", kind="command", node="n1"),
    )
    return history(
        fault_ms=LOST_MS + 5,
        writes=written,
        found=found((1, len(written))),
        marks=marks,
        timing=None,
        wanted=ExpectedOutcome(server="backup", ready=("primary",), moves_max=1),
        may_serve=("n2",),
    )


def test_a_fault_that_moved_nothing_has_its_stall_and_the_move_has_its_own(history: Histories) -> None:
    judgement = judge(path_lost(history))
    assert judgement.reasons == () and judgement.verdict is RunVerdict.VALID
    assert [(stall.cause, stall.stall_ms) for stall in judgement.stalls] == [
        ("cut-path n1", 6_000),
        ("heal-storage n1", 20),
        ("hactl volume move v1 n2", 2_020),
    ]
    [client] = [phase for phase in judgement.phases if phase.name == "client"]
    assert client.end_ms == 12_000, "not the end of the longer stall before"


def test_a_stall_beyond_what_the_step_allows_is_invalid(history: Histories) -> None:
    late = judge(path_lost(history, until_ms=9_500))
    assert late.verdict is RunVerdict.INVALID
    assert "cut-path n1: the client was stalled for 7500 ms" in late.reasons[0].what
    assert judge(path_lost(history, until_ms=9_500, allowed_ms=None)).verdict is RunVerdict.VALID


@pytest.mark.parametrize(
    ("detected_ms", "verdict", "reason"),
    [
        (7_200, RunVerdict.VALID, ""),
        (6_500, RunVerdict.INVALID, "the client was stalled for 6000 ms"),
        (7_905, RunVerdict.INVALID, "the kernel detected it after 5900 ms"),
        (None, RunVerdict.UNKNOWN, "'path failed' was not found"),
    ],
)
def test_detection_and_the_stall_after_it_have_separate_limits(history, detected_ms, verdict, reason):
    run = path_lost(history, allowed_ms=1_000)
    detection = KernelDetection(message="path failed", within_ms=5_500)
    cut = replace(run.marks[0], detection=detection, detected_ms=detected_ms)
    judgement = judge(replace(run, marks=(cut, *run.marks[1:])))
    assert judgement.verdict is verdict
    assert all(reason in each.what for each in judgement.reasons)


def test_only_the_first_matching_message_after_a_fault_is_its_detection():
    logged = {1: "nvme0: path failed", 3: "link down", 4: None, 5: "nvme0: path failed", 7: "nvme1: path failed"}
    entries = ({"MESSAGE": text, "__MONOTONIC_TIMESTAMP": f"{second}000000"} for second, text in logged.items())
    journal = "\n".join(map(json.dumps, entries))
    clock = BootClock(host="n1", boot="a", mono_offset_ms=500, wall_offset_ms=0, uncertainty_ms=0)
    assert first_logged_ms(journal, "path failed", 2_000, clock) == 4_500
    assert first_logged_ms(journal, "path failed", 7_000, clock) is None


def test_a_step_after_which_nothing_was_acknowledged_is_unknown(history: Histories) -> None:
    told = path_lost(history)
    last = Mark(at_ms=25_000, what="cut-path n2", kind="fault", node="n2", stall_ms_max=7_000)
    assert judge(replace(told, marks=(*told.marks, last))).verdict is RunVerdict.UNKNOWN


def test_a_gap_in_which_two_things_were_done_belongs_to_the_first(history: Histories) -> None:
    marks = tuple(Mark(at_ms=ms, what=what, kind="fault") for ms, what in ((10_500, "pause n1"), (11_000, "heal n1")))
    stalls = [(stall.cause, stall.stall_ms) for stall in stalls_of(history(marks=marks))]
    assert stalls == [("pause n1", 2_020), ("heal n1", 20)]
    assert stalls_of(history(marks=())) == ()


@pytest.mark.parametrize(("at_ms", "verdict"), [(11_240, RunVerdict.VALID), (11_400, RunVerdict.UNKNOWN)])
def test_nothing_is_acknowledged_between_the_fence_and_the_address(
    history: Histories, at_ms: float, verdict: RunVerdict
) -> None:
    """The target saw the disk taken at 11,200 ms; the address came at 11,700."""
    more = RecordWrite(seq=len(history().writes) + 1, submit_ms=at_ms - 5, done_ms=at_ms)  # type: ignore[arg-type]
    changed = history(writes=(*history().writes, more), found=found((1, more.seq)))  # type: ignore[misc]
    judgement = judge(changed)
    assert judgement.verdict is verdict
    assert any("before the address of epoch 5" in reason.what for reason in judgement.reasons) is (
        verdict is RunVerdict.UNKNOWN
    )


def test_an_address_recorded_after_the_client_was_back_is_doubted(history: Histories) -> None:
    told = recovery()
    late = RecoveryPhase(name="address", start_ms=12_500, end_ms=12_550)
    steps = (*(step for step in told.steps if step.name != "address"), late)
    changed: Any = history(recoveries=(replace(told, steps=steps),))
    assert judge(changed).verdict is RunVerdict.UNKNOWN


@pytest.mark.parametrize("silent_from", [10_000, 19_900])
def test_the_lock_must_be_refused_after_all_that_the_client_went_through(history: Histories, silent_from: int) -> None:
    told = path_lost(history)
    early = tuple(each for each in told.attempts or () if each.done_ms < silent_from or each.outcome == "took")
    assert judge(replace(told, attempts=early)).verdict is RunVerdict.UNKNOWN
