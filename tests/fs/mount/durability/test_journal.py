"""When ext4's journal is emptied, and how the backlog of each file system is measured."""

import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import XFS_INTERVAL
from fs.kernel.threads._periodic import JOBS
from fs.model import Mounted
from fs.mount._file_system import FileSystem
from fs.mount.durability import _journal, _kernel_log, journal
from fs.mount.durability._journal import Ext4Journal, XfsLog
from fs.mount.durability.journal import AGE_MAX_S, BACKLOG_MAX_BYTES, Backlog, Commits


def statistics(count: int) -> str:
    return (
        f"{count} transactions ({count} requested), each up to 87381 blocks\naverage: \n"
        "  5 blocks per transaction\n  7 logged blocks per transaction\n"
    )


FULL = BACKLOG_MAX_BYTES // (8 * 4096)


def test_the_statistics_have_no_averages_before_the_first_commit() -> None:
    assert Commits.parse("0 transactions (0 requested), each up to 87381 blocks\n") == Commits(count=0, average_bytes=0)
    assert Commits.parse(statistics(319)) == Commits(count=319, average_bytes=8 * 4096)
    with pytest.raises(ValueError, match="no number"):
        Commits.parse("")


def test_an_idle_journal_is_never_due() -> None:
    assert not Backlog(checkpointed=500).observe(Commits.parse(statistics(500)), 0.0).is_due(1e9)


def test_a_busy_journal_is_due_by_the_amount_since_the_last_checkpoint() -> None:
    almost = Backlog(checkpointed=500).observe(Commits.parse(statistics(500 + FULL - 1)), 0.0)
    assert not almost.is_due(0.0)
    assert almost.observe(Commits.parse(statistics(500 + FULL)), 0.0).is_due(0.0)


def test_a_few_transactions_are_due_by_the_age_of_the_first() -> None:
    backlog = Backlog().observe(Commits.parse(statistics(1)), 100.0).observe(Commits.parse(statistics(2)), 101.0)
    assert not backlog.is_due(100.0 + AGE_MAX_S - 0.1)
    assert backlog.is_due(100.0 + AGE_MAX_S)


class FakeExt4(Ext4Journal):
    """Its first checkpoint fails, and the others wait for `disk_answers`."""

    def __init__(self) -> None:
        super().__init__("v1", "/dev/hactl-test2", Path("/srv/v1"))
        self.calls: list[str] = []
        self.waiting, self.disk_answers = threading.Event(), threading.Event()

    def write_metadata(self) -> None:
        self.calls.append("write")

    def checkpoint(self, erase=0) -> None:
        self.calls.append("checkpoint")
        if self.calls.count("checkpoint") == 1:
            raise OSError("no descriptor is free")
        self.waiting.set()
        self.disk_answers.wait()


@pytest.fixture
def ext4(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeExt4]:
    monkeypatch.setattr(_journal, "JBD2", tmp_path)
    monkeypatch.setattr(journal, "IDLE_POLL_S", 0.01)
    for name, count in (("hactl-test2-8", FULL), ("hactl-test20-8", 0)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "info").write_text(statistics(count))
    made = FakeExt4()
    made.start()
    yield made
    made.disk_answers.set()
    made.stop()


def test_a_failed_checkpoint_is_repeated_and_one_that_hangs_blocks_no_report(ext4: FakeExt4) -> None:
    assert ext4.waiting.wait(30)
    assert ext4.calls == ["write", "checkpoint"] * 2
    assert ext4.backlog_bytes() == BACKLOG_MAX_BYTES


def test_the_next_service_of_a_mount_stops_its_checkpointer(ext4: FakeExt4) -> None:
    ext4.disk_answers.set()
    successor = FakeExt4()
    successor.start()
    successor.stop()
    assert "journal-v1" not in JOBS._jobs
    assert ext4.backlog_bytes() is None


def test_writers_get_time_to_catch_up_only_after_a_checkpoint_has_stopped_them(monkeypatch):
    ext4 = FakeExt4()
    ext4.disk_answers.set()
    monkeypatch.setattr(_journal.time, "sleep", lambda _: ext4.calls.append("wait"))
    ext4.empty()
    assert ext4.calls == ["checkpoint"], "this one failed"
    ext4.empty()
    assert ext4.calls == ["checkpoint", "checkpoint", "wait"]


