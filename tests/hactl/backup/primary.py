"""The primary of a volume in a temporary directory, with the shipped driver, run and commands.

The clock, systemd and the snapshots are models. A run takes no time.
"""

import asyncio
import shlex
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

from fs.mount.snapshots import name_at
from hactl.background import Background, JobOwner
from hactl.backup import commands, control, outcomes, progress, schedule
from hactl.backup.destination import SourceSnapshot
from hactl.backup.driver import BackupDriver, backup_of
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.problems import summary
from hactl.backup.programs import BackupPrograms
from hactl.backup.progress import BackupMarkers, Progress, RunRecord
from hactl.backup.requests import BackupRun, GetBackupSettings, ManageBackup
from hactl.backup.run import BackupJob
from hactl.backup.settings import DAY_S, BackupSettings
from hactl.config.directives import Directive
from hactl.protocol.nodes import GetOtherReleases
from hactl.protocol.phases import VolumePhase
from tests.hactl.cli.examples import run
from tests.next_steps import remedies_in

MIDNIGHT_S = 20_000 * DAY_S


class Killed(BaseException):
    """The process of the run is gone."""


class Hangs(BaseException):
    """The process of the run stays until its unit is stopped."""


class Primary:
    def __init__(self, top, monkeypatch, destination, name="v1") -> None:
        """`destination` makes one from the programs and the markers of a run."""
        self.top, self.name, self._monkeypatch, self._destination = top, name, monkeypatch, destination
        self.now_s, self.started, self.stopped, self.runs, self.is_alive = MIDNIGHT_S, [], [], 0, False
        self.markers, self.files = BackupMarkers(top / name, "restic"), top / f"{name}.snapshot"
        self.markers.root.mkdir()
        self.files.mkdir()
        self.directives, self.epoch, self.patience_s, self.loop = defaultdict(Directive), 0, 600, asyncio.Runner()
        for module, attribute, value in (
            (asyncio, "to_thread", lambda call: self._now(call)),
            (schedule, "step", lambda volume, call: self._now(lambda: call(None))),
            (RunRecord, "process", lambda record: 4711 * self.is_alive),
            (outcomes, "SRV", top),
            *((module, "call", self._answer) for module in (commands, control)),
            *((module, "volume_status", self._status) for module in (commands, control)),
        ):
            monkeypatch.setattr(module, attribute, value)
        monkeypatch.setattr("hactl.cli.client.SLOW_POLL_S", 0)
        self.move()

    @staticmethod
    async def _now(call):
        return call()

    def move(self) -> None:
        """Another node, which has never served the volume, takes it."""
        self.epoch, self.is_alive = self.epoch + 1, False
        for module in (progress, outcomes):
            self._monkeypatch.setattr(module, "RUN", self.top / f"run{self.epoch}")
        self.restart()

    def restart(self) -> None:
        self.machine = SimpleNamespace(phase=VolumePhase.SERVING, holding=True)
        clock = SimpleNamespace(monotonic_s=lambda: self.now_s, unix_ms=lambda: self.now_s * 1000)
        background, context = Background(), SimpleNamespace(clock=clock, checks=(), changed=lambda: None)
        self.volume = SimpleNamespace(
            runtime=SimpleNamespace(machine=self.machine),
            label=SimpleNamespace(volume=self.name, volume_uuid=self.name),
            node=context,
            jobs=JobOwner(background, is_open=False),
            epoch=self.epoch,
            backup_limits_s={},
            served=True,
            dropped=False,
        )
        volumes = SimpleNamespace(seen={self.name: self.volume}, node=context, served=lambda name: self.volume)
        self.node = SimpleNamespace(volumes=volumes, directives=self.directives, background=background)
        self.driver = BackupDriver(node=self.node, systemctl=self._systemctl)

    def set(self, **settings) -> None:
        self.settings, subject = BackupSettings(**settings), backup_of(self.name, "restic")
        self.directives[subject] = replace(self.settings.stored(), term=self.directives[subject].term + 1)

    @property
    def store(self) -> OutcomeStore:
        return OutcomeStore.of(self.name, self.name, "restic", self.epoch)

    def problems(self) -> list:
        return [problem for check in self.volume.node.checks for problem in check(self.volume)]

    def codes(self) -> list[str]:
        return [problem.code for problem in self.problems()]

    def pass_time(self, seconds: float, *, look_s: float = schedule.LOOK_EVERY_S) -> list[float]:
        """Returns when runs have started."""

        async def tick() -> None:
            for _ in range(int(seconds / look_s)):
                await self._look()
                self.now_s += look_s

        self.started = []
        self.loop.run(tick())
        assert not self.node.background.failing
        return self.started

    def nights(self, count: int = 1) -> None:
        self.pass_time(count * DAY_S, look_s=DAY_S / 4)

    async def _look(self) -> None:
        self.driver.before_report()
        for each in self.driver._schedules.values():
            await each.look()
        await asyncio.sleep(0)

    def hactl(self, line: str, exit_code: int = 0) -> str:
        result = run(*shlex.split(line.removeprefix("hactl ")))
        assert result.exit_code == exit_code, result.output
        return result.output

    def take_step(self, code: str) -> None:
        [problem] = [problem for problem in self.problems() if problem.code == code]
        [command] = remedies_in(problem.step)
        self.hactl(command)

    def _status(self, name):
        return SimpleNamespace(server="n1", is_served=True, backups={"restic": self.markers.last_success_unix_s()})

    def _answer(self, request):
        if isinstance(request, ManageBackup):
            return self.loop.run(self.driver.carry_out(request))
        return {GetOtherReleases: {}, GetBackupSettings: {"restic": self.settings.encode()}}[type(request)]

    @contextmanager
    def snapshot(self, last_unix_s):
        yield SourceSnapshot(name=name_at(self.now_s), files=self.files, description=b"the exports")

    async def _systemctl(self, verb, unit) -> None:
        record = RunRecord(self.name, "restic")
        if verb == "stop":
            self.stopped.append(unit)
            self.is_alive = False
            record.write(replace(record.read(), running=False, error="the run was stopped"))
        elif not self.is_alive:
            assert unit == record.unit
            self.started.append(self.now_s - MIDNIGHT_S)
            self._run(record)

    def _run(self, record: RunRecord) -> None:
        self.runs += 1
        begun = BackupRun(ident=str(self.runs), began_unix_s=int(self.now_s))

        def publish(step, text):
            record.write(replace(begun, running=True, step=step, progress=text, progress_unix_s=int(self.now_s)))

        advancing = Progress(publish=publish, patience_s=self.patience_s)
        programs = BackupPrograms.of(self.settings, progress=advancing, clock=lambda: self.now_s)
        destination = self._destination(programs, self.markers)
        job = BackupJob(kind="restic", programs=programs, store=self.store, source=self, destination=destination)
        try:
            record.write(summary(begun, job.run()))
        except (Killed, Hangs) as end:
            self.is_alive = isinstance(end, Hangs)
