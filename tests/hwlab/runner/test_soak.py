"""Random rounds: what a seed draws, and what is kept of a round that failed."""

from collections import Counter
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from hwlab.checker.history import RunVerdict, unknown
from hwlab.checker.judge import judge
from hwlab.checker.judgement import Judgement
from hwlab.cluster.faults import FAULTS, REPAIRS
from hwlab.errors import LabLost
from hwlab.machines.ssh import Completed
from hwlab.machines.topology import load
from hwlab.report.data import RunResult
from hwlab.runner import orders, soak
from hwlab.runner.drillfile import CommandStep, Drill, ExpectStep, FaultStep
from hwlab.runner.series import DrillExit
from tests.hwlab.histories import Histories
from tests.hwlab.world import World


@cache
def rounds(**topology):
    return [soak.draw(1, number, **topology) for number in range(1, 2001)]


def rounds_of_every_kind():
    return rounds(several_paths=True, client_network=True)


def test_a_seed_draws_the_same_rounds_again_and_another_one_others() -> None:
    first, again, other = ([soak.draw(seed, number) for number in range(1, 61)] for seed in (7, 7, 8))
    assert first == again
    assert [drill.title for drill in first] != [drill.title for drill in other]


def test_every_kind_of_fault_is_drawn_alone_and_with_another_one() -> None:
    titles = [drill.title.split(" and ") for drill in rounds_of_every_kind()]
    for number in (1, 2):
        drawn = Counter(what.split(" ")[0] for done in titles if len(done) == number for what in done)
        missing = set(FAULTS) - REPAIRS - {*soak.NOT_DRAWN, *soak.ONLY_LOCAL} - set(drawn)
        assert missing == (set() if number == 1 else {"volatile"})


@pytest.mark.parametrize(
    ("topology", "missing"), [("local", set(soak.OF_DISK)), ("localdm", {"unplug-disk"}), ("localbus", set())]
)
def test_a_round_on_local_disks_needs_no_target_and_ends_with_a_complete_mirror(topology, missing):
    legs = load(topology).volume.local_disks
    drills = rounds(local_disks=tuple(legs))
    drawn = {(step.fault, *step.on) for drill in drills for step in drill.step if isinstance(step, FaultStep)}
    assert set(soak.ONLY_LOCAL) - {kind for kind, _ in drawn} == missing
    assert {("kill", "third"), ("shut-down", "third")} <= drawn
    assert not [kind for kind, role in drawn if role == "target" or (role == "third" and kind in soak.SPARES_WITNESS)]
    assert {[step.expect for step in drill.step if hasattr(step, "expect")][-1] for drill in drills} == {"mirrored"}


def test_whatever_a_round_breaks_it_makes_whole_on_the_same_host_before_it_expects_anything() -> None:
    for drill in rounds_of_every_kind():
        broken: set[tuple[str, str]] = set()
        for step in drill.step:
            if isinstance(step, FaultStep):
                (role,) = step.on
                broken -= {(kind, role) for kind, _ in broken if FAULTS[kind].undo == step.fault}
                broken |= {(step.fault, role)} if FAULTS[step.fault].undo else set()
        assert not broken, drill.about


def test_faults_of_the_client_network_are_drawn_only_where_there_is_one_and_on_all_nodes_only_alone() -> None:
    assert not any("clients-" in drill.title for drill in rounds())
    titles = {drill.title for number, drill in enumerate(rounds_of_every_kind(), start=1) if number % soak.ORDER_EVERY}
    on_all = {title for title in titles if any(what.endswith(" nodes") for what in title.split(" and "))}
    assert on_all == {"clients-down nodes", "clients-unplug nodes"}


def test_a_fault_of_the_service_hits_the_primary_first_and_a_thaw_comes_last() -> None:
    for drill in rounds():
        faults = [step for step in drill.step if isinstance(step, FaultStep)]
        for place, step in enumerate(faults):
            assert step.fault not in soak.ONLY_ON_PRIMARY or (place, step.on) == (0, ("primary",))
            assert step.fault != "thaw-fs" or step is faults[-1]


def test_stock_hosts_get_a_lighter_load_but_the_same_faults_and_deadlines():
    usual, stock = soak.draw(1, 1), soak.draw(1, 1, stock_hosts=True)
    assert stock.load.mixed and stock.load.record_pause_ms > usual.load.record_pause_ms
    assert replace(stock, load=usual.load) == usual


