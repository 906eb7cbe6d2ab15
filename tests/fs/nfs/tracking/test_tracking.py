"""The process that records clients, as hactld starts, finds and ends it. What nfsd asks it: test_recorded.py."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from fs.errors import FsError
from fs.kernel.record import Room
from fs.model import Tracking
from fs.nfs import _recorder
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.tracking.recorded import NOBODY, Recorded

SOME = Recorded(done={b"a": b""}, before={b"b": b""})


@pytest.fixture
def room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Room:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    monkeypatch.setattr(_recorder, "__name__", "tests.fs.nfs.tracking.recorder_without_nfsd")
    (tmp_path / "sda1").write_bytes(bytes(1 << 20))
    (tmp_path / "pipefs/nfsd").mkdir(parents=True)
    return Room((str(tmp_path / "sda1"),), 0, 1 << 20)


def tracker(tmp_path: Path, room: Room, mount: str = "") -> Tracker:
    return Tracker("v1", tmp_path / "pipefs", tmp_path / "run", room, "/srv/v1/export", mount=mount)


def test_the_next_hactld_finds_what_the_last_one_started(tmp_path: Path, room: Room) -> None:
    first, second = tracker(tmp_path, room), tracker(tmp_path, room)
    first.write(SOME)
    first.prepare()
    assert second.state() is Tracking.ABSENT and first.state() is Tracking.ABSENT, "the helper does nothing yet"
    first.start()
    first.wait_ready()
    after = tracker(tmp_path, room)
    assert after.state() is Tracking.READY and after.pid() == first.pid()
    after.start()
    assert after.pid() == first.pid()
    assert after.read() == SOME
    after.stop()
    assert first.state() is after.state() is Tracking.ABSENT


def test_the_process_is_idle_only_after_it_has_closed_the_pipe_of_nfsd(tmp_path, room):
    made, pipe = tracker(tmp_path, room), tmp_path / "pipefs/nfsd/cld"
    assert not made.is_idle()
    made.start()
    made.wait_ready()
    assert made.is_idle()
    (tmp_path / "nfsd/clients").mkdir(parents=True)
    pipe.touch()  # An empty FIFO would report EAGAIN, after which the recorder closes it and opens it again.
    made.wait_ready(Tracking.ATTACHED)
    assert not made.is_idle()
    made.send(signal.SIGSTOP)
    pipe.unlink()
    assert made.pid() is not None
    assert not made.is_idle(), "it has not noticed the end of nfsd, and may still write"
    made.send(signal.SIGKILL)
    made.stop()


def test_a_process_with_other_options_counts_as_outdated(tmp_path: Path, room: Room) -> None:
    old, new = tracker(tmp_path, room), tracker(tmp_path, room, "ext4:/srv/v1")
    old.start()
    old.wait_ready()
    assert new.outdated() and not old.outdated()
    new.stop()
    assert not new.outdated()


def test_a_helper_that_is_not_needed_ends(tmp_path: Path, room: Room) -> None:
    made = tracker(tmp_path, room)
    made.prepare()
    helper = made.standby._waiting
    made.standby.dismiss()
    assert helper is not None and helper.returncode == 0


def test_a_lost_record_is_reported_and_the_volume_is_served(
    tmp_path: Path, room: Room, caplog: pytest.LogCaptureFixture
) -> None:
    made = tracker(tmp_path, room)
    made.start()
    made.wait_ready()
    made.stop()
    assert "cannot reclaim their locks" in caplog.text and made.read() == NOBODY


def test_a_disk_that_does_not_answer_costs_nobody_his_locks(tmp_path: Path, room: Room) -> None:
    made = tracker(tmp_path, room)
    made.write(SOME)
    gone = Path(room.partitions[0]).rename(tmp_path / "gone")
    with pytest.raises(FileNotFoundError):
        made.start()
    made.standby.dismiss()
    gone.rename(room.partitions[0])
    assert made.read() == SOME


def test_a_process_that_cannot_begin_is_reported_with_its_log(tmp_path: Path, room: Room) -> None:
    made = tracker(tmp_path, room)
    made.write(SOME)
    made.prepare()
    made.secure = lambda: Path(room.partitions[0]).unlink()  # type: ignore[method-assign]
    made.start()
    with pytest.raises(FsError, match=r"hactl-recorder exited immediately.*hactl-recorder\.log"):
        made.wait_ready()
