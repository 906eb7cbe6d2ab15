"""Runs with the real restic of Debian 12 and 13. These tests boot no lab, but they take long, and some need root."""

import json
import os
import re
import subprocess
from dataclasses import replace

import pytest

from hactl.backup import steps
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.progress import BackupMarkers
from hactl.backup.restic import ResticRepository
from hactl.backup.settings import BackupSettings
from hactl.backup.steps import Step
from hwlab.cluster.setup import wait_until
from tests.backup_tools import make_repository
from tests.hactl.backup.primary import Killed
from tests.hactl.backup.test_restic import RUN, Site, site

pytestmark = [pytest.mark.lab, pytest.mark.long]
__all__ = ["site"]


def test_the_backups_of_release_0_5_expire_with_the_later_ones_which_have_a_description(site):
    site.restic("backup", "--host", "v1", "--time", "2024-10-03 00:00:00", site.files)
    site.nights(1)
    old, new = json.loads(site.restic("snapshots", "--json"))
    assert new["parent"] == old["id"] and site.restic("dump", "latest", site.top / "v1.description") == b"the exports"
    site.nights(1)
    assert (site.days(), site.codes()) == (["0", "1"], [])


def test_the_unmarked_snapshot_of_a_killed_run_is_disowned_although_the_repository_is_locked(site, monkeypatch):
    site.add_long_path()
    save = ResticRepository._save

    def killed(*arguments):
        save(*arguments)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(ResticRepository, "_save", killed)
        site.pass_time(10)
    site.move()
    with site.other_backup():
        site.pass_time(20)
        assert site.days() == ["0?"]


def test_damage_stops_the_pruning_until_the_documented_repair_and_a_check_of_all_data(site, restic):
    site.keep(1)
    site.nights(1)
    pack, _ = site.spoil_pack()
    assert "is damaged" in site.hactl(f"{RUN} --check", exit_code=1)
    site.move()
    site.nights(1)
    assert site.codes() == ["backup-damaged"] and len(site.days()) == 2
    site.store.forget()  # The restore of a snapshot has the same effect.
    site.nights(1)
    assert site.codes() == ["backup-damaged"] and len(site.days()) == 3
    pack.unlink()
    site.restic("rebuild-index")
    site.take_step("backup-damaged")
    assert (site.codes(), site.days(), len(json.loads(site.restic("snapshots", "--json")))) == ([], ["3"], 1)
    assert site.restic("dump", "latest", site.files / "a") == (site.files / "a").read_bytes()


def test_a_volume_does_not_prune_what_the_check_of_another_has_found_damaged(site, monkeypatch):
    site.nights(1)
    pack, contents = site.spoil_pack()
    site.hactl(f"{RUN} --check", exit_code=1)
    pack.write_bytes(contents)
    other = Site(site.top, monkeypatch, "v2")
    with other.loop:
        other.nights(1)
        assert other.codes() == ["backup-damaged"]
        other.take_step("backup-damaged")
        assert (other.codes(), other.days(), site.days()) == ([], ["0", "1"], ["0", "1"])


def test_the_backup_of_another_volume_delays_only_the_upkeep_and_its_stale_lock_is_removed(site):
    with site.other_backup():
        assert "has locked the repository" in site.hactl(RUN)
    site.pass_time(120, look_s=60)
    assert site.store.read(site.settings).prune.done_unix_s and not os.listdir(site.repository / "locks")
    assert (site.days(), site.codes()) == (["0"], [])


def test_a_copy_waits_for_the_exclusive_lock_of_another_volume(site, monkeypatch):
    argv, environment = ["restic", "check", "--read-data"], BackupPrograms.of(site.settings).environment
    os.mkfifo(blocker := site.repository / "index" / ("0" * 64))
    with subprocess.Popen(argv, env=environment) as checker:
        wait_until(lambda: list((site.repository / "locks").glob("?" * 64)), "a lock", 60, 0.02)

        def end_check(seconds):
            checker.kill()
            checker.wait()
            blocker.unlink()

        monkeypatch.setattr("hactl.backup.restic.time.sleep", end_check)
        try:
            site.hactl(RUN)
        finally:
            checker.kill()
    assert site.days() == ["0"] and not blocker.exists()


