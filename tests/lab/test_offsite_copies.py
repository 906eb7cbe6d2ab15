"""What a real rsync leaves at a second site after odd changes and faults. These tests boot no lab, but need root."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from pathlib import Path
from random import Random

import pytest

from hactl.backup.destination import DestinationFull
from hactl.backup.offsite import transfer
from hactl.backup.offsite.reader import open_copies
from hactl.backup.offsite.record import CYCLE_S
from hactl.backup.offsite.site import SecondSite
from hactl.backup.programs import BackupPrograms, Interrupted, ProgramFailed, Stalled
from hactl.backup.progress import Progress
from hactl.backup.settings import DAY_S
from hactl.errors import HaError
from tests.lab.random_tree import allocated_bytes, describe, overwrite
from tests.second_site import KEPT, KINDS, Site, disk_at, own_mounts  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.usefixtures("own_mounts")]
only_directory, only_volume = (pytest.mark.parametrize("site", [kind], indirect=True) for kind in KINDS)
MB = 1 << 20


@pytest.fixture(params=KINDS)
def site(request, tmp_path, sshd, tools, monkeypatch):
    return Site(request.param, tmp_path, sshd, monkeypatch)


def assert_exact(site, later_s=DAY_S):
    copied = site.run(later_s)
    assert describe(site.newest()) == describe(site.files) and not copied.unreadable
    return copied


@pytest.mark.parametrize("content", ["old", "new"])
def test_two_names_that_were_hard_links_become_two_files(site, content):
    (one := site.files / "a").write_text("old")
    os.link(one, other := site.files / "b")
    site.run()
    other.unlink()
    other.write_text(content)
    shutil.copystat(one, other)
    assert_exact(site)


@pytest.mark.parametrize("unchanged", ["a", "z"])
def test_a_renamed_directory_puts_a_link_of_an_unchanged_file_where_a_similar_file_was(site, unchanged):
    for directory in ("m", "spare"):
        (site.files / directory).mkdir()
    (file := site.files / unchanged).write_text("new")
    os.link(file, site.files / "spare/file")
    (site.files / "m/file").write_text("old")
    shutil.copystat(file, site.files / "m/file")
    site.run()
    (site.files / "m").rename(site.files / "former")
    (site.files / "spare").rename(site.files / "m")
    assert_exact(site)


def test_zeros_replace_data_although_size_and_time_stay(site):
    (file := site.files / "#a").write_bytes(Random(1).randbytes(100))
    site.run()
    for content in (bytes(100), bytes(50) + b"a" * 50, bytes(77_796)):
        overwrite(file, content)
        assert_exact(site)


def test_zeros_replace_what_somebody_has_written_at_the_second_site(site):
    (site.files / "a").write_bytes(bytes(50) + b"a" * 50)
    site.run()
    (site.previous() / "a").write_bytes(b"b" * 100)
    assert_exact(site)


def test_a_sparse_file_keeps_its_holes_when_its_mode_changes(site):
    (directory := site.files / "images").mkdir()
    os.setxattr(directory, "user.a", b"1")
    with open(file := directory / "image", "wb") as image:
        image.write(b"a")
        image.truncate(30 * MB)
    site.run()
    file.chmod(0o400)
    assert_exact(site)
    assert allocated_bytes(site.newest()) < MB


def test_a_change_within_the_tick_of_the_snapshot_is_copied(site):
    """The file system stores whole seconds, and debugfs puts the second change into the second of the first."""
    with disk_at(site.files, 16, "-I", "128") as disk:
        (file := site.files / "a").write_text("old")
        before = file.stat()
        site.now_s = before.st_ctime
        site.run(later_s=0)
        overwrite(file, b"new")
        disk.debugfs(f"set_inode_field a ctime @{int(before.st_ctime)}")
        assert file.stat().st_ctime_ns == before.st_ctime_ns
        assert_exact(site)


@pytest.mark.parametrize("difference", ["generation", "clock"])
def test_a_file_with_the_same_path_inode_size_and_times_is_copied(site, difference):
    with disk_at(site.files, 16, "-I", "128") as disk:
        (file := site.files / "a").write_text("old")
        before = file.stat()
        site.run_every(60)
        site.run()
        overwrite(file, b"new")
        disk.debugfs(f"set_inode_field a ctime @{int(before.st_ctime)}")
        if difference == "generation":
            disk.debugfs("set_inode_field a generation 7")
        assert_exact(site, later_s=-3600 if difference == "clock" else 60)


def interrupt(site, monkeypatch):
    def stop(self):
        raise Interrupted

    with monkeypatch.context() as patch, pytest.raises(Interrupted):
        patch.setattr(SecondSite, "_separate_links", stop)
        site.run()


def run_of_0_5_0(site, monkeypatch):
    """It ignores the record, and leaves a copy without a description."""
    (site.previous() / ".hactl-exports").write_text("/ *(ro)\n")
    (site.previous() / ".hactl-description").unlink()


DOUBTS = {
    "restore": lambda site, _: setattr(site, "lineage", "second"),
    "interruption": interrupt,
    "accepting again": lambda site, _: site.accept(),
    "0.5.0": run_of_0_5_0,
    "no record": lambda site, _: (site.home / ".hactl-record").unlink(),
}


def test_all_checksums_are_compared_after_each_reason_for_doubt_and_not_otherwise(site, monkeypatch):
    for number in range(5):
        (site.files / str(number)).write_text("right")
    site.run_every(60)
    site.run()
    for name, doubt in DOUBTS.items():
        for number in range(5):
            overwrite(site.previous() / str(number), b"wrong")
        site.run()
        assert describe(site.newest()) != describe(site.files), name
        doubt(site, monkeypatch)
        site.run()
        assert describe(site.newest()) == describe(site.files), name


def test_silent_damage_is_repaired_and_reported_within_one_cycle(site):
    for number in range(40):
        (site.files / str(number)).write_text("right")
    os.link(site.files / "0", site.files / "link")
    site.run_every(CYCLE_S // 3)
    site.run()
    for number in range(40):
        overwrite(site.previous() / str(number), b"wrong")
    warnings = [site.run().warning for _ in range(3)]
    assert describe(site.newest()) == describe(site.files)
    assert sum(int(warning.split()[0]) for warning in warnings) == 40 and assert_exact(site).warning == ""


def test_a_copy_that_lacks_a_file_does_not_count_although_rsync_has_succeeded(site, monkeypatch):
    (site.files / "a").write_text("a")
    rsync = transfer.Transfer._rsync

    def omitting(self, options, *more):
        return rsync(self, [*options, *["--exclude=a"] * ("--dry-run" not in options)], *more)

    monkeypatch.setattr(transfer.Transfer, "_rsync", omitting)
    with pytest.raises(HaError, match=r"differs from the snapshot after rsync: \S+ a$"):
        site.run()
    assert site.copies() == []


@only_directory
def test_unchanged_files_take_no_space_and_a_name_is_not_used_twice(site):
    (site.files / "a").write_text("same")
    site.run()
    site.run(later_s=0)
    first, second = map(site.path, site.copies())
    assert (first / "a").samefile(second / "a") and (second / ".hactl-exports").read_text() == "/ *(ro)\n"


@only_directory
def test_the_links_of_an_interrupted_run_do_not_change_the_last_complete_copy(site):
    (site.files / "a").write_text("same")
    site.run()
    copy, before = site.newest(), describe(site.files)
    subprocess.run(["cp", "-al", copy, copy.with_name(".hactl-incomplete")], check=True)
    (site.files / "a").chmod(0o400)
    assert_exact(site)
    assert describe(copy) == before


def test_nothing_is_written_where_the_file_that_accepts_copies_is_missing(site):
    (site.home / ".hactl-accepts-v1").rename(site.home / ".hactl-accepts-v2")
    with pytest.raises(HaError, match=r"there is no file .*/\.hactl-accepts-v1"):
        site.run()
    assert os.listdir(site.home) == [".hactl-accepts-v2"]


@only_directory
def test_a_new_primary_ends_the_copy_of_the_former_one_which_cannot_publish_anything(site):
    former = site.opened()
    with subprocess.Popen(former.shell.ssh("echo begun; sleep 600"), stdout=subprocess.PIPE) as left_behind:
        assert left_behind.stdout.readline() == b"begun\n"
        site.run()
        assert left_behind.wait(30) != 0
    with pytest.raises(HaError, match="another copy has begun"):
        former.copy(site.snapshot())
    assert len(site.copies()) == 1


@only_directory
def test_a_second_site_that_reads_in_silence_is_not_taken_for_hung(site):
    site.programs = BackupPrograms.of(site.settings, progress=Progress(patience_s=4))
    shell, began = site.opened().shell, time.monotonic()
    shell.run("while [ $SECONDS -lt 10 ]; do read -r _ </proc/uptime; sleep 0.1; done")
    assert time.monotonic() - began > 8
    with pytest.raises(Stalled):
        shell.run("exec sleep 30")


@only_volume
def test_a_second_site_without_holds_gets_a_warning_and_keeps_its_last_complete_copy(site):
    site.home.with_name("refuses-holds").touch()
    assert "cannot hold" in assert_exact(site).warning
    [complete] = site.copies()
    deep_tree(site.files)
    for _ in range(KEPT + 1):
        assert "cannot hold" in site.run().warning
    assert site.copies()[0] == complete and [copy.complete for copy in site.copies()] == [True, False, False]


def deep_tree(root: Path) -> bytes:
    """Returns a directory with files whose names reach from just below PATH_MAX to far beyond it."""
    path = b"deep"
    while (missing := 4096 - 100 - len(bytes(root) + b"/" + path)) > 0:
        path += b"/" + b"d" * min(200, max(1, missing - 1))
    os.makedirs(bytes(root) + b"/" + path)
    script = "for n in $(seq 80 255); do echo $n >$(printf %0${n}d 0); done; d=$(printf %0250d 1); mkdir -p $d/$d/$d"
    subprocess.run(["bash", "-ec", script], cwd=bytes(root) + b"/" + path, check=True)
    return path


def test_paths_beyond_the_limit_are_named_and_all_others_are_saved(site):
    (site.files / "a").write_text("a")
    (site.files / "z").write_text("z")
    site.run()
    [complete], before = site.copies(), describe(site.files)
    deep = deep_tree(site.files)
    room = 4096 - len(bytes(site.files) + b"/" + deep + b"/")
    too_long = {deep + b"/" + name for name in os.listdir(bytes(site.files) + b"/" + deep) if len(name) >= room}
    (site.files / "z").unlink()
    for night in range(KEPT + 1):
        (site.files / "a").write_text(str(night))
        assert set(map(os.fsencode, site.run().unreadable)) == too_long
    reader = open_copies(site.programs, "v1")
    assert reader.copies()[0] == complete and [copy.complete for copy in reader.copies()[1:]] == [False] * KEPT
    assert describe(site.path(complete)) == before
    if site.kind == "directory":
        assert (site.home / "latest").resolve() == site.path(complete)
    else:
        assert site.holds() == {complete.name: ["offsite"], reader.copies()[-1].name: ["offsite-incomplete"]}
    with reader.opened(reader.copies()[-1]) as files:
        assert files.lacks() == dict.fromkeys(too_long, "File name too long")
        files.fetch(b"", back := site.top / "back")
    for path in too_long:
        subprocess.run([b"rm", b"-r", os.path.basename(path)], cwd=bytes(site.files) + b"/" + deep, check=True)
    files_only = ({path: facts for path, facts in describe(top).items() if path != deep} for top in (back, site.files))
    assert next(files_only) == next(files_only) and len(os.listdir(bytes(back) + b"/" + deep)) == room - 80
    shutil.rmtree(site.files / "deep")
    assert_exact(site)
    assert [copy.complete for copy in site.copies()][-KEPT:] == [False, False, True]


ODD_NAME = b'a "file"\n[*] \\#123 \xff\xc3\xa9 '


@pytest.mark.parametrize("state", ["new", "changed unseen", "unchanged"])
def test_a_file_with_a_bad_block_is_named_with_all_its_links_and_all_others_are_saved(site, state):
    site.run_every(CYCLE_S)
    with disk_at(site.files, 32, "-O", "^extent,^64bit") as disk:
        bad = site.files / "bad"
        for name in ("a", "z", "bad")[: 2 if state == "new" else 3]:
            (site.files / name).write_bytes(Random(name).randbytes(MB))
        if state != "new":
            os.link(bad, site.files / os.fsdecode(ODD_NAME))
        site.run()
        [complete], before = site.copies(), describe(site.files)
        if state == "new":
            bad.write_bytes(Random(1).randbytes(MB))
            os.link(bad, site.files / os.fsdecode(ODD_NAME))
        elif state == "changed unseen":
            overwrite(bad, Random(1).randbytes(MB))
        (site.files / "z").write_text("changed")
        expected = {path: facts for path, facts in describe(site.files).items() if path not in (b"bad", ODD_NAME)}
        # The file's first block becomes its table of further blocks, and has only impossible numbers.
        disk.debugfs(f"set_inode_field bad block[IND] {disk.debugfs('bmap bad 0').strip()}")
        for _ in range(2):
            assert site.run().unreadable == (os.fsdecode(ODD_NAME), "bad")
            assert describe(site.newest()) == expected
        assert [copy.complete for copy in site.copies()] == [True, False, False]
        assert describe(site.path(complete)) == before


def test_a_damaged_directory_and_a_damaged_inode_are_named(site):
    with disk_at(site.files, 16) as disk:
        (site.files / "directory").mkdir()
        for name in ("a", "directory/file", "inode", "z"):
            (site.files / name).write_text(name)
        site.run()
        (site.files / "a").unlink()
        disk.debugfs("set_inode_field inode block[0] 0")
        disk.debugfs("set_inode_field directory block[0] 0")
        assert site.run().unreadable == ("directory", "inode")
        assert sorted(describe(site.newest())) == [b"lost+found", b"z"]


@only_directory
def test_a_full_directory_gives_up_its_oldest_copies_but_none_in_vain(site):
    site.settings.variables["TARGET_KEEP"] = "14"
    (site.files / "same").write_text("right")
    site.run_every(60)
    with disk_at(site.home, 48, "-O", "^has_journal"):
        site.accept()
        for night in range(8):
            (site.files / "a").write_bytes(Random(night).randbytes(10 * MB))
            assert_exact(site)
            assert len(site.copies()) == min(night + 1, 4)
        kept = site.copies()
        (site.files / "huge").write_bytes(Random(9).randbytes(40 * MB))
        with pytest.raises(DestinationFull, match="No space left on device"):
            site.run()
        assert site.copies() == kept
        os.truncate(site.files / "huge", 25 * MB)
        assert_exact(site)
        assert site.copies()[:-1] == kept[-1:]
        (site.files / "a").write_bytes(Random(10).randbytes(10 * MB))
        kept, before = site.copies()[-1:], describe(site.newest())
        with pytest.raises(DestinationFull):
            site.run()
        assert site.copies()[-1:] == kept and describe(site.newest()) == before


def test_a_site_that_a_failed_copy_has_filled_recovers_once_the_files_fit(site):
    with disk_at(site.home, 32, "-O", "^has_journal"):
        site.accept()
        for directory in ("a", "z"):
            (site.files / directory).mkdir()
        site.run()
        for number in range(40):
            (site.files / f"z/{number}").write_bytes(Random(number).randbytes(MB))
        with pytest.raises(DestinationFull):
            site.run()
        assert len(site.copies()) == 1
        shutil.rmtree(site.files / "z")
        (site.files / "z/below").mkdir(parents=True)
        (site.files / "a/file").write_bytes(Random(1).randbytes(20 * MB))
        assert_exact(site)


@only_directory
def test_an_attribute_that_the_second_site_cannot_store_costs_no_old_copy(site):
    with disk_at(site.files, 16, "-O", "ea_inode"), disk_at(site.home, 16):
        site.accept()
        (site.files / "a").touch()
        for _ in range(2):
            site.run()
        os.setxattr(site.files / "a", "user.large", bytes(10_000))
        with pytest.raises(ProgramFailed, match="No space left on device"):
            site.run()
        assert len(site.copies()) == 2
