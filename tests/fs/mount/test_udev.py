"""udev's queue always runs again. A script stands in for udevadm."""

import os
import subprocess
import sys

import pytest

from fs.mount import _udev


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """The stand-in writes its last argument to this pipe."""
    os.mkfifo(pipe := tmp_path / "calls")
    (tmp_path / "udevadm").write_text(f'#!/bin/sh\nfor last; do :; done; echo "$last" >{pipe}\n')
    (tmp_path / "udevadm").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with open(pipe, "r+b", buffering=0) as opened:
        yield opened


def test_the_queue_runs_again_after_the_caller_was_killed(calls):
    script = (
        "import os; from fs.mount import _udev as u; u.CPUS_MAX = 9999; u.pause(); u.pause(); os.kill(os.getpid(), 9)"
    )
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == -9
    assert [calls.readline(), calls.readline()] == [b"--stop-exec-queue\n", b"--start-exec-queue\n"]


def test_a_node_with_many_cpus_leaves_udev_alone(calls, monkeypatch):
    monkeypatch.setattr(os, "cpu_count", lambda: _udev.CPUS_MAX + 1)
    _udev.pause()
    os.set_blocking(calls.fileno(), False)
    assert calls.read(100) is None
