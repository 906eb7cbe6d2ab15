"""Stands in for two nodes and their systemd. Each volume has the shipped schedules, which start real processes."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from hactl.background import Background, JobOwner
from hactl.backup import problems, schedule
from hactl.backup.progress import RUN, SRV, RunRecord
from hactl.backup.schedule import BackupSchedule
from hactl.backup.settings import BackupSettings
from hactl.problems import Problem
from hactl.protocol.phases import VolumePhase

from . import plan
from .plan import VOLUMES, Job, Night
from .run import Run, entries

_RUNS_MAX = 60
"""A job that fails all night needs about 16 runs."""
_RUN_S = 600
"""No run takes this long in real time, unless it fails to end a program that hangs."""


@dataclass(slots=True)
class Events:
    """What has happened to one job in one night."""

    runs: int = 0
    orders: int = 0
    blow: str | None = None
    programs: list[dict] = field(default_factory=list)


class Cluster:
    """`after_run` gets each job whose run has ended, with the entries of its journal."""

    def __init__(self, top: Path, settings: Mapping[Job, BackupSettings], now_s: float) -> None:
        self.now_s, self.after_run = now_s, lambda job, noted: None
        self._top, self._settings, self._loop = top, settings, asyncio.Runner()
        self._primary, self._epoch = dict.fromkeys(VOLUMES, "n1"), dict.fromkeys(VOLUMES, 1)
        self._boots = {"n1": 1, "n2": 1}
        self._schedules: dict[Job, BackupSchedule] = {}
        self._starts: list[Job] = []
        self._units: dict[Job, int] = {}
        self.begin(0, Night())
        schedule.step = _step
        asyncio.to_thread = _at_once  # A process with threads must not fork.
        RunRecord.process = lambda record: self._units.get(Job(record.volume, record.kind), 0)
        (RUN / "backups").mkdir(parents=True)
        for volume in VOLUMES:
            self._serve(volume)

    def begin(self, number: int, night: Night) -> None:
        """The afternoon is skipped. A hactld that still waits for a run to start is restarted, so it misses nothing."""
        for volume in {job.volume for job in self._starts}:
            self._serve(volume)
        self._number, self._night, self._starts = number, night, []
        self.events = {job: Events() for job in self._settings}

    def _serve(self, name: str) -> None:
        clock = SimpleNamespace(monotonic_s=lambda: self.now_s, unix_ms=lambda: self.now_s * 1000)
        volume = SimpleNamespace(
            runtime=SimpleNamespace(machine=SimpleNamespace(phase=VolumePhase.SERVING, holding=True)),
            label=SimpleNamespace(volume=name, volume_uuid=name),
            node=SimpleNamespace(clock=clock, changed=lambda: None),
            jobs=JobOwner(Background(), is_open=False),
            epoch=self._epoch[name],
            served=True,
            backup_limits_s={},
        )
        for job in (job for job in self._settings if job.volume == name):
            directive: Callable = partial(lambda stored: stored, self._settings[job].stored())
            self._schedules[job] = BackupSchedule(volume, job.kind, directive, partial(self._systemctl, job))

    def move(self, volume: str, *, crash: bool = False) -> None:
        """Each node has its own /run, which a crash empties."""
        for job in [job for job in self._units if job.volume == volume]:
            self._end_unit(job)
        old = self._primary[volume]
        new = self._primary[volume] = "n2" if old == "n1" else "n1"
        self._epoch[volume] += 1
        self._boots[old] += crash
        for node in (old, new):
            (self._top / node).mkdir(exist_ok=True)
        for path in (RUN / "backups").glob(f"{volume}.*"):
            path.unlink() if crash else shutil.move(path, self._top / old)
        for path in (self._top / new).glob(f"{volume}.*"):
            shutil.move(path, RUN / "backups")
        self._serve(volume)

    async def _systemctl(self, job: Job, verb: str, unit: str) -> None:
        if verb == "stop":
            self._end_unit(job)
        elif job not in self._units and job not in self._starts:
            self._starts.append(job)

    def is_running(self, job: Job) -> bool:
        return job in self._units

    def look(self, job: Job) -> None:
        self._loop.run(self._schedules[job].look())

    def order(self, job: Job, *, check: bool = False) -> None:
        """Does what `hactl volume backup run` does."""
        self.events[job].orders += 1
        self.look(job)
        self._loop.run(self._schedules[job].order(RunRecord(*job).read().ident, check=check))
        self.work()

    def problems(self, job: Job) -> list[Problem]:
        self.look(job)
        marker = SRV / job.volume / f".hactl-{job.kind}"
        successes = {job.kind: int(marker.stat().st_mtime)} if marker.exists() else {}
        limits_s = self._schedules[job].volume.backup_limits_s
        scene = SimpleNamespace(
            volume=SimpleNamespace(name=job.volume, backups=successes, backup_limits_s=limits_s),
            cluster=SimpleNamespace(facts=SimpleNamespace(now_unix_ms=int(self.now_s * 1000))),
        )
        return [*self._schedules[job].problems(), *problems.ages(scene)]

    def work(self, *, without: Collection[Job] = ()) -> None:
        """Starts what is due. The runs work at the same time, and this returns when all have ended or are frozen."""
        for job in self._settings:
            if job not in without:
                self.look(job)
        while self._starts:
            started, self._starts = self._starts, []
            for job in started:
                self._fork(job)
            journals = {job: self._wait(job) for job in started}
            for job in sorted(started, key=lambda job: journals[job][-1]["unix_s"]):
                self._book(job, journals[job])

    def _journal(self, job: Job) -> Path:
        return self._top / f"{job}.journal"

    def _fork(self, job: Job) -> None:
        events, node = self.events[job], self._primary[job.volume]
        events.runs += 1
        assert events.runs <= _RUNS_MAX, f"{job} does not stop starting runs"
        self._journal(job).write_text(f'{{"unix_s": {self.now_s}}}\n')
        with (log := self._top / f"{job}.log").open("a") as file:
            print(f"--- night {self._number}, run {events.runs}, on {node}", file=file)
        run = Run(
            job=job,
            settings=self._settings[job],
            host=f"{node}-{self._boots[node]}",
            epoch=self._epoch[job.volume],
            night=self._number,
            now_s=self.now_s,
            has_read_error=self._night.unreadable.get(job.volume) == "read error",
            strike=None if events.blow else self._night.strikes.get(job),
            journal=self._journal(job),
            log=log,
        )
        self._units[job] = os.fork() or run.main()

    def _wait(self, job: Job) -> list[dict]:
        def give_up(*_: object) -> None:
            raise AssertionError(f"the run of {job} does not end")

        signal.signal(signal.SIGALRM, give_up)
        signal.alarm(_RUN_S)
        found = os.waitid(os.P_PID, self._units[job], os.WEXITED | os.WSTOPPED | os.WNOWAIT)
        signal.alarm(0)
        if found.si_code != os.CLD_STOPPED:
            self._end_unit(job)
        return entries(self._journal(job))

    def _end_unit(self, job: Job) -> None:
        if (pid := self._units.pop(job, None)) is None:
            return
        noted = entries(self._journal(job))
        for group in {pid, *(each["pid"] for each in noted if "pid" in each)} - {
            each["pid"] for each in noted if "exit" in each
        }:
            with suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
        os.waitpid(pid, 0)

    def _book(self, job: Job, noted: list[dict]) -> None:
        assert "exception" not in noted[-1], f"the run of {job} has crashed:\n{noted[-1]['exception']}"
        events, blow = self.events[job], next((each["blow"] for each in noted if "blow" in each), None)
        self.now_s = max(self.now_s, noted[-1]["unix_s"]) + 1
        events.blow = events.blow or blow
        events.programs += [each for each in noted if "exit" in each]
        if blow in (plan.MOVE, plan.CRASH):
            self.move(job.volume, crash=blow == plan.CRASH)
        self.look(job)
        self.after_run(job, noted)


async def _step(volume: object, call: Callable) -> object:
    return call(None)


async def _at_once(call: Callable) -> object:
    return call()