@pytest.mark.parametrize(("feature", "commits", "calls"), [(0, 0, 1), (0x400, 0, 0), (0, 10, 0)])
def test_fast_commits_rule_out_the_ioctl_even_if_the_feature_was_removed(
    tmp_path, monkeypatch, feature, commits, calls
):
    head, made = bytearray(4096), []
    head[1080:1082], head[1116:1118] = b"\x53\xef", (feature | 0x4).to_bytes(2, "little")
    (tmp_path / "sdb2").write_bytes(head)
    (tmp_path / "proc/sdb2").mkdir(parents=True)
    (tmp_path / "proc/sdb2/fc_info").write_text(f"fc stats:\n{commits} commits\n0 ineligible\n")
    monkeypatch.setattr(_journal, "EXT4", tmp_path / "proc")
    monkeypatch.setattr(_journal, "ioctl", lambda *arguments: made.append(arguments))
    ext4 = Ext4Journal("v1", str(tmp_path / "sdb2"), tmp_path)
    for call in (ext4.checkpoint, ext4.probe, ext4.empty):
        call()
    assert len(made) == 3 * calls


@pytest.mark.parametrize(
    ("journal_mib", "written_mib", "has_room", "fills"),
    [(32, 8, True, True), (32, 7, True, False), (32, 8, False, False), (64, 500, True, False)],
)
def test_a_snapshot_gets_no_journal_and_only_a_small_busy_one_is_filled_afterwards(
    tmp_path, monkeypatch, journal_mib, written_mib, has_room, fills
):
    (tmp_path / "sdb2-8").mkdir()
    (tmp_path / "sdb2-8/info").write_text(statistics(written_mib * 32))
    ext4, calls = Ext4Journal("v1", "/dev/sdb2", tmp_path), []
    monkeypatch.setattr(_journal, "JBD2", tmp_path)
    monkeypatch.setattr(_journal, "ioctl", lambda *arguments: calls.append(*struct.unpack("=I", arguments[2])))
    monkeypatch.setattr(ext4, "_superblock", lambda: Mock(journal_bytes=journal_mib << 20, fast_commit=False))
    for zeroes in (True, False):
        with ext4.left_out(zeroes=zeroes, has_room=has_room):
            calls.append("snapshot")
    discard, zero_out = 1, 2
    assert calls == [discard, "snapshot", *[zero_out] * fills, 0, "snapshot"]


@pytest.mark.parametrize("mounted", list(Mounted))
def test_only_the_mounted_volume_gets_the_calls_of_its_journal(mounted):
    system = Mock(mounted=lambda: mounted)
    assert (FileSystem._synced_journal(system) is system._journal) == (mounted is Mounted.OURS) == system._sync.called


def test_an_aborted_journal_counts_for_its_own_device_until_the_next_mount(tmp_path, monkeypatch):
    (tmp_path / "kmsg").touch()
    monkeypatch.setattr(_journal, "LOG", _kernel_log.KernelLog(str(tmp_path / "kmsg")))
    monkeypatch.setattr(_kernel_log, "_FRESH_S", 0)
    ours, other = (Ext4Journal("v1", f"/dev/{name}", tmp_path) for name in ("dm-31", "dm-3"))
    ours.prepare("", expect_clean=True)
    (tmp_path / "kmsg").write_text("3,811,5340,-;Aborting journal on device dm-31-8.\n")
    assert (ours.was_aborted(), other.was_aborted()) == (True, False)
    ours.prepare("", expect_clean=True)
    assert not ours.was_aborted()


def test_the_xfs_backlog_is_measured_across_the_end_of_the_log() -> None:
    log_bytes = journal.xfs_log_bytes(struct.pack("=6I", 4096, 4096, 16777216, 4, 32768, 512))
    assert log_bytes == 128 << 20
    assert journal.xfs_backlog_bytes("3:5000\n", "3:1000\n", log_bytes) == 4000 * 512
    assert journal.xfs_backlog_bytes("4:10\n", f"3:{log_bytes // 512 - 6}\n", log_bytes) == 16 * 512


def test_the_log_worker_of_xfs_has_its_shortest_interval_until_the_unmount(tmp_path: Path, host: Path) -> None:
    setting = host / XFS_INTERVAL.path
    log = XfsLog("v1", "/dev/hactl-test2", tmp_path)
    assert log.prepare("nouuid", expect_clean=False) is None, "the mount must still be tried"
    assert setting.read_text() == "100\n"
    for step, expected in ((log.start, "100\n"), (log.stop, "3000\n")):
        step()
        setting.write_text("3000\n")
        HOST.restore()
        assert setting.read_text() == expected


def test_the_replay_grows_with_the_backlog_and_with_the_time_of_a_request() -> None:
    assert journal.replay_ms("ext4", 4 << 20, 1.0) == 64
    assert journal.replay_ms("xfs", 1 << 20, 2.0) == 512


@pytest.mark.parametrize(("kib", "age_s", "poll_s"), [(40, 0, 0.1), (40, 0.1, 1), (4096, 0.2, 0.1), (40, 4.5, 0.5)])
def test_a_journal_is_polled_often_only_if_a_checkpoint_may_soon_be_due(kib, age_s, poll_s):
    assert Backlog(size_bytes=kib << 10, since_s=0).poll_s(age_s) == poll_s
