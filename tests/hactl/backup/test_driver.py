"""Which steps of a backup run when, and what the status and the commands say about them. The destination is a model."""

import asyncio
import errno
import json
import os
from itertools import cycle
from random import Random
from types import SimpleNamespace

import pytest

from hactl.backup import schedule
from hactl.backup.destination import Copied, Damaged, DestinationFull, Postponed
from hactl.backup.outcomes import STEPS, OutcomeStore
from hactl.backup.problems import ages
from hactl.backup.progress import RunRecord
from hactl.backup.requests import BackupRun
from hactl.backup.settings import DAY_S
from hactl.errors import HaError, NoAnswer
from hactl.protocol.phases import VolumePhase
from tests.hactl.backup.primary import MIDNIGHT_S, Hangs, Killed, Primary
from tests.next_steps import ends, remedies_in

DOWN = HaError("no route to host")
FAULTS = {
    "backup-failed": {"copy": DOWN},
    "backup-upkeep-failed": {"prune": DOWN},
    "backup-damaged": {"check": Damaged("pack 12ab is wrong")},
    "backup-incomplete": {"copy": Copied(unreadable=("export/bad",))},
}


class Place:
    """Each step raises or returns what `faults` has for it."""

    def __init__(self) -> None:
        self.faults, self.calls, self.turns = {}, [], []

    def _do(self, step, usual=None):
        self.calls.append(step)
        if isinstance(result := self.faults.get(step, usual), BaseException):
            raise result
        return result

    def open(self):
        pass

    def copy(self, snapshot):
        return self._do("copy", Copied())

    def make_room(self):
        return self._do("make room", False)

    def check(self, turn):
        self.turns.append(turn)
        self._do("check")

    def prune(self):
        return self._do("prune", "")


@pytest.fixture
def place():
    return Place()


@pytest.fixture
def primary(tmp_path, monkeypatch, place):
    monkeypatch.setattr(os, "fsync", lambda file: None)
    made = Primary(tmp_path, monkeypatch, lambda programs, markers: place)
    made.set(since_unix_s=MIDNIGHT_S)
    with made.loop:
        yield made


def shown(primary):
    return json.loads(primary.hactl("volume backup show v1 --json"))[0]


def test_the_first_run_starts_at_once_and_the_others_follow_the_schedule(primary, place):
    primary.set(at_s=1800, every_s=3600)
    assert primary.pass_time(7200, look_s=300) == [0, 1800, 5400]
    assert place.calls == ["copy", "check", "prune", "copy", "prune", "copy", "prune"]


def test_each_weekly_check_reads_the_next_part(primary, place):
    primary.nights(15)
    assert (place.calls.count("copy"), place.turns) == (15, [0, 1, 2])


def test_a_failing_copy_is_repeated_ever_more_rarely_but_at_once_after_a_move_or_new_settings(primary, place):
    place.faults = {"copy": DOWN}
    assert primary.pass_time(8040, look_s=60) == [0, 60, 180, 420, 900, 1860, 3780, 7380]
    primary.move()
    assert primary.pass_time(20) == [8040]
    primary.set(since_unix_s=MIDNIGHT_S, at_s=60)
    assert primary.pass_time(20) == [8060] and set(place.calls) == {"copy"}


@pytest.mark.parametrize("step", ["check", "prune"])
def test_a_failing_check_or_pruning_is_repeated_without_another_copy(primary, place, step):
    place.faults = {step: DOWN}
    primary.pass_time(4000, look_s=60)
    assert place.calls == ["copy", *["check"] * (step == "prune"), *[step] * 7]
    assert primary.codes() == ["backup-upkeep-failed"] and shown(primary)["success_unix_s"] == MIDNIGHT_S
    assert place.turns == [0] * len(place.turns)


def test_damage_stays_and_nothing_is_pruned_until_all_data_has_passed_a_check(primary, place):
    place.faults = FAULTS["backup-damaged"]
    primary.nights(8)
    place.faults = {"check": DOWN}
    primary.nights(7)
    assert "prune" not in place.calls and place.calls.count("copy") == 15 and "backup-damaged" in primary.codes()
    place.faults = {}
    primary.nights(1)
    assert set(place.turns[1:]) == {None} and place.calls[-1] == "prune" and primary.codes() == []


