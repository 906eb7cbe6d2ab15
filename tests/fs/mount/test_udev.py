"""udev's queue always runs again. A script stands in for udevadm."""

import os
import select
import socket
import threading

import pytest

from fs.mount import _udev
from fs.mount._assemble import Assembly
from tests.fs.mount.test_assemble import Tools, stack


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """The stand-in writes its last argument to this pipe."""
    os.mkfifo(pipe := tmp_path / "calls")
    (tmp_path / "udevadm").write_text(f'#!/bin/sh\nfor last; do :; done; echo "$last" >{pipe}\n')
    (tmp_path / "udevadm").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with open(pipe, "r+b", buffering=0) as opened:
        yield opened


@pytest.fixture
def control(monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as listener:
        listener.bind("")
        listener.listen()
        monkeypatch.setattr(_udev, "CONTROL", listener.getsockname())
        monkeypatch.setattr(os, "cpu_count", lambda: 1)
        monkeypatch.setattr(_udev, "needed", threading.Event())
        yield listener


def test_the_queue_runs_again_after_the_pause(calls, control, monkeypatch):
    monkeypatch.setattr(_udev, "PAUSE_S", 0)
    with _udev.udev_pauses():
        _udev.pause()
        assert calls.readline() == b"--start-exec-queue\n"
    with control.accept()[0] as connection:
        assert connection.recv(300)[16:].hex() == "ea1dadde02".ljust(2 * 264, "0")


def test_the_queue_runs_again_before_hactld_ends(calls, control, monkeypatch):
    monkeypatch.setattr(_udev, "PAUSE_S", 3600)
    with _udev.udev_pauses():
        _udev.pause()
        _udev.pause()
    os.set_blocking(calls.fileno(), False)
    assert calls.read(100) == b"--start-exec-queue\n"


def test_a_command_and_a_node_with_many_cpus_leave_udev_alone(calls, control, monkeypatch):
    _udev.pause()
    monkeypatch.setattr(os, "cpu_count", lambda: _udev.CPUS_MAX + 1)
    with _udev.udev_pauses():
        _udev.pause()
    with pytest.raises(BlockingIOError):
        control.accept()


@pytest.mark.parametrize("kind", ["md", "lvm"])
def test_udev_is_not_paused_on_a_node_whose_mdadm_would_wait_for_it(calls, control, monkeypatch, kind):
    Tools(monkeypatch)
    Assembly(stack(kind)).prepare()
    with _udev.udev_pauses():
        _udev.pause()
    assert bool(select.select([control], [], [], 0)[0]) is (kind == "lvm")
