"""The plan and the rules of the drill `sleepers`."""

from dataclasses import replace

import pytest

from hwlab.checker.history import RunVerdict, worst
from hwlab.runner.sleepers.plan import plan_round
from hwlab.runner.sleepers.rules import (
    CONTENDER,
    Call,
    SleepersHistory,
    SleepersRound,
    judge_sleepers,
    summary,
    violations,
)

FAULT_MS, SERVED_MS = 10_000, 12_000
KILL = SleepersRound(
    fault="kill", node="n1", dormant=("closed", "open"), began_ms=5000, fault_ms=FAULT_MS, served_ms=SERVED_MS
)
GROUPS = [[f"{kind}{number}" for number in range(6)] for kind in ("closed", "open")]


def call(client: str, file: str, what: str, at_ms: float, error: str = "", seq: int = 0) -> Call:
    return Call(client=client, file=file, call=what, asked_ms=at_ms - 5, done_ms=at_ms, error=error, seq=seq)


def proven_lock(name: str, granted_ms: float, proved_ms: float = SERVED_MS + 100) -> list[Call]:
    return [
        call(name, name, "lock", granted_ms),
        call(name, name, "write", proved_ms),
        call(CONTENDER, name, "lock", proved_ms + 10, "EAGAIN"),
        call(name, name, "unlock", proved_ms + 20),
        call(CONTENDER, name, "lock", proved_ms + 30),
        call(CONTENDER, name, "unlock", proved_ms + 40),
    ]


def run(*more: Call, early_ms: float = FAULT_MS - 50) -> SleepersHistory:
    """One sleeper gets its lock just before a kill, and the other one during the recovery."""
    opened = [call("open", "open", "open", 0), call("closed", "closed", "open", early_ms - 10)]
    calls = [*opened, *proven_lock("closed", early_ms), *proven_lock("open", FAULT_MS + 900), *more]
    return SleepersHistory(calls=calls, rounds=[KILL], keep_open=["open"], intact={"closed": [0], "open": [0]})


def assert_judged(history: SleepersHistory, verdict: RunVerdict, words: str) -> None:
    reasons = judge_sleepers(history)
    assert worst(reason.verdict for reason in reasons) is verdict
    assert words in reasons[0].what


def test_locks_that_survive_the_fault_are_valid_and_counted() -> None:
    assert judge_sleepers(run()) == []
    assert summary(run()) == (
        "2 locks, 2 by dormant clients (1 with an open file); "
        "1 kills: 0 earlier, 1 just before, 1 during recovery, 0 later; 2 records read back"
    )


def test_an_io_error_under_a_lock_is_a_lost_lock() -> None:
    lost = run(call("closed", "closed", "write", FAULT_MS + 950, "EIO", seq=1))
    assert_judged(lost, RunVerdict.INVALID, "closed lost an acknowledged lock: write gave EIO in round 1, +950 ms")


@pytest.mark.parametrize(("what", "error"), [("write", "EIO"), ("lock", "ESTALE"), ("close", "EIO")])
def test_an_error_on_a_file_that_was_kept_open_is_invalid(what: str, error: str) -> None:
    assert_judged(run(call("open", "open", what, 20_000, error)), RunVerdict.INVALID, f"open got an error: {what}")


def test_a_lock_that_the_contender_gets_from_its_holder_was_granted_twice() -> None:
    stolen = run(call(CONTENDER, "closed", "lock", 11_000), call(CONTENDER, "closed", "unlock", 11_010))
    assert_judged(stolen, RunVerdict.INVALID, "granted twice: to contender while closed held it")


def test_a_lock_that_a_sleeper_gets_from_the_contender_was_granted_twice() -> None:
    stolen = run(call(CONTENDER, "open", "lock", 9000), call(CONTENDER, "open", "unlock", 11_500))
    assert_judged(stolen, RunVerdict.INVALID, "granted twice: to open while contender held it")


def test_a_lock_may_be_granted_as_soon_as_its_release_has_begun() -> None:
    released_ms = SERVED_MS + 115
    quick = run(call(CONTENDER, "open", "lock", released_ms + 1), call(CONTENDER, "open", "unlock", released_ms + 7))
    assert judge_sleepers(quick) == []


def test_an_acknowledged_record_must_be_in_the_file() -> None:
    assert_judged(run(call("open", "open", "write", 20_000, seq=1)), RunVerdict.INVALID, "records of open are lost")


@pytest.mark.parametrize(
    ("left_out", "words"),
    [
        (("closed", "write", ""), "did not prove"),
        ((CONTENDER, "lock", "EAGAIN"), "did not prove"),
        ((CONTENDER, "lock", ""), "never got the lock"),
    ],
)
def test_a_lock_without_its_proof_is_unknown(left_out: tuple[str, str, str], words: str) -> None:
    calls = [each for each in run().calls if (each.client, each.call, each.error) != left_out]
    assert_judged(replace(run(), calls=calls), RunVerdict.UNKNOWN, words)


def test_a_proof_from_before_the_new_primary_served_does_not_count() -> None:
    assert_judged(replace(run(), rounds=[replace(KILL, served_ms=13_000)]), RunVerdict.UNKNOWN, "did not prove")


def test_files_that_were_not_read_make_a_run_unknown_but_not_invalid() -> None:
    assert_judged(replace(run(), intact={}), RunVerdict.UNKNOWN, "2 files were not read")
    assert not any(violations(replace(run(), intact={})))


@pytest.mark.parametrize(("dormant", "words"), [(("open",), "with nothing open"), (("closed",), "with an open file")])
def test_a_run_without_dormant_clients_of_both_kinds_proves_nothing(dormant: tuple[str], words: str) -> None:
    assert_judged(replace(run(), rounds=[replace(KILL, dormant=dormant)]), RunVerdict.UNKNOWN, words)


@pytest.mark.parametrize("early_ms", [FAULT_MS - 600, FAULT_MS + 1])
def test_a_run_without_a_lock_just_before_the_fault_proves_nothing(early_ms: float) -> None:
    assert_judged(run(early_ms=early_ms), RunVerdict.UNKNOWN, "only 0 dormant clients took a lock just before")


def test_a_run_without_a_lock_during_the_recovery_proves_nothing() -> None:
    quick = replace(run(), rounds=[replace(KILL, served_ms=FAULT_MS + 500)])
    assert_judged(quick, RunVerdict.UNKNOWN, "only 0 dormant clients took a lock during recovery")


def test_a_run_without_rounds_proves_nothing() -> None:
    assert_judged(SleepersHistory(calls=[], rounds=[], keep_open=[], intact={}), RunVerdict.UNKNOWN, "no round")


def test_the_seed_determines_the_plan() -> None:
    first, again, other = (plan_round(seed, 1, groups=GROUPS, dormant=(), holding=()) for seed in (1, 1, 2))
    assert first == again != other


def test_every_round_wakes_dormant_sleepers_of_both_kinds_and_the_one_that_kept_its_lock() -> None:
    dormant = {"closed3", "open4"}
    plans = [plan_round(1, number, groups=GROUPS, dormant=dormant, holding=["open0"]) for number in range(1, 101)]
    for plan in plans:
        clients = [wake.client for wake in plan.wakes]
        assert set(clients[:2]) == dormant and len(set(clients)) == len(clients)
        assert plan.wakes[0].at_s < 0 <= plan.wakes[1].at_s
        assert clients[-1] == "open0" and plan.wakes[-1].at_s > 0
    for fault in ("kill", "move"):
        triggers = [plan.trigger for plan in plans if plan.fault == fault]
        assert (len(triggers), triggers.count(None), set(triggers)) == (50, 25, {None, *dormant})
