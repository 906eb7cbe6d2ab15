import errno
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from hactl.volume.storage import _iscsid
from hactl.volume.storage.mirror import _timeouts


@pytest.fixture
def session(tmp_path, monkeypatch):
    session = tmp_path / "sys/session7"
    device = session / "device/target1/1:0:0:0"
    (device / "scsi_device").mkdir(parents=True)
    (device / "state").write_text("running\n")
    (session / "recovery_tmo").write_text("120\n")
    (tmp_path / "block/disk").mkdir(parents=True)
    (tmp_path / "block/disk/device").symlink_to(device)
    monkeypatch.setattr(_timeouts, "SYS_BLOCK", tmp_path / "block")
    monkeypatch.setattr(_timeouts, "NOTES", tmp_path / "notes")
    monkeypatch.setattr(_iscsid, "SESSIONS", session.parent)
    for state in ("_usual", "_wanted"):
        monkeypatch.setattr(_timeouts, state, {})
    return session


def settings(session):
    return [(session / name).read_text().strip() for name in ("recovery_tmo", "device/target1/1:0:0:0/state")]


def abort(monkeypatch, at_reset):
    seen = []
    monkeypatch.setattr(_iscsid, "reset_sessions", lambda _: seen.append(at_reset()))
    _timeouts.abort_io("v1", "disk", lambda: bool(seen), 0)
    return seen


@pytest.mark.parametrize(("shared", "during"), [(False, ["0", "running"]), (True, ["120", "offline"])])
def test_only_the_dropped_disk_fails_at_once_and_only_during_the_reset(session, monkeypatch, shared, during):
    if shared:
        (session / "device/target1/1:0:0:1/scsi_device").mkdir(parents=True)
    assert abort(monkeypatch, lambda: settings(session)) == [during]
    assert settings(session) == ["120", "running"] and not list(_timeouts.NOTES.glob("*"))


def test_the_timeout_is_restored_after_the_next_login(session, monkeypatch):
    monkeypatch.setattr(_timeouts.threading, "Timer", timer := Mock())
    with monkeypatch.context() as failed:
        abort(monkeypatch, lambda: failed.setattr(Path, "write_text", Mock(side_effect=OSError(errno.EBUSY, "busy"))))
    assert settings(session) == ["0", "running"] and timer.return_value.start.called
    _, restore, arguments = timer.call_args.args
    restore(*arguments)
    assert settings(session) == ["120", "running"] and not list(_timeouts.NOTES.glob("*"))


def test_the_next_hactld_restores_the_timeout_after_a_kill(session, monkeypatch, tmp_path):
    [left] = abort(monkeypatch, lambda: shutil.copytree(_timeouts.NOTES, tmp_path / "left"))
    (session / "recovery_tmo").write_text("0")
    monkeypatch.setattr(_timeouts, "NOTES", left)
    _timeouts.restore_timeouts()
    assert settings(session) == ["120", "running"]


def test_an_unreadable_note_does_not_stop_hactld(session, caplog):
    _timeouts.NOTES.mkdir(exist_ok=True)
    (_timeouts.NOTES / session.name).write_bytes(b"\xff")
    _timeouts.restore_timeouts()
    assert settings(session) == ["120", "running"] and "cannot be restored" in caplog.text


@pytest.mark.parametrize(("usual", "held"), [("0", "10"), ("120", "120"), ("-1", "-1")])
def test_the_last_leg_waits_at_least_as_long_as_the_floating_ip_stays_open(session, usual, held):
    (session / "recovery_tmo").write_text(usual)
    (hold := _timeouts.ReadHold("v1", 10)).set(["disk"])
    assert settings(session)[0] == held
    hold.set([])
    assert settings(session)[0] == usual and not list(_timeouts.NOTES.glob("*"))


@pytest.mark.parametrize(("needed", "afterwards"), [(["disk"], "10"), ([], "0")])
def test_a_hold_outlasts_a_restart_of_hactld_for_as_long_as_it_is_needed(session, monkeypatch, needed, afterwards):
    monkeypatch.setattr(_timeouts.threading, "Timer", timer := Mock())
    (session / "recovery_tmo").write_text("0")
    _timeouts.ReadHold("v1", 10).set(["disk"])
    _timeouts._usual.clear()
    _timeouts.restore_timeouts()
    assert settings(session)[0] == "10"
    _timeouts.ReadHold("v1", 10).set(needed)
    _, apply, arguments = timer.call_args.args
    apply(*arguments)
    assert settings(session)[0] == afterwards
