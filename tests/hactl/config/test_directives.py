"""Directives survive a restart, also on a full disk, and their secrets stay in one file."""

import asyncio
import json

import pytest

from hactl.backup.settings import BackupSettings
from hactl.config.directive_store import Directives
from hactl.config.directives import MAINTENANCE, NO_DIRECTIVE, Directive, fence_of
from hactl.config.orders import Fence
from hactl.file_thread import FileThread
from nodewatch.consensus import _reserved_file
from tests.nodewatch.consensus.test_reserved_file import fill, small_disk  # noqa: F401

BACKUP = "backup restic u"
SECRET = BackupSettings(ssh_key="s3cret").stored()


def opened(directory):
    return Directives(directory, FileThread(), secret=("backup ",))


def holders(directory):
    return {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir() if "s3cret" in path.read_text()}


def write_as_0_5_0(directory, directives):
    (directory / "directives.json").write_text(json.dumps({key: each.record() for key, each in directives.items()}))


def test_an_order_is_stored_on_a_full_disk(small_disk):  # noqa: F811
    async def scene():
        directives = opened(small_disk)
        await directives.reserve()
        fill(small_disk)
        issued = directives.issue(fence_of(2), Fence(power=True).stored(), term=3)
        await directives.store()
        return issued

    assert asyncio.run(scene()) == opened(small_disk)[fence_of(2)]


def test_a_leader_that_restarted_within_its_term_numbers_above_what_it_forgot(tmp_path):
    before, after = opened(tmp_path), opened(tmp_path)
    forgotten = [before.issue(fence_of(2), Directive(on=True), term=3) for _ in range(2)][-1]
    assert after.issue(fence_of(2), Directive(), term=3, base=5000) > forgotten


def test_the_secrets_of_release_0_5_0_move_to_a_file_that_only_root_can_read(tmp_path):
    write_as_0_5_0(tmp_path, known := {BACKUP: SECRET, MAINTENANCE: Directive(on=True)})
    directives = opened(tmp_path)
    assert not directives.are_stored
    asyncio.run(directives.store())
    assert holders(tmp_path) == {"secrets.json": 0o600}
    assert (opened(tmp_path).known, opened(tmp_path).are_stored) == (known, True)


class Crash(BaseException):
    pass


@pytest.mark.parametrize("failure", [Crash, OSError])
@pytest.mark.parametrize("name", ["secrets.json", "directives.json"])
def test_a_failure_at_either_file_loses_nothing_and_the_next_start_finishes(tmp_path, monkeypatch, name, failure):
    async def result(files, write):
        return write()

    def write(path, text, **options):
        if path.name == name:
            raise failure
        shipped(path, text, **options)

    shipped = _reserved_file.write
    monkeypatch.setattr(FileThread, "result", result)
    write_as_0_5_0(tmp_path, known := {BACKUP: SECRET, MAINTENANCE: Directive(on=True)})
    with monkeypatch.context() as patches, pytest.raises(failure):
        patches.setattr(_reserved_file, "write", write)
        asyncio.run(opened(tmp_path).store())
    restarted = opened(tmp_path)
    assert restarted.known == known
    asyncio.run(restarted.store())
    assert (holders(tmp_path), opened(tmp_path).known) == ({"secrets.json": 0o600}, known)


def test_an_order_is_written_although_the_file_for_secrets_cannot_be(tmp_path):
    write_as_0_5_0(tmp_path, {BACKUP: SECRET})
    (tmp_path / "secrets.json.spare").mkdir()
    (directives := opened(tmp_path)).issue(MAINTENANCE, Directive(on=True), 1)
    with pytest.raises(OSError):
        asyncio.run(directives.store())
    assert opened(tmp_path).known == directives.known and not directives.are_stored


@pytest.mark.parametrize("length", [1, 3000])
def test_a_removed_password_is_in_no_file(tmp_path, length):
    directives = opened(tmp_path)
    for directive, files in ((BackupSettings(ssh_key="s3cret" * length).stored(), 1), (NO_DIRECTIVE, 0)):
        directives.issue(BACKUP, directive, 1)
        asyncio.run(directives.store())
        assert len(holders(tmp_path)) == files


def test_a_password_that_was_removed_during_a_downgrade_is_erased_after_the_upgrade(tmp_path):
    (directives := opened(tmp_path)).issue(BACKUP, SECRET, 1)
    asyncio.run(directives.store())
    write_as_0_5_0(tmp_path, {BACKUP: Directive(term=2)})
    asyncio.run(opened(tmp_path).store())
    assert (holders(tmp_path), opened(tmp_path)[BACKUP]) == ({}, Directive(term=2))


def test_a_damaged_file_keeps_no_removed_password(tmp_path):
    (tmp_path / "directives.json").write_text('{"s3cret')
    (directives := opened(tmp_path)).learn({BACKUP: Directive(term=2)})
    asyncio.run(directives.store())
    assert holders(tmp_path) == {}


def test_a_password_that_an_earlier_release_left_in_the_spare_is_erased_at_the_start(tmp_path):
    (tmp_path / "directives.json").write_text("{}")
    (spare := tmp_path / "directives.json.spare").write_text("s3cret".ljust(8192))
    asyncio.run(opened(tmp_path).reserve())
    assert spare.read_text().split() == [] and spare.stat().st_size == 8192


def test_a_duration_is_counted_once_by_whichever_nodes_run(tmp_path):
    first, second = opened(tmp_path), opened(tmp_path)
    first.issue(MAINTENANCE, Directive(on=True).lasting(7_200_000, now_unix_ms=5), 1)
    versions = set()
    for now_ms in range(0, 3_600_001, 1000):
        first.count_time(now_ms)
        versions.add(first[MAINTENANCE])
    assert first.counted(MAINTENANCE, 3_600_000).left_ms(10**13) == 3_600_000 and len(versions) < 100
    second.learn(first.known)
    for now_ms, is_on in ((0, True), (3_599_000, True), (3_660_000, False)):
        second.count_time(77_000_000 + now_ms)
        assert second[MAINTENANCE].in_force(0) == second[MAINTENANCE].in_force(10**13) == is_on


def test_a_directive_of_release_0_5_0_expires_by_the_wall_clock():
    assert [Directive(on=True, until_unix_ms=5).in_force(now_ms) for now_ms in (4, 5)] == [True, False]
