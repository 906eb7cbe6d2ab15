"""Directives survive a restart, also on a full disk."""

import asyncio

from hactl.config.directives import Directive, Directives, fence_of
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