def refuse_blocks(self, slot):
    os.close(self.markers.open(STEPS, os.O_CREAT))
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("code", FAULTS)
def test_a_problem_follows_the_volume_and_lasts_through_a_retry(primary, place, monkeypatch, code, is_full):
    if is_full:
        monkeypatch.setattr(OutcomeStore, "_overwrite", refuse_blocks)
    place.faults = FAULTS[code]
    primary.pass_time(20)
    assert primary.codes() == [code]
    place.faults = dict.fromkeys(("copy", "check", "prune"), Hangs())
    for change in (primary.restart, primary.move, primary.move):
        change()
        primary.pass_time(10)
        assert code in primary.codes()
        primary.pass_time(70)
        assert code in primary.codes()


@ends("backup-failed", "backup-upkeep-failed", "backup-damaged", "backup-incomplete")
@pytest.mark.parametrize("code", FAULTS)
def test_the_step_ends_the_problem_once_its_cause_is_corrected(primary, place, code):
    place.faults = FAULTS[code]
    primary.pass_time(20)
    primary.hactl("volume backup run v1 restic", exit_code=1)
    place.faults = {}
    primary.take_step(code)
    assert primary.codes() == [] and shown(primary)["error"] is None and place.calls[-1] == "prune"


@ends("backup-old")
def test_a_weekly_backup_is_old_after_eight_days_until_its_step_is_taken(primary):
    def old():
        backups, limits_s = {"restic": primary.markers.last_success_unix_s()}, primary.volume.backup_limits_s
        volume = SimpleNamespace(name="v1", backups=backups, backup_limits_s=limits_s)
        cluster = SimpleNamespace(facts=SimpleNamespace(now_unix_ms=primary.now_s * 1000))
        return list(ages(SimpleNamespace(volume=volume, cluster=cluster)))

    primary.set(every_s=7 * DAY_S)
    primary.pass_time(10)
    primary.now_s += 7 * DAY_S
    assert old() == []
    primary.now_s += DAY_S
    primary.hactl(*remedies_in(old()[0].step))
    assert old() == []


def test_outcomes_that_cannot_be_read_are_unknown_and_start_nothing(primary, place, monkeypatch):
    monkeypatch.setattr(schedule, "FIRST_READ_S", 0)
    (wrong := primary.markers.root / f".hactl-restic{STEPS}").mkdir()
    with pytest.raises(IsADirectoryError):
        primary.pass_time(10)
    primary.loop.run(asyncio.sleep(0.001))
    assert (primary.codes(), place.calls) == (["backup-unknown"], [])
    wrong.rmdir()
    primary.pass_time(10)
    assert primary.codes() == []


