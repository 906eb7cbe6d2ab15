"""When hactld starts and ends the runs of a backup."""

import asyncio
from collections import defaultdict
from types import SimpleNamespace

import pytest

from hactl.background import Background, JobOwner
from hactl.backup import progress, schedule
from hactl.backup.driver import BackupDriver, backup_of
from hactl.backup.progress import UNFINISHED, BackupMarkers, RunRecord
from hactl.backup.requests import BackupRun
from hactl.backup.settings import DAY_S, BackupSettings
from hactl.config.directives import Directive
from hactl.protocol.phases import VolumePhase

MIDNIGHT_S = 20_000 * DAY_S


class Primary:
    def __init__(self, root) -> None:
        self.now_s, self.started, self.succeeds = MIDNIGHT_S, [], True
        self.markers = BackupMarkers(root / "v1", "restic")
        self.markers.root.mkdir()
        self.machine = SimpleNamespace(phase=VolumePhase.SERVING, holding=True)
        clock = SimpleNamespace(monotonic_s=lambda: self.now_s, unix_ms=lambda: self.now_s * 1000)
        background, context = Background(), SimpleNamespace(clock=clock, checks=())
        self.volume = SimpleNamespace(
            runtime=SimpleNamespace(machine=self.machine),
            label=SimpleNamespace(volume="v1", volume_uuid="u"),
            node=context,
            jobs=JobOwner(background, is_open=False),
            epoch=1,
            backups={},
            served=True,
            dropped=False,
        )
        self.node = SimpleNamespace(
            volumes=SimpleNamespace(seen={"v1": self.volume}, node=context),
            directives=defaultdict(Directive),
            background=background,
        )
        self.driver = BackupDriver(node=self.node, systemctl=self._systemctl)

    def problems(self) -> list[str]:
        return [problem.text for check in self.volume.node.checks for problem in check(self.volume)]

    def set(self, **settings) -> None:
        self.node.directives[backup_of("u", "restic")] = BackupSettings(**settings).stored()

    async def _systemctl(self, *words) -> None:
        assert words == ("start", "hactl-backup@v1.service")
        self.started.append(self.now_s - MIDNIGHT_S)
        if self.succeeds:
            self.markers.record_success(self.now_s)
            self.markers.remove(UNFINISHED)

    def run(self, seconds: int) -> list[float]:
        async def tick() -> None:
            for _ in range(int(seconds / schedule.START_EVERY_S)):
                self.driver.before_report()
                for each in self.driver._schedules.values():
                    await each.look()
                await asyncio.sleep(0)
                self.now_s += schedule.START_EVERY_S

        self.started = []
        asyncio.run(tick())
        assert not self.node.background.failing
        return self.started


@pytest.fixture
def primary(tmp_path, monkeypatch):
    async def step(volume, call):
        return call(None)

    async def to_thread(call):
        return call()

    monkeypatch.setattr(asyncio, "to_thread", to_thread)
    monkeypatch.setattr(RunRecord, "process", lambda record: 4711)
    for name, value in (("SRV", tmp_path), ("step", step)):
        monkeypatch.setattr(schedule, name, value)
    monkeypatch.setattr(progress, "RUN", tmp_path)
    return Primary(tmp_path)


def test_the_first_run_starts_at_once_and_the_others_follow_the_schedule(primary):
    primary.set(at_s=1800, every_s=3600)
    assert primary.run(7200) == [0, 1800, 5400]


def test_a_failing_run_is_repeated_ever_more_rarely_but_at_once_after_a_move(primary):
    primary.set()
    primary.succeeds = False
    assert primary.run(8000) == [0, 60, 180, 420, 900, 1860, 3780, 7380]
    primary.volume.epoch += 1
    assert primary.run(20) == [8000]


def test_an_interrupted_run_is_repeated_after_the_grace_period_although_none_is_scheduled(primary):
    primary.set()
    primary.markers.record_success(MIDNIGHT_S)
    primary.markers.set(UNFINISHED, MIDNIGHT_S)
    primary.machine.phase = VolumePhase.RECLAIMING
    assert primary.run(30) == []
    primary.machine.phase = VolumePhase.SERVING
    assert primary.run(600) == [30]


def test_no_run_starts_without_settings(primary):
    primary.volume.backups = {"restic": 0}
    primary.markers.set(UNFINISHED, MIDNIGHT_S)
    assert primary.run(3600) == []


def test_a_run_ends_when_the_volume_leaves_but_not_while_its_disk_is_in_doubt(primary):
    ended = []

    async def systemctl(*words):
        ended.append((primary.machine.phase, *words))

    async def scene():
        for phase in (VolumePhase.SERVING, VolumePhase.SUSPENDED, *[VolumePhase.LEAVING] * 2):
            primary.machine.phase = phase
            primary.driver.before_report()
            await asyncio.sleep(0)

    primary.driver.systemctl = systemctl
    RunRecord("v1", "offsite").write(BackupRun(ident="1", running=True))
    asyncio.run(scene())
    assert ended == [(VolumePhase.LEAVING, "stop", "hactl-offsite@v1.service")]


def test_a_run_ends_when_its_volume_is_renamed(primary):
    ended = []

    async def systemctl(*words):
        ended.append(words)

    primary.driver.systemctl = systemctl
    primary.run(10)
    RunRecord("v1", "restic").write(BackupRun(ident="1", running=True))
    primary.node.volumes.seen = {"db": primary.volume}
    primary.run(20)
    assert ended == [("stop", "hactl-backup@v1.service")]


def test_a_killed_run_is_not_shown_as_running_or_complete(primary, monkeypatch):
    monkeypatch.setattr(RunRecord, "process", lambda record: 0)
    (record := RunRecord("v1", "restic")).write(BackupRun(ident="1", running=True))
    assert asyncio.run(schedule.latest_run(record)) == BackupRun(ident="1", error="the run was killed")
    primary.set()
    assert primary.run(10) == [0]


def test_a_run_that_ends_while_systemd_is_asked_was_not_killed(primary, monkeypatch):
    monkeypatch.setattr(RunRecord, "process", lambda record: record.write(BackupRun(ident="1")) or 0)
    (record := RunRecord("v1", "restic")).write(BackupRun(ident="1", running=True))
    assert not asyncio.run(schedule.latest_run(record)).error


def test_a_failure_is_reported_through_the_retries_until_a_run_succeeds(primary, monkeypatch):
    last = [BackupRun(ident="before", error="the volume has left this node")]
    monkeypatch.setattr(RunRecord, "read", lambda record: last[0])
    primary.set(since_unix_s=MIDNIGHT_S)
    seen = []
    for run in (last[0], BackupRun(ident="1", error="no repository"), BackupRun(ident="2", running=True), BackupRun()):
        last[0] = run
        primary.run(10)
        seen.append(primary.problems())
    assert seen == [[], ["its restic backup has failed"], ["its restic backup has failed"], []]


def test_a_first_run_that_never_ends_is_reported(primary, monkeypatch):
    monkeypatch.setattr(RunRecord, "read", lambda record: BackupRun(ident="1", running=True))
    primary.set(since_unix_s=MIDNIGHT_S)
    primary.volume.backups = {"restic": 0}
    primary.run(10)
    assert primary.problems() == []
    primary.now_s += 3 * DAY_S
    primary.run(10)
    assert primary.problems() == ["its restic backup has never succeeded"]