def test_every_order_is_given_within_fifteen_rounds():
    for seed in range(20):
        assert {soak.draw(seed, number).title.split(" ")[0] for number in range(1, 16)} >= set(orders.ORDERS)


def test_the_timing_is_left_alone_where_it_cannot_be_changed():
    assert not any("timing" in soak.draw(1, number, live_timing=False).title for number in range(1, 100))


def test_an_order_is_checked_after_the_last_fault_and_then_withdrawn():
    for number in range(3, 300, 3):
        drill = soak.draw(1, number)
        order = orders.ORDERS[drill.title.split(" ")[0]]
        _, give, *_, check, withdraw, _, _ = drill.step
        assert " ".join(give.command) == f"hactl {order.give}"
        assert " ".join(withdraw.command) == f"hactl {order.withdraw}" and withdraw.repair
        assert isinstance(check, CommandStep) or (isinstance(check, ExpectStep) and check.hold_s > 0)
        assert (drill.end.moves_max == 0) == drill.title.startswith("maintenance")


def test_no_outage_of_a_daemon_or_a_host_excuses_a_lost_lock():
    lapse_s = {drill.title: drill.end.lease_lapse_s for drill in rounds()}
    assert {lapse_s[f"maintenance and {kind} {role}"] for kind, role in orders.OUTAGES} == {None}
    assert (lapse_s["stop-daemon primary"], lapse_s["freeze-fs primary"]) == (None, 10)


class Stage(World):
    """One host that does not answer any more; the others say which script they were given."""

    def exec(self, host: str, argv: list[str], *, timeout_s: float = 30) -> Completed:
        if host == "n1":
            raise LabLost("n1 does not answer")
        return Completed(status=0, stdout=argv[-1].encode(), stderr=b"")


def test_a_soak_ends_with_its_first_invalid_round_and_keeps_all_that_was_seen(
    tmp_path: Path, history: Histories, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    tries: list[int] = []

    def play(drill: Drill, number: int, stage: object, progress: object, *, heal: bool) -> RunResult:
        assert not heal, "a healthy cluster is what the round before had to leave"
        tries.append(number)
        if tries == [1]:
            return RunResult(number=number, judgement=Judgement(reasons=(unknown("the disk is held by n2"),)))
        good = history()
        seen = good if number < 3 else replace(good, found=())
        return RunResult(number=number, history=seen, judgement=judge(seen))

    monkeypatch.setattr(soak, "play_once", play)
    stage = Stage(tmp_path)
    told = soak.soak(stage, 5, 1.0, tmp_path / "out", print)
    assert (told.exit, told.rounds, stage.healed) == (DrillExit.INVALID, 3, 0)
    folder = Path(told.evidence)
    assert soak.as_text(told).endswith(f"FAILED, see {folder}")
    assert "acknowledged records are lost" in (folder / "round.txt").read_text()
    assert soak.draw(5, 3).title in (folder / "round.txt").read_text()
    assert (folder / "n1-journal.txt").read_text() == "n1 does not answer\n"
    assert "journalctl" in (folder / "n2-journal.txt").read_text()
    assert "/pr" in (folder / "san1-reservations.txt").read_text()
    assert (folder / "report.json").is_file()


def test_a_soak_ends_when_its_real_programs_fail(tmp_path, history, monkeypatch):
    good = history()
    monkeypatch.setattr(soak, "play_once", lambda *_, heal: RunResult(number=1, history=good, judgement=judge(good)))
    verdicts = iter((RunVerdict.VALID, RunVerdict.INVALID))
    entry = {"seen": "", "reasons": ["tar failed"]}
    monkeypatch.setattr(soak.programs, "run_once", lambda *_: entry | {"verdict": next(verdicts)})
    told = soak.soak(Stage(tmp_path), 5, 1.0, tmp_path / "out", print, real_programs=True)
    assert (told.exit, told.rounds, told.faults["programs"]) == (DrillExit.INVALID, 2 * soak.PROGRAMS_EVERY, 2)
    assert "tar failed" in (Path(told.evidence) / "round.txt").read_text()


def test_the_summary_does_not_count_an_unknown_round_as_healed():
    assert "every round healed" in soak.as_text(soak.SoakResult(soak=1, rounds=3))
    assert soak.as_text(soak.SoakResult(soak=1, rounds=3, unknown=1)).endswith("1 unknown: no round was invalid")
