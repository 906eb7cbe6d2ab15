"""Plays the nights of a plan, acts as the administrator, and has the oracles judge each morning."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

from hactl.backup.settings import BackupSettings
from tests.backup_tools import Sshd

from . import plan
from .cluster import Cluster
from .oracle import Oracle
from .places import DAY_S, FIRST_DAY, PASSWORD, DirectorySite, Repository, Volume, VolumeSite, contents, fill
from .plan import JOBS, VOLUMES, Job, Night

V1_RESTIC, V2_RESTIC, V1_OFFSITE, V2_OFFSITE = JOBS
POLICIES = {
    V1_RESTIC: {"last": 7},
    V2_RESTIC: {"daily": 4, "weekly": 3, "monthly": 3},
    V1_OFFSITE: {"last": 5},
    V2_OFFSITE: {"last": 3},
}
_AT_S = {"restic": 5400, "offsite": 12_600}
_ADMINISTRATOR_S, _MORNING_S, _TICK_S = 9 * 3600, 13 * 3600, 600
_FAILURES = {"backup-failed", "backup-upkeep-failed"}


class Nights:
    """The repository is behind sftp for an odd seed, and a local directory otherwise."""

    def __init__(self, top: Path, sshd: Sshd, seed: int) -> None:
        self._random, self.counts, self.failures = Random(seed), Counter(), []
        self._volumes = {name: Volume(name, top, Random(f"{seed} {name}")) for name in VOLUMES}
        self._repository, self._site = Repository(top, Path("/srv/v1/fixed/stone")), DirectorySite(top)
        places = self._repository, self._repository, self._site, VolumeSite(sshd.home)
        self._oracles = {job: Oracle(job, place, POLICIES[job]) for job, place in zip(JOBS, places, strict=True)}
        self._uses_sftp = bool(seed % 2)
        url = sshd.repository(self._repository.path) if self._uses_sftp else str(self._repository.path)
        self._cluster = Cluster(top, {job: self._settings(job, sshd, url) for job in JOBS}, self._time(0, 0))
        self._cluster.after_run = self._after_run
        self._finders: set[Job] = set()
        """The jobs to which restic has reported the damage."""
        self._packs: set[Path] = set()
        """The packs that the repository had when the damage was found."""
        self._checked = dict.fromkeys((V1_RESTIC, V2_RESTIC), 0)

    def _settings(self, job: Job, sshd: Sshd, url: str) -> BackupSettings:
        policy = POLICIES[job]
        if job.kind == "restic":
            forget = " ".join(f"--keep-{rule} {count}" for rule, count in policy.items())
            settings = sshd.settings(RESTIC_REPOSITORY=url, RESTIC_PASSWORD=PASSWORD, FORGET=forget)
        else:
            place = {"TARGET_DIRECTORY": str(self._site.path)} if job == V1_OFFSITE else {"TARGET_VOLUME": "second"}
            settings = sshd.settings(TARGET_HOSTS=sshd.host, TARGET_KEEP=str(policy["last"]), **place)
        return replace(settings, at_s=_AT_S[job.kind], since_unix_s=int(self._time(0, 0)))

    @staticmethod
    def _time(number: int, seconds: float) -> float:
        return FIRST_DAY.timestamp() + number * DAY_S + seconds

    def play(self, number: int, night: Night, *, restores_all: bool) -> str:
        """Returns a line about the night."""
        cluster, repository = self._cluster, self._repository
        cluster.begin(number, night)
        for name, volume in self._volumes.items():
            volume.work_for_a_day(has_long_path=night.unreadable.get(name) == "long path")
        fill(repository.disk, "restic" in night.full)
        fill(self._site.disk, "offsite" in night.full)
        if night.damaged and not repository.is_damaged:
            repository.damage()
        self._pass_time(
            self._time(number, _AT_S["restic" if number else "offsite"]), self._time(number, _ADMINISTRATOR_S)
        )
        if "restic" not in night.full:
            self._administer(night)
        self._pass_time(cluster.now_s, self._time(number, _MORNING_S))
        for name in night.moves:
            cluster.move(name)
        files = {name: contents(volume.root) for name, volume in self._volumes.items()}
        lines = [self._judge(job, number, night, files[job.volume], restores_all) for job in JOBS]
        assert self._packs <= repository.packs(), "packs were removed from a repository that is known to be damaged"
        faults = [*(f"{name} has a {cause}" for name, cause in night.unreadable.items())]
        faults += [*(f"{kind} is full" for kind in sorted(night.full)), *["a pack is damaged"] * repository.is_damaged]
        self.counts.update(
            [*(fault.removeprefix("v1 ").removeprefix("v2 ") for fault in faults), *["move"] * len(night.moves)]
        )
        return "; ".join([*faults, *filter(None, lines)])

    def _pass_time(self, start_s: float, end_s: float) -> None:
        """Over sftp, restic waits a minute of real time before it gives up on a full disk, so that is tried once."""
        cluster = self._cluster
        is_slow = self._uses_sftp and (self._repository.disk / "filler").exists()
        cluster.now_s = max(cluster.now_s, start_s)
        while cluster.now_s < end_s:
            self._repository.age_locks(cluster.now_s)
            failing = [job for job in self._checked if is_slow and cluster.events[job].runs]
            cluster.work(without=[job for job in failing if not cluster.is_running(job)])
            cluster.now_s += _TICK_S

    def _administer(self, night: Night) -> None:
        """The administrator orders a check of all data if the weekly ones miss the damage, and later repairs it."""
        if night.damaged:
            if not self._finders:
                self._cluster.order(self._random.choice((V1_RESTIC, V2_RESTIC)), check=True)
        elif self._repository.is_damaged:
            self._repository.repair()
            self._finders, self._packs = set(), set()
            self._cluster.order(V1_RESTIC)
            if "backup-damaged" in self._shown(V2_RESTIC):
                self._cluster.order(V2_RESTIC)

    def _after_run(self, job: Job, noted: list[dict]) -> None:
        blow = next((each["blow"] for each in noted if "blow" in each), None)
        self.counts.update(["run", *[f"{blow} ({job.kind})"] * bool(blow)])
        if blow == plan.KILL_RUN:
            assert _FAILURES & self._shown(job).keys(), f"the status hides that the run of {job} was killed"

    def _shown(self, job: Job) -> dict[str, str]:
        return {problem.code: problem.text for problem in self._cluster.problems(job)}

    def _judge(self, job: Job, number: int, night: Night, files: dict[str, object], restores_all: bool) -> str:
        oracle, events, shown = self._oracles[job], self._cluster.events[job], self._shown(job)
        is_full = job.kind in night.full and job != V2_OFFSITE
        with self._noting_failure(f"{job} in night {number}, with {night.strikes.get(job)}"):
            oracle.judge_copies(number, night, files, most=1 + events.orders + bool(events.blow), is_full=is_full)
            damaged = self._judge_checks(job, number, is_full) if job.kind == "restic" else False
            oracle.judge_status(number, night, shown, damaged, is_full)
            if not is_full and damaged is False:
                oracle.judge_expiry()
            chosen = oracle.present if restores_all else {*oracle.made_in(number), self._random.choice(oracle.present)}
            for copy in () if job == V1_RESTIC and self._repository.is_damaged else chosen:
                oracle.judge_contents(copy)
                self.counts["restore"] += 1
        facts = [*[f"{events.runs} runs"] * (events.runs != 1), *filter(None, [events.blow]), *sorted(shown)]
        return f"{job}: {', '.join(facts)}" if facts else ""

    def _judge_checks(self, job: Job, number: int, is_full: bool) -> bool | None:
        """Returns whether the status must show damage. A job may also learn of it from the other one."""
        events, repository = self._cluster.events, self._repository
        checks = {each: [run for run in events[each].programs if run["program"] == "check"] for each in self._checked}
        if is_full or checks[job] or repository.is_damaged:
            self._checked[job] = number
        assert number - self._checked[job] <= 7, "the repository was not checked for more than a week"
        if not repository.is_damaged:
            return False
        for each, runs in checks.items():
            if events[each].orders or any(repository.is_read_by(run["argv"]) for run in runs if not is_full):
                self._finders.add(each)
        self._packs = self._packs or (repository.packs() if self._finders else set())
        return True if job in self._finders else None if self._finders else False

    @contextmanager
    def _noting_failure(self, about: str) -> Iterator[None]:
        try:
            yield
        except AssertionError as error:
            self.failures.append(f"{about}: {error}")
            print(f"\nFAILED: {self.failures[-1]}")

    def finish(self) -> None:
        self._repository.restic("unlock")
        self._repository.restic("check", "--read-data")
        assert [row for row in self._repository.snapshots() if row["hostname"] == "other"], (
            "another host's backup is gone"
        )
