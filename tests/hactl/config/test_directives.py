"""Directives survive a restart, also on a full disk."""

import asyncio

import pytest

from hactl.config.directives import MAINTENANCE, Directive, Directives, fence_of
from hactl.file_thread import FileThread
from tests.nodewatch.consensus.test_reserved_file import fill, small_disk  # noqa: F401


def test_an_order_is_stored_on_a_full_disk(small_disk):  # noqa: F811
    path = small_disk / "directives.json"

    async def scene():
        directives = Directives(path, FileThread())
        await directives.reserve()
        fill(small_disk)
        issued = directives.issue(fence_of(2), Directive(on=True, power=True), term=3)
        await directives.store()
        return issued

    assert asyncio.run(scene()) == Directives(path, FileThread())[fence_of(2)]


def test_a_leader_that_restarted_within_its_term_numbers_above_what_it_forgot(tmp_path):
    before, after = (Directives(tmp_path / "lost.json", FileThread()) for _ in range(2))
    forgotten = [before.issue(fence_of(2), Directive(on=True), term=3) for _ in range(2)][-1]
    assert after.issue(fence_of(2), Directive(), term=3, base=5000) > forgotten


def test_only_root_can_read_what_is_stored_in_the_files_of_an_earlier_release(tmp_path):
    for name in ("directives.json", "directives.json.spare"):
        (tmp_path / name).write_text("{}")
        (tmp_path / name).chmod(0o644)
    directives = Directives(tmp_path / "directives.json", FileThread())
    directives.issue("backup restic u", Directive(on=True, details="s3cret"), 1)
    asyncio.run(directives.store())
    assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir() if "s3cret" in path.read_text()] == [0o600]


@pytest.mark.parametrize("length", [1, 3000])
def test_a_removed_password_is_in_no_file(tmp_path, length):
    directives = Directives(tmp_path / "directives.json", FileThread())
    for details in ("s3cret" * length, ""):
        directives.issue("backup restic u", Directive(on=bool(details), details=details), 1)
        asyncio.run(directives.store())
    assert ["s3cret" in path.read_text() for path in tmp_path.iterdir()] == [False, False]


def test_a_password_that_an_earlier_release_left_in_the_spare_is_erased_at_the_start(tmp_path):
    (tmp_path / "directives.json").write_text("{}")
    (spare := tmp_path / "directives.json.spare").write_text("s3cret".ljust(8192))
    asyncio.run(Directives(tmp_path / "directives.json", FileThread()).reserve())
    assert spare.read_text().split() == [] and spare.stat().st_size == 8192


def test_a_duration_is_counted_once_by_whichever_nodes_run(tmp_path):
    first, second = (Directives(tmp_path / "lost.json", FileThread()) for _ in range(2))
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
