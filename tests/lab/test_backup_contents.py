"""What restic and rsync leave at their destinations. The second site is an sshd on this machine's loopback address.

These tests boot no lab, but they need root, and install the Debian packages that they use.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from fs.mount.snapshots import is_name, name_at
from hactl.backup import restic as restic_module
from hactl.backup.offsite import DirectorySite, VolumeSite
from hactl.backup.programs import BackupPrograms, Interrupted
from hactl.backup.progress import BackupMarkers
from hactl.backup.restic import CHECKED, INCOMPLETE, ResticRepository
from hactl.backup.settings import BackupSettings
from hactl.errors import HaError
from hwlab.cluster.setup import wait_until
from tests.lab.random_tree import RandomTree, allocated_bytes, describe

pytestmark = [pytest.mark.lab, pytest.mark.long]
ROUNDS, KEPT = 50, 3
SEED = int(os.environ.get("SEED", "1"))
PACKAGES = {"restic": "restic", "rsync": "rsync", "setfacl": "acl", "/usr/sbin/sshd": "openssh-server"}
HACTL = """\
import json, pathlib, subprocess, sys
verb, _, *words = sys.argv[3:]
top = pathlib.Path.cwd().parent
rows = json.loads((top / "rows").read_text()) if (top / "rows").exists() else []
if verb in ("hold", "release") and (top / "refuses-holds").exists():
    sys.exit(1)
if verb == "create":
    subprocess.run(["cp", "-a", ".", top / f"snapshot{len(rows)}"], check=True)
    rows.append({"name": f"snapshot{len(rows)}", "size_bytes": 1, "used_percent": 1, "mounted": False})
for row in rows:
    if verb in ("hold", "release") and row["name"] == words[0]:
        row["holds"] = words[2:] if verb == "hold" else []
