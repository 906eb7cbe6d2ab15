"""Runs with the real restic of Debian 12 and 13. tests/lab/test_restic_runs.py has the longer ones."""

import json
import os
import subprocess
from contextlib import contextmanager
from random import Random

import pytest

from hactl.backup import catalog
from hactl.backup.programs import BackupPrograms
from hactl.backup.restic import DOUBTED, ResticRepository
from hactl.backup.settings import DAY_S
from hwlab.cluster.setup import wait_until
from tests.backup_tools import make_repository
from tests.hactl.backup.primary import MIDNIGHT_S, Primary

RUN = "volume backup run v1 restic"


class Site(Primary):
    def __init__(self, top, monkeypatch, name="v1") -> None:
        def destination(programs, markers):
            return ResticRepository(programs=programs, volume=name, markers=markers)

        super().__init__(top, monkeypatch, destination, name)
        self.repository, self.sshd = top / "disk/repository", None
        self.keep(2)
        self.write("a")

    def keep(self, count: int) -> None:
        repository = self.sshd.repository(self.repository) if self.sshd else str(self.repository)
        variables = {
            "RESTIC_REPOSITORY": repository,
            "RESTIC_PASSWORD": "it's $ecret",
            "FORGET": f"--keep-last {count}",
        }
        keys = {"ssh_key": self.sshd.key, "known_hosts": self.sshd.known_hosts} if self.sshd else {}
        self.set(variables=variables, since_unix_s=MIDNIGHT_S, **keys)

    def write(self, name: str, size: int = 100_000) -> None:
        (self.files / name).write_bytes(Random(f"{self.name}{name}{self.now_s}").randbytes(size))

    def restic(self, *words) -> bytes:
        programs = BackupPrograms.of(self.settings)
        return programs.run([*programs.restic(), *map(str, words)], capture=True)

    def backups(self) -> list[catalog.ResticBackup]:
        return catalog.backups(self.restic("snapshots", "--json", "--no-lock"))

    def days(self) -> list[str]:
        """A question mark follows an incomplete backup."""
        own = (each for each in self.backups() if each.volume == self.name)
        return [f"{(each.unix_s - MIDNIGHT_S) / DAY_S:.0f}" + "?" * (not each.complete) for each in own]

    def packs(self) -> list:
        return sorted((self.repository / "data").glob("*/*"), key=os.path.getsize)

    def spoil_pack(self):
        """Returns its file and its former contents."""
        (pack := self.packs()[-1]).chmod(0o600)
        pack.write_bytes(bytes(100) + (contents := pack.read_bytes())[100:])
        return pack, contents

    def add_long_path(self) -> None:
        script = "for n in $(seq 17); do mkdir $1; cd -P $1; done; echo deep >file"
        subprocess.run(["bash", "-ec", script, "bash", "d," * 125], cwd=self.files, check=True)

    def remove_long_path(self) -> None:
        subprocess.run(["rm", "-r", "d," * 125], cwd=self.files, check=True)

    @contextmanager
    def other_backup(self):
        """Yields a restic that holds a lock."""
        argv, environment = (
            ["restic", "backup", "--stdin", "--host", "other"],
            BackupPrograms.of(self.settings).environment,
        )
        with subprocess.Popen(argv, stdin=subprocess.PIPE, env=environment) as process:
            wait_until(lambda: list((self.repository / "locks").glob("?" * 64)), "a lock", 60, 0.02)
            yield process
            process.kill()


@pytest.fixture
def site(tmp_path, monkeypatch, restic):
    made = Site(tmp_path, monkeypatch)
    make_repository(made.repository, "it's $ecret")
    with made.loop:
        yield made


def test_a_file_that_cannot_be_read_is_named_and_its_backups_displace_no_complete_one(site):
    site.keep(1)
    site.nights(1)
    site.add_long_path()
    site.write("z")
    site.nights(2)
    assert site.days() == ["0", "2?"] and len(json.loads(site.restic("snapshots", "--json"))) == 2
    newest = site.backups()[-1]
    assert (newest.lacks, newest.lacks_count) == (((("d," * 125 + "/") * 2)[:500],), 1)
    assert site.restic("dump", newest.id, site.files / "z") == (site.files / "z").read_bytes()
    assert site.codes() == ["backup-incomplete"] and "d,d," in site.problems()[0].text
    site.remove_long_path()
    site.take_step("backup-incomplete")
    assert (site.days(), site.codes(), site.markers.listed(DOUBTED)) == (["3"], [], [])


def test_an_error_is_a_sentence_of_restic(site):
    (site.repository / "config").unlink()
    error = site.hactl(RUN, exit_code=1)
    assert "Fatal: " in error and "config" in error and "{" not in error


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ("restore latest --target /a", "restore --host=v1 latest --target /a"),
        ("--no-lock dump latest:/srv /a", "--no-lock dump --host=v1 latest:/srv /a"),
        ("restore latest --host v2", "restore latest --host v2"),
        ("restore 12ab", "restore 12ab"),
        ("snapshots", "snapshots"),
    ],
)
def test_latest_is_the_last_complete_backup_of_the_volume_that_is_named(given, used):
    assert catalog.for_volume(tuple(given.split()), "v1") == tuple(used.split())
