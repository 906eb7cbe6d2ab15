"""What restic and rsync leave at their destinations after random changes. These tests boot no lab, but need root."""

from __future__ import annotations

import json
import os
import shutil
import signal
import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from fs.mount.snapshots import name_at
from hactl.backup.destination import SourceSnapshot
from hactl.backup.programs import BackupPrograms, Interrupted
from hactl.backup.progress import BackupMarkers
from hactl.backup.restic import ResticRepository
from hactl.backup.settings import DAY_S
from tests.backup_tools import Sshd, make_repository
from tests.lab.random_tree import RandomTree, allocated_bytes, describe
from tests.second_site import KEPT, KINDS, Site

pytestmark = [pytest.mark.lab, pytest.mark.long]
ROUNDS = 50
SEED = int(os.environ.get("SEED", "1"))
CLOCK_STEPS_S = (*[DAY_S] * 12, 0, 1, -3600, 400 * DAY_S, -400 * DAY_S)


class Repository:
    """Backs up the tree `files`."""

    def __init__(self, top: Path, sshd: Sshd) -> None:
        self.top, self.files = top, top / "v1.snapshot"
        make_repository(top / "repository", password := "it's $ecret")
        place = sshd.repository(top / "repository")
        settings = sshd.settings(RESTIC_REPOSITORY=place, RESTIC_PASSWORD=password, FORGET=f"--keep-last {KEPT}")
        self.programs = BackupPrograms.of(settings)

    def restic(self, *words) -> bytes:
        return self.programs.run([*self.programs.restic(), *map(str, words)], capture=True)

    def run(self) -> None:
        destination = ResticRepository(programs=self.programs, volume="v1", markers=BackupMarkers(self.top, "restic"))
        destination.open()
        destination.copy(SourceSnapshot(name=name_at(time.time()), files=self.files, description=b"described"))
        destination.prune()

    def newest(self) -> Path:
        shutil.rmtree(self.top / "restored", ignore_errors=True)
        self.restic("restore", "--no-lock", "latest", "--host", "v1", "--target", self.top / "restored")
        return self.top / "restored" / self.files.relative_to("/")


class Interrupter:
    """Ends a run as SIGTERM does, at a random moment within one of its programs."""

    def __init__(self, monkeypatch, random: Random) -> None:
        self.random, self.calls, self.target = random, [], None
        run = BackupPrograms.run

        def timed(programs, argv, **options):
            if self.target and self.target[0] == len(self.calls):
                signal.setitimer(signal.ITIMER_REAL, self.target[1])
            self.calls.append(
                [argv[0] + " backup" * ("backup" in argv) + " -n" * ("--dry-run" in argv), time.monotonic()]
            )
            try:
                return run(programs, argv, **options)
            finally:
                self.calls[-1][1] = time.monotonic() - self.calls[-1][1]

        monkeypatch.setattr(BackupPrograms, "run", timed)

    def __call__(self, work, earlier=()) -> str | None:
        """`earlier` has the programs of a complete run. Returns the one that was interrupted."""
        self.calls, self.target = [], None
        if earlier:
            weights = [3 * len(earlier) if name in ("rsync", "restic backup") else 1 for name, _ in earlier]
            [place] = self.random.choices(range(len(earlier)), weights)
            self.target = place, earlier[place][1] * self.random.uniform(0.3, 0.95)
        before = signal.signal(signal.SIGALRM, self._interrupt)
        try:
            try:
                work()
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        except Interrupted:
            return self.calls[-1][0]
        finally:
            signal.signal(signal.SIGALRM, before)
            self.target = None
        return None

    def _interrupt(self, number, frame):
        raise Interrupted


def exact_rounds(destination: Repository | Site, run, monkeypatch):
    """Yields the descriptions of all snapshots so far after each complete run."""
    change, chance = RandomTree(destination.files, Random(SEED)), Random(-SEED - 1)
    attempt, interrupted, complete, calls = Interrupter(monkeypatch, chance), Counter(), [], ()
    for number in range(ROUNDS):
        if calls and chance.random() < 0.4:
            change(8)
            interrupted[attempt(run, calls)] += 1
            last, complete = complete[-1], [*complete, describe(destination.files)]
            assert describe(destination.newest()) in (last, complete[-1]), f"seed {SEED}, interrupted round {number}"
        change(10)
        attempt(run)
        calls = list(attempt.calls)
        complete.append(describe(destination.files))
        assert describe(destination.newest()) == complete[-1], f"seed {SEED}, round {number}"
        yield complete
    print(f"seed {SEED}: {len(complete[-1])} entries at the end; interrupted in {dict(interrupted)}")
    assert interrupted["rsync"] + interrupted["restic backup"] >= 3


def test_the_backup_equals_its_snapshot_after_each_of_50_rounds(tmp_path, sshd, restic, monkeypatch):
    repository = Repository(tmp_path, sshd)
    assert len(list(exact_rounds(repository, repository.run, monkeypatch))) == ROUNDS
    assert len(json.loads(repository.restic("snapshots", "--json", "--no-lock"))) == KEPT
    repository.restic("check", "--read-data")


@pytest.mark.parametrize("kind", KINDS)
def test_the_copy_equals_its_snapshot_after_each_of_50_rounds(tmp_path, sshd, tools, monkeypatch, kind):
    site, clock = Site(kind, tmp_path, sshd, monkeypatch), Random(SEED)

    def run():
        assert site.run(later_s=clock.choice(CLOCK_STEPS_S)).warning == ""

    for complete in exact_rounds(site, run, monkeypatch):
        copies = site.copies()
        assert len(copies) <= KEPT + (kind == "volume")
        assert all(describe(site.path(copy)) in complete for copy in copies)
        assert allocated_bytes(site.newest()) < allocated_bytes(site.files) + (1 << 20)
        if kind == "volume":
            assert site.holds() == {copies[-1].name: ["offsite"]}