(top / "new").write_text(json.dumps(rows))
(top / "new").rename(top / "rows")
print(json.dumps(rows))
"""
"""Stands in for `hactl volume snapshot` at the second site. test_backups.py uses the real one."""


@pytest.fixture(scope="module")
def ssh(tmp_path_factory):
    """Returns the settings that reach the sshd."""
    if missing := [package for program, package in PACKAGES.items() if not shutil.which(program)]:
        subprocess.run(["apt-get", "install", "--yes", "--no-install-recommends", *missing], check=True)
    home = tmp_path_factory.mktemp("sshd")
    for key in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / key], check=True)
    (home / "hactl").write_text(f"#!{sys.executable} -S\n{HACTL}")
    (home / "hactl").chmod(0o755)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    options = (
        *(f"ListenAddress 127.0.0.1:{port}", f"HostKey {home}/host", f"AuthorizedKeysFile {home}/user.pub"),
        *("StrictModes no", "PidFile none", "UsePAM no", "Subsystem sftp internal-sftp", "PasswordAuthentication no"),
        *("KexAlgorithms curve25519-sha256", f"SetEnv PATH={home}:{os.environ['PATH']} HOME={home}"),
    )
    (home / "config").write_text("\n".join(options) + "\n")
    Path("/run/sshd").mkdir(exist_ok=True)
    with subprocess.Popen(["/usr/sbin/sshd", "-D", "-e", "-f", home / "config"], stderr=subprocess.PIPE) as server:
        assert b"listening" in server.stderr.readline()
        server.stderr.close()
        yield BackupSettings(
            variables={"TARGET_HOSTS": f"127.0.0.1:1 root@127.0.0.1:{port}", "TARGET_KEEP": str(KEPT)},
            ssh_key=(home / "user").read_text(),
            known_hosts=f"[127.0.0.1]:{port} {(home / 'host.pub').read_text()}",
        )
        server.terminate()


class Destinations:
    """One of each kind, for the tree `files`."""

    def __init__(self, top: Path, ssh: BackupSettings) -> None:
        self.top, self.files, self.runs = top, top / "v1.snapshot", 0
        self.homes = {DirectorySite: top / "the site's $copies", VolumeSite: top / "site/v1"}
        for home in self.homes.values():
            home.mkdir(parents=True)
            (home / ".hactl-accepts-v1").touch()
        self.files.mkdir()
        variables = {
            "RESTIC_REPOSITORY": f"sftp://{ssh.variables['TARGET_HOSTS'].split()[1]}/{top}/repository",
            "RESTIC_PASSWORD": "it's $ecret",
            "RESTIC_CACHE_DIR": str(top / "cache"),
            "FORGET": f"--keep-last {KEPT}",
        }
        self.programs = BackupPrograms.of(replace(ssh, variables=ssh.variables | variables))
        self.markers = BackupMarkers(top, "restic")
        self.restic("init")

    def restic(self, *words) -> bytes:
        return self.programs.run([*self.programs.restic(), *map(str, words)], capture=True)

    def saved(self) -> list[str]:
        return [row["id"] for row in json.loads(self.restic("snapshots", "--json", "--no-lock"))]

    def make(self, kind):
        if kind is ResticRepository:
            return kind(programs=self.programs, volume="v1", markers=self.markers)
        return kind(programs=self.programs, volume="v1", home=str(self.homes[kind]), exports=b"/ *(ro)\n")

    def run(self, kind) -> str:
        self.runs += 1
        destination = self.make(kind)
        destination.open()
        destination.copy(self.files, name_at(time.time() + self.runs))
        return destination.maintain()

    def rows(self) -> list[dict]:
        return json.loads((self.top / "site/rows").read_text())

    def copies(self) -> list[Path]:
        return sorted(path for path in self.homes[DirectorySite].iterdir() if is_name(path.name))

    def newest(self, kind) -> Path:
        if kind is DirectorySite:
            return self.homes[kind] / "latest"
        if kind is VolumeSite:
            return self.top / "site" / self.rows()[-1]["name"]
        shutil.rmtree(self.top / "restored", ignore_errors=True)
        self.restic("restore", "--no-lock", "latest", "--target", self.top / "restored")
        return self.top / "restored" / self.files.relative_to("/")


@pytest.fixture
def sites(tmp_path, ssh):
    return Destinations(tmp_path, ssh)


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


@pytest.mark.parametrize("kind", [ResticRepository, VolumeSite, DirectorySite])
def test_the_copy_equals_its_snapshot_after_each_of_50_rounds_of_which_some_are_interrupted(sites, monkeypatch, kind):
    change, chance = RandomTree(sites.files, Random(SEED)), Random(-SEED - 1)
    attempt, interrupted, complete, calls = Interrupter(monkeypatch, chance), Counter(), [], ()
    for number in range(ROUNDS):
        if calls and chance.random() < 0.4:
            change(8)
            interrupted[attempt(lambda: sites.run(kind), calls)] += 1
            last, complete = complete[-1], [*complete, describe(sites.files)]
            assert describe(sites.newest(kind)) in (last, complete[-1]), f"seed {SEED}, interrupted round {number}"
        change(8)
        attempt(lambda: sites.run(kind))
        calls, newest = list(attempt.calls), sites.newest(kind)
        complete.append(describe(sites.files))
        assert describe(newest) == complete[-1], f"seed {SEED}, round {number}"
        assert all(describe(copy) in complete for copy in sites.copies()), f"seed {SEED}, round {number}"
        if kind is not ResticRepository:
            assert len(sites.copies()) <= KEPT and allocated_bytes(newest) < allocated_bytes(sites.files) + (1 << 20)
        if kind is VolumeSite:
            assert [row["name"] for row in sites.rows() if row.get("holds")] == [newest.name]
    print(f"seed {SEED}: {len(complete[-1])} entries at the end; interrupted in {dict(interrupted)}")
    assert interrupted["rsync"] + interrupted["restic backup"] >= 3
    if kind is ResticRepository:
        assert len(sites.saved()) == KEPT
        sites.restic("check", "--read-data")


@pytest.mark.parametrize("kind", [VolumeSite, DirectorySite])
@pytest.mark.parametrize("content", ["old", "new"])
def test_two_names_that_were_hard_links_become_two_files(sites, kind, content):
    (one := sites.files / "a").write_text("old")
    os.link(one, other := sites.files / "b")
    sites.run(kind)
    other.unlink()
    other.write_text(content)
    shutil.copystat(one, other)
    sites.run(kind)
    assert describe(sites.newest(kind)) == describe(sites.files)


@pytest.mark.parametrize("kind", [VolumeSite, DirectorySite])
def test_zeros_replace_data_although_size_and_time_stay(sites, kind):
    (file := sites.files / "#a").write_bytes(Random(1).randbytes(100))
    sites.run(kind)
    for content in (bytes(100), bytes(50) + b"a" * 50, bytes(77_796)):
        before = file.stat()
        file.write_bytes(content)
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        sites.run(kind)
        assert describe(sites.newest(kind)) == describe(sites.files)


@pytest.mark.parametrize("kind", [VolumeSite, DirectorySite])
def test_a_copy_that_lacks_a_file_does_not_count_although_rsync_has_succeeded(sites, kind, monkeypatch):
    (sites.files / "a").write_text("a")
    rsync = kind._rsync

    def omitting(site, files, below, *options, **more):
        return rsync(site, files, below, *options, *["--exclude=a"] * ("--dry-run" not in options), **more)

    monkeypatch.setattr(kind, "_rsync", omitting)
    with pytest.raises(HaError, match=r"differs from the snapshot after rsync: \S+ a$"):
        sites.run(kind)
    assert (sites.copies(), sites.rows() if kind is VolumeSite else []) == ([], [])


def test_unchanged_files_take_no_space_in_a_directory(sites):
    (sites.files / "a").write_text("same")
    sites.run(DirectorySite)
    sites.run(DirectorySite)
    first, second = sites.copies()
    assert (first / "a").samefile(second / "a") and (second / ".hactl-exports").read_text() == "/ *(ro)\n"


def test_the_links_of_an_interrupted_run_do_not_change_the_last_complete_copy(sites):
    (sites.files / "a").write_text("same")
    sites.run(DirectorySite)
    [copy], before = sites.copies(), describe(sites.files)
    subprocess.run(["cp", "-al", copy, copy.with_name(".hactl-incomplete")], check=True)
    (sites.files / "a").chmod(0o400)
    sites.run(DirectorySite)
    assert (describe(copy), describe(sites.newest(DirectorySite))) == (before, describe(sites.files))


@pytest.mark.parametrize("kind", [VolumeSite, DirectorySite])
def test_nothing_is_written_where_the_file_that_accepts_copies_is_missing(sites, kind):
    (sites.homes[kind] / ".hactl-accepts-v1").rename(sites.homes[kind] / ".hactl-accepts-v2")
    with pytest.raises(HaError, match=r"there is no file .*/\.hactl-accepts-v1"):
        sites.run(kind)
    assert os.listdir(sites.homes[kind]) == [".hactl-accepts-v2"]


def test_a_new_primary_ends_the_copy_of_the_former_one_which_cannot_publish_anything(sites):
    former = sites.make(DirectorySite)
    former.open()
    host, command = sites.programs.settings.hosts[1], former._command("echo begun; sleep 600")
    argv = [*sites.programs.ssh(host), host.login + host.name, command]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as left_behind:
        assert left_behind.stdout.readline() == b"begun\n"
        sites.run(DirectorySite)
        assert left_behind.wait(30) != 0
    with pytest.raises(HaError, match="another copy has begun"):
        former.copy(sites.files, name_at(1_900_000_000))
    assert len(sites.copies()) == 1


def test_a_second_site_without_holds_gets_its_copy_and_a_warning(sites):
    (sites.top / "site/refuses-holds").touch()
    (sites.files / "a").write_text("a")
    assert ["cannot hold" in sites.run(VolumeSite) for _ in range(2)] == [True, True]
    assert describe(sites.newest(VolumeSite)) == describe(sites.files)


@pytest.fixture
def unreadable(sites):
    """After one complete backup, the tree gets a file whose reads fail with EIO."""
    (sites.files / "a").write_text("a")
    sites.run(ResticRepository)
    (file := sites.files / "z").touch()
    subprocess.run(["mount", "--bind", f"/proc/{os.getpid()}/mem", file], check=True)
    yield sites.saved()
    with suppress(subprocess.CalledProcessError):
        subprocess.run(["umount", "--quiet", file], check=True)


def test_restic_is_stopped_before_it_saves_an_incomplete_snapshot(sites, unreadable, monkeypatch):
    monkeypatch.setattr(ResticRepository, "_forget", lambda self, saved: pytest.fail("it was saved"))
    with pytest.raises(HaError, match=r"would be incomplete: error: .*/z: input/output error"):
        sites.run(ResticRepository)
    assert sites.saved() == unreadable


def test_an_incomplete_snapshot_that_was_saved_is_forgotten_even_if_that_must_wait(sites, unreadable, monkeypatch):
    run = BackupPrograms.run

    def too_late(programs, argv, fatal=None, **options):
        return run(programs, argv, fatal=fatal and (lambda line: fatal(line) and False), **options)

    monkeypatch.setattr(BackupPrograms, "run", too_late)
    with pytest.raises(HaError, match="status 3"):
        sites.run(ResticRepository)
    assert sites.saved() == unreadable
    with reader(sites) as other, pytest.raises(HaError):
        sites.run(ResticRepository)
    assert len(sites.markers.listed(INCOMPLETE)) == 1 and other.returncode is not None
    sites.make(ResticRepository).open()
    assert (sites.saved(), sites.markers.listed(INCOMPLETE)) == (unreadable, [])


def reader(sites) -> subprocess.Popen:
    """Returns a restic that holds a lock until its input ends."""
    argv = [*sites.programs.restic(), "backup", "--stdin", "--host", "other"]
    process = subprocess.Popen(argv, stdin=subprocess.PIPE, env=sites.programs.environment)
    wait_until(lambda: [lock for lock in (sites.top / "repository/locks").iterdir() if len(lock.name) == 64], "a lock")
    return process


def test_a_live_lock_only_delays_the_upkeep_and_a_stale_one_is_removed(sites):
    (sites.files / "a").write_text("a")
    with reader(sites) as other:
        assert "is locked" in sites.run(ResticRepository)
        assert (len(sites.saved()), sites.markers.unix_s(CHECKED), other.poll()) == (1, None, None)
        other.kill()
    assert sites.run(ResticRepository) == ""
    assert sites.markers.unix_s(CHECKED) and not os.listdir(sites.top / "repository/locks")


def test_a_backup_from_a_wrong_clock_that_hides_the_new_one_is_named(sites):
    (sites.files / "a").write_text("a")
    sites.restic("backup", "--host", "v1", "--time", "2099-01-01 00:00:00", sites.files)
    [wrong] = sites.saved()
    assert sites.run(ResticRepository).endswith(f"later-dated {wrong[:8]}")


def test_the_weekly_check_finds_a_lost_pack_before_anything_is_pruned(sites):
    (sites.files / "a").write_bytes(Random(1).randbytes(1 << 20))
    for _ in range(KEPT):
        sites.run(ResticRepository)
    max((sites.top / "repository/data").glob("*/*"), key=os.path.getsize).unlink()
    sites.markers.set(CHECKED, time.time() - restic_module.CHECK_EVERY_S)
    for count in (KEPT + 1, KEPT + 2):
        with pytest.raises(HaError, match="repository contains errors"):
            sites.run(ResticRepository)
        assert len(sites.saved()) == count
