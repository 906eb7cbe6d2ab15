"""The recorder confirms md's metadata only where hactld has nothing to decide."""

import errno
from unittest.mock import DEFAULT, MagicMock, Mock

import pytest

from fs.nfs.tracking import _md
from fs.nfs.tracking._md import confirm_metadata


@pytest.mark.parametrize(
    ("before", "second_leg", "after"),
    [
        ("write-pending", "in_sync,write_mostly", "active"),
        ("write-pending", "faulty", "active"),
        ("write-pending", "faulty,blocked", "write-pending"),
        ("inactive", "in_sync", "inactive"),
    ],
)
def test_writes_are_released_unless_a_failed_leg_waits_for_hactld(tmp_path, before, second_leg, after):
    (tmp_path / "array_state").write_text(f"{before}\n")
    for name, state in {"dev-dm-1": "in_sync", "dev-dm-2": second_leg}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "state").write_text(f"{state}\n")
    confirm_metadata(str(tmp_path))
    assert (tmp_path / "array_state").read_text().strip() == after


@pytest.mark.parametrize("step", ["registration", "confirmation"])
@pytest.mark.parametrize("error", [OSError(errno.ENODEV, "No such device"), MemoryError()])
@pytest.mark.parametrize("log_error", [None, BrokenPipeError()])
def test_an_error_is_logged_once_and_retried_without_an_event(tmp_path, monkeypatch, step, error, log_error):
    """The first wait for an event ends the test."""
    (tmp_path / "array_state").write_text("write-pending\n")
    (tmp_path / "sync_action").write_text("idle\n")
    monkeypatch.setattr(_md, "select", select := MagicMock())
    monkeypatch.setattr(_md, "confirm_metadata", confirm := Mock(wraps=confirm_metadata))
    monkeypatch.setattr(_md, "time", Mock())
    epoll = select.epoll().__enter__()
    epoll.poll.side_effect = SystemExit
    (epoll.register if step == "registration" else confirm).side_effect = [error, error, DEFAULT, DEFAULT]
    with pytest.raises(SystemExit):
        _md._watch(str(tmp_path), warn := Mock(side_effect=log_error))
    assert (tmp_path / "array_state").read_text() == "active"
    assert warn.call_count == 1 and type(error).__name__ in warn.call_args.args[0]
