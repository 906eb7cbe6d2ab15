"""The record of an off-site copy, and two nights with a real rsync. tests/lab/test_offsite_copies.py has the faults."""

from __future__ import annotations

import os
import struct

import pytest

from hactl.backup.offsite.reader import open_copies
from hactl.backup.offsite.record import CYCLE_S, Baseline, RecordHeader, digest
from hactl.backup.settings import DAY_S
from tests.lab.random_tree import describe, overwrite
from tests.second_site import KINDS, Site

THEN_S = 1_800_000_000
FILE = {"path": b"a/b", "handle": struct.pack("=II", 12, 7), "size": 3, "ctime_ns": (THEN_S - 60) * 10**9}


def is_skipped(recorded=FILE, found=FILE, *, lineage="first", later_s=DAY_S, damage=lambda stored: stored) -> bool:
    stored = RecordHeader(lineage="first", snapshot_unix_s=THEN_S, cycle_s=0).encode(digest(**recorded))
    baseline = Baseline(damage(stored), lineage=lineage, snapshot_unix_s=THEN_S + later_s, every_s=DAY_S)
    return baseline.is_unchanged(digest(**found), found["ctime_ns"])


@pytest.mark.parametrize(
    "difference",
    [
        {"path": b"c/b"},
        {"handle": struct.pack("=II", 13, 7)},
        {"handle": struct.pack("=II", 12, 8)},
        {"size": 4},
        {"ctime_ns": FILE["ctime_ns"] - 1},
    ],
)
def test_a_file_is_skipped_only_if_everything_is_as_recorded(difference):
    assert is_skipped() and not is_skipped(found=FILE | difference)


def test_no_file_is_skipped_after_a_restore_an_order_or_a_step_back_of_the_clock():
    assert not (is_skipped(lineage="second") or is_skipped(lineage=None) or is_skipped(later_s=-1))


@pytest.mark.parametrize(("after_s", "skipped"), [(-3, True), (-1, False), (0, False), (3600, False), (10**8, True)])
def test_a_change_time_that_a_later_change_could_have_got_too_proves_nothing(after_s, skipped):
    file = FILE | {"ctime_ns": (THEN_S + after_s) * 10**9}
    assert is_skipped(file, file) == skipped


@pytest.mark.parametrize("damage", [lambda _: b"", lambda old: old[:-1], lambda old: old[5:], lambda _: b"[]\n\xff"])
def test_a_damaged_record_vouches_for_nothing(damage):
    assert not is_skipped(damage=damage)


@pytest.mark.parametrize("every_s", [6 * 3600, DAY_S, 7 * DAY_S])
def test_each_file_is_due_in_any_30_days_and_each_run_has_its_share(every_s):
    handles, stored, turns = [struct.pack("=II", inode, 1) for inode in range(2000)], b"", []
    runs = -(-CYCLE_S // every_s)
    for _ in range(runs + 3):
        baseline = Baseline(stored, lineage="first", snapshot_unix_s=THEN_S, every_s=every_s)
        stored = baseline.next.encode(b"")
        turns.append(set(filter(baseline.is_due, handles)))
    assert set().union(*turns[3:]) == set(handles)
    assert max(map(len, turns)) < 2 * len(handles) * every_s / CYCLE_S


@pytest.mark.parametrize("kind", KINDS)
def test_the_second_night_saves_a_change_that_rsync_does_not_see(kind, tmp_path, sshd, tools, monkeypatch):
    site = Site(kind, tmp_path, sshd, monkeypatch)
    (file := site.files / "a").write_text("old")
    os.link(file, site.files / "b")
    site.run()
    overwrite(file, b"new")
    site.run()
    reader = open_copies(site.programs, "v1")
    with reader.opened(reader.copies()[-1]) as files:
        assert (files.read(".hactl-description"), files.lacks()) == (b"described", {})
        files.fetch(b"", tmp_path / "back")
    assert describe(tmp_path / "back") == describe(site.files)
