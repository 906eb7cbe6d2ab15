"""`hactl lock` on a local file. On NFS, through takeovers: tests/lab/test_clerk.py."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from hactl.clerk import lock, mounts
from hactl.clerk.lock import HeldLock, acquire, supervise


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with open("lock", "w+b") as opened:
        yield opened.fileno()


def test_one_holds_it_at_a_time_and_each_gets_a_higher_token(file: int) -> None:
    with open("lock", "r+b") as other:
        assert acquire(other.fileno(), 0) == 1
        assert acquire(file, 0) is None
    assert acquire(file, 5) == 2


def test_a_file_with_other_content_is_left_alone(file: int) -> None:
    os.write(file, b"17\n")
    with pytest.raises(ValueError, match="not a hactl lock file"):
        acquire(file, 0)
    assert Path("lock").read_text() == "17\n"


def test_a_file_that_is_not_on_nfs_is_refused_and_not_made(tmp_path: Path) -> None:
    result = CliRunner().invoke(lock.lock, [str(tmp_path / "job"), "true"])
    assert result.exit_code == 1 and "NFSv4" in result.output and not list(tmp_path.iterdir())


def test_the_command_gets_the_token_and_its_status_is_passed_on(file: int) -> None:
    assert supervise(HeldLock(file, acquire(file, 0), lambda: 10), ["sh", "-c", "exit 4$HACTL_LOCK_TOKEN"]) == 41


def test_the_command_is_stopped_when_another_token_appears(file: int) -> None:
    held = HeldLock(file, acquire(file, 0), lambda: 1000)
    assert supervise(held, ["sh", "-c", "printf 'hactl-lock %020d\n' 2 >lock; sleep 30"]) is None
    assert "another process" in held.lost


def test_while_the_server_is_silent_the_command_is_asked_to_stop_and_then_killed(
    file: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = HeldLock(file, acquire(file, 0), lambda: 4)
    held.confirm()
    monkeypatch.setattr(lock, "read_token", lambda _: threading.Event().wait())
    assert supervise(held, ["sh", "-c", "trap ': >asked' TERM; sleep 30; sleep 30"]) is None
    assert Path("asked").exists() and held.left_s() > 0


def test_mounts_and_their_leases_are_read_from_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mounts, "PROC", tmp_path)
    (tmp_path / "mountinfo").write_text(
        "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
        "40 20 0:33 / /a\\040b rw shared:5 - nfs4 files:/ rw,hard,clientaddr=10.0.0.2,local_lock=flock,addr=10.0.0.1\n"
    )
    (tmp_path / "mountstats").write_text(
        "device other:/ mounted on /a with fstype nfs4 statvers=1.1\n\tnfsv4:\tsessions,lease_time=90\n"
        "device files:/ mounted on /a\\040b with fstype nfs4 statvers=1.1\n\tnfsv4:\tsessions,lease_time=15\n"
    )
    [found] = mounts.mounted()
    assert found == mounts.NfsMount(device="0:33", path="/a b", address="10.0.0.1", local_locks=True)
    assert mounts.lease_s(found) == 15