def test_a_torn_write_leaves_the_outcomes_before_it(primary, place):
    place.faults = FAULTS["backup-damaged"]
    primary.nights(2)
    file = primary.markers.root / f".hactl-restic{STEPS}"
    whole = file.read_bytes()
    for offset in (100, len(whole) // 2 + 100):
        file.write_bytes(whole[:offset] + bytes(100) + whole[offset + 100 :])
        primary.move()
        assert primary.store.read(primary.settings).damage == "pack 12ab is wrong"


def test_the_longest_outcomes_fit_into_their_slot(primary, place):
    long = "\N{GRINNING FACE}" * 5000
    for faults in (
        {"prune": HaError(long)},
        {"check": Damaged(long)},
        {"check": HaError(long)},
        {"copy": HaError(long)},
    ):
        place.faults = {"copy": Copied(unreadable=(long + "\udcff\n",) * 500, warning=long)} | faults
        primary.hactl("volume backup run v1 restic --check", exit_code=1)
    assert (primary.markers.root / f".hactl-restic{STEPS}").stat().st_size == 32_768


def test_an_incomplete_copy_names_its_files_is_no_success_and_is_not_repeated(primary, place):
    place.faults = {"copy": Copied(unreadable=tuple(f"export/{number}\x1b" for number in range(7)))}
    assert primary.pass_time(7200, look_s=600) == [0]
    assert primary.problems()[0].text.endswith(r"export/3\x1b, export/4\x1b and 2 more")
    assert (shown(primary)["success_unix_s"], shown(primary)["unreadable_count"]) == (0, 7)


def test_a_busy_destination_is_a_problem_only_if_it_stays_busy(primary, place):
    place.faults = {"check": Postponed("it is locked")}
    primary.nights(2)
    assert primary.codes() == [] and shown(primary)["warning"] == "it is locked" and "prune" not in place.calls
    primary.nights(1)
    assert primary.codes() == ["backup-upkeep-failed"]


@pytest.mark.parametrize(
    ("fault", "calls"), [("backup-upkeep-failed", ["copy", "make room"]), ("backup-damaged", ["copy", "check"])]
)
def test_room_is_made_at_a_full_destination_unless_it_is_damaged(primary, place, fault, calls):
    place.faults = FAULTS[fault]
    primary.pass_time(10)
    place.faults, place.calls = place.faults | {"copy": DestinationFull("it is full")}, []
    assert "it is full" in primary.hactl("volume backup run v1 restic", exit_code=1)
    assert place.calls[:2] == calls


def test_a_new_destination_ends_damage_but_a_failure_only_with_its_first_copy(primary, place):
    for faults in (FAULTS["backup-damaged"], FAULTS["backup-failed"]):
        place.faults = faults
        primary.nights(1)
    place.faults = {"copy": Hangs()}
    primary.set(since_unix_s=int(primary.now_s))
    primary.pass_time(20)
    assert primary.codes() == ["backup-failed"] and primary.is_alive


def test_an_ordered_run_that_a_move_interrupts_is_repeated_after_the_grace_period(primary, place):
    primary.pass_time(10)
    place.faults = {"copy": Killed()}
    primary.loop.run(primary.driver._schedule(primary.volume, "restic").order("1", check=False))
    place.faults = {}
    primary.move()
    primary.machine.phase = VolumePhase.RECLAIMING
    assert primary.pass_time(30) == [] and primary.codes() == []
    primary.machine.phase = VolumePhase.SERVING
    assert primary.pass_time(600) == [40]


def test_a_copy_that_moves_keep_interrupting_has_failed(primary, place):
    place.faults, seen = {"copy": Hangs()}, []
    for _ in range(4):
        primary.pass_time(10)
        seen.append(primary.codes())
        primary.move()
    assert seen == [[], [], [], ["backup-failed"]]


def test_a_killed_run_has_failed_also_for_the_next_primary(primary, place):
    place.faults = {"copy": Killed()}
    assert primary.pass_time(80) == [0, 70]
    assert (shown(primary)["running"], shown(primary)["error"]) == (False, "the run was killed")
    place.faults = {"copy": Hangs()}
    primary.move()
    primary.pass_time(10)
    assert primary.codes() == ["backup-failed"]


def test_a_run_that_hangs_is_shown_and_then_ended(primary, place):
    place.faults = {"copy": Hangs()}
    primary.pass_time(3600, look_s=600)
    text = primary.hactl("volume backup show v1")
    assert "running since:   2024-10-04 at 00:00" in text and "copying the volume" in text and primary.stopped == []
    primary.pass_time(2400, look_s=600)
    assert primary.stopped == ["hactl-backup@v1.service"] and primary.codes() == ["backup-failed"]
    assert "no progress for 60 minutes" in shown(primary)["error"]


def test_a_cancelled_run_is_not_repeated_before_its_next_time_not_even_after_a_move(primary, place):
    place.faults = {"copy": Hangs()}
    primary.pass_time(600, look_s=600)
    assert "is cancelled" in primary.hactl("volume backup cancel v1 restic")
    assert "nothing was changed" in primary.hactl("volume backup cancel v1 restic")
    place.faults = {}
    primary.move()
    assert (shown(primary)["error"], primary.codes()) == ("the run was cancelled", [])
    assert primary.pass_time(DAY_S, look_s=600) == [DAY_S]


def test_a_scheduled_run_that_has_just_begun_does_not_stand_for_an_ordered_one(primary):
    primary.pass_time(10)
    with pytest.raises(HaError, match="another run has just begun"):
        primary.loop.run(primary.driver._schedule(primary.volume, "restic").order("", check=False))


def test_the_command_keeps_waiting_when_a_busy_primary_misses_an_answer(primary, place, monkeypatch):
    answers = cycle([False, True])

    def call(request):
        reply = primary._answer(request)
        if not next(answers):
            raise NoAnswer("hactld of n1 did not answer")
        return reply

    monkeypatch.setattr("hactl.backup.control.call", call)
    assert "is complete" in primary.hactl("volume backup run v1 restic") and place.calls.count("copy") == 1


def test_a_unit_that_does_not_begin_is_reported(primary, monkeypatch):
    monkeypatch.setattr(primary, "_run", lambda record: record.write(BackupRun(ident="1", error="no such module")))
    primary.pass_time(120)
    assert primary.codes() == ["backup-failed"] and "no such module" in shown(primary)["error"]


def test_the_markers_of_a_primary_with_release_0_5_count(primary, place):
    for suffix in ("", "-checked"):
        primary.markers.set(suffix, MIDNIGHT_S)
    primary.pass_time(10)
    assert place.calls == ["prune"]
    primary.markers.set("-unfinished", MIDNIGHT_S)
    place.faults = {"copy": DOWN}
    primary.pass_time(20)
    assert primary.codes() == ["backup-failed"]
    primary.markers.record_success(primary.now_s)
    primary.pass_time(600)
    assert primary.codes() == [] and place.calls == ["prune", "copy", "prune"]


def test_no_run_starts_without_settings(primary):
    primary.directives.clear()
    assert primary.pass_time(600) == []


def test_a_run_ends_when_the_volume_leaves_but_not_while_its_disk_is_in_doubt(primary):
    RunRecord("v1", "offsite").write(BackupRun(ident="1", running=True))
    primary.directives.clear()
    ended = []
    for primary.machine.phase in (VolumePhase.SERVING, VolumePhase.SUSPENDED, *[VolumePhase.LEAVING] * 2):
        primary.pass_time(10)
        ended.append(len(primary.stopped))
    assert (ended, primary.stopped) == ([0, 0, 1, 1], ["hactl-offsite@v1.service"])


def test_a_run_ends_when_its_volume_is_renamed(primary, place):
    place.faults = {"copy": Hangs()}
    primary.pass_time(10)
    primary.node.volumes.seen = {"db": primary.volume}
    primary.pass_time(20)
    assert primary.stopped == ["hactl-backup@v1.service"]


def test_a_former_primary_reports_no_problem(primary, place):
    place.faults = {"copy": DOWN}
    primary.pass_time(20)
    primary.volume.served = False
    assert primary.codes() == []
    primary.volume.served, primary.volume.epoch = True, 3
    assert primary.codes() == []


def test_a_run_that_ends_while_systemd_is_asked_was_not_killed(primary, monkeypatch):
    monkeypatch.setattr(RunRecord, "process", lambda record: record.write(BackupRun(ident="1")) or 0)
    (record := RunRecord("v1", "restic")).write(BackupRun(ident="1", running=True))
    assert not primary.loop.run(schedule.latest_run(record)).error


def test_a_first_copy_that_is_never_made_is_reported(primary):
    primary.machine.phase = VolumePhase.RECLAIMING
    primary.nights(2)
    assert primary.problems() == []
    primary.nights(1)
    assert [problem.text for problem in primary.problems()] == ["its restic backup has never succeeded"]


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "1"))))
def test_under_random_faults_a_problem_ends_only_on_evidence(primary, place, seed):
    """Its full form is `SEEDS=100 pytest tests/hactl/backup/test_driver.py -k random`."""
    random, wrong = Random(seed), set()
    do = place._do

    def judged(step, usual=None):
        assert not (step in ("prune", "make room") and "backup-damaged" in wrong)
        if isinstance(fault := place.faults.get(step), Damaged):
            wrong.add("backup-damaged")
        elif step == "copy" and fault is DOWN:
            wrong.add("backup-failed")
        elif fault is None and step == "copy":
            wrong.discard("backup-failed")
        elif fault is None and step == "check" and place.turns[-1] is None:
            wrong.discard("backup-damaged")
        return do(step, usual)

    place._do = judged
    others = (None, None, None, DOWN, Killed(), Hangs(), Postponed("locked"))
    for _ in range(100):
        special = {"copy": DestinationFull("full"), "check": Damaged("bad"), "prune": Damaged("bad")}
        place.faults = {step: fault for step in special if (fault := random.choice((*others, special[step])))}
        random.choice((primary.move, primary.restart, lambda: None))()
        primary.pass_time(3 * (look_s := random.choice((10, 600, DAY_S))), look_s=look_s)
        primary.machine.phase = VolumePhase.RECLAIMING  # This look reads what the last run did, and starts none.
        primary.pass_time(10)
        primary.machine.phase = VolumePhase.SERVING
        assert wrong <= set(primary.codes())
    place.faults = {}
    primary.nights(9)
    assert primary.codes() == []