@pytest.mark.parametrize("backend", ["local", "sftp"])
def test_a_full_repository_keeps_no_failed_upload_and_recovers_with_a_shorter_policy(site, sshd, backend):
    site.sshd = sshd if backend == "sftp" else None
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3600k", "none", site.repository.parent], check=True)
    try:
        make_repository(site.repository, "it's $ecret")
        site.keep(5)
        for _ in range(3):
            site.write("a", 1 << 20)
            site.nights(1)
        site.write("a", 1 << 20)
        before = site.packs()
        assert "the repository is full" in site.hactl(RUN, exit_code=1)
        assert (site.days(), site.packs()) == (["0", "1", "2"], before)
        site.keep(2)
        site.take_step("backup-failed")
        assert (site.days(), site.codes()) == (["2", "3"], [])
    finally:
        subprocess.run(["umount", site.repository.parent], check=True)


def test_a_backup_from_a_wrong_clock_that_hides_the_new_one_is_named(site):
    site.restic("backup", "--host", "v1", "--time", "2099-01-01 00:00:00", site.files)
    [wrong] = site.backups()
    assert f"later-dated {wrong.id[:8]}" in site.hactl(RUN)


def test_a_file_whose_reads_fail_leaves_no_upload_behind(site):
    (file := site.files / "z").touch()
    subprocess.run(["mount", "--bind", f"/proc/{os.getpid()}/mem", file], check=True)
    try:
        site.write("a", 1 << 20)
        for _ in range(3):
            assert "the last copy lacks what could not be read: z." in site.hactl(RUN, exit_code=1)
            site.now_s += 1
    finally:
        subprocess.run(["umount", file], check=True)
    assert [each.lacks for each in site.backups()] == [("z",)] * 2
    assert sum(map(os.path.getsize, site.packs())) < 1.1 * (1 << 20)


def test_the_error_of_a_refused_login_has_the_words_of_ssh(site, sshd):
    site.sshd = replace(sshd, host=sshd.host.replace("root", "stranger"))
    site.keep(1)
    assert "Permission denied" in site.hactl(RUN, exit_code=1).splitlines()[-1]


def test_the_runbook_removes_an_earlier_backup_whose_data_is_lost(site, capfd):
    site.keep(5)
    site.nights(1)
    pack, _ = site.spoil_pack()
    site.write("a")
    site.hactl(f"{RUN} --check", exit_code=1)
    with pytest.raises(ProgramFailed):
        site.restic("check", "--read-data")
    assert pack.name[:8] in capfd.readouterr().err
    pack.unlink()
    site.restic("rebuild-index")
    [tree] = set(re.findall(r"error for tree (\w+)", site.hactl(RUN, exit_code=1)))
    [lost] = re.findall(r"in snapshot (\w+)", site.restic("find", "--tree", tree).decode())
    site.restic("forget", lost)
    site.take_step("backup-damaged")
    assert (site.codes(), set(site.days())) == ([], {"1"})


@pytest.mark.parametrize("is_full_at_first", [False, True])
def test_the_outcomes_follow_a_full_volume(tmp_path, is_full_at_first):
    (root := tmp_path / "v1").mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", tmp_path / "image", "8M"], check=True)
    subprocess.run(["mount", "-o", "loop", tmp_path / "image", root], check=True)
    first, second = (OutcomeStore(BackupMarkers(root, "restic"), tmp_path / node, 1) for node in ("n1", "n2"))
    settings = BackupSettings()
    try:
        if not is_full_at_first:
            first.settle(settings, 1)
        subprocess.run(["dd", "if=/dev/zero", f"of={root}/filler", "bs=4k", "conv=fsync"], check=False)
        first.change(settings, lambda before: steps.damaged(steps.failed(before, Step.COPY, "down", 2), "bad", 2))
        found = second.read(settings)
    finally:
        subprocess.run(["umount", root], check=True)
    lost = "the details could not be stored, because the volume was full"
    assert (found.copy.error, found.damage) == ((lost, lost) if is_full_at_first else ("down", "bad"))
