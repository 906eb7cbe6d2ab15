"""Processes that serve one volume and survive restarts of hactld."""

from __future__ import annotations

import contextlib
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

from fs.errors import NotConfirmed
from fs.shared import _libc

_STOP_WITHIN_S = 5.0
_SLOW_FACTOR = 6


class PreloadedProgram:
    """A Python program that is loaded in advance, because a failover has no time for it. It begins when it reads a
    line. It inherits the namespaces of the thread that loads it."""

    def __init__(self, log: Path, module: str, *arguments: str) -> None:
        self._log = log
        self._argv = (sys.executable, "-m", module, *arguments)
        self._waiting: subprocess.Popen[bytes] | None = None

    def load(self) -> subprocess.Popen[bytes]:
        if self._waiting is None or self._waiting.poll() is not None:
            self._log.parent.mkdir(parents=True, exist_ok=True)
            with open(self._log, "ab") as log:
                self._waiting = subprocess.Popen(
                    self._argv, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd="/", start_new_session=True
                )
        return self._waiting

    def begin(self) -> subprocess.Popen[bytes]:
        process, self._waiting = self.load(), None
        assert process.stdin is not None
        with contextlib.suppress(BrokenPipeError), process.stdin as pipe:
            pipe.write(b"go\n")
        return process

    def dismiss(self) -> None:
        process, self._waiting = self._waiting, None
        if process is not None:
            process.communicate()  # The end of its input ends it.


class StartDeadline:
    """A process may be blocked for `within_s`. One that uses or awaits a CPU is only slow, and gets more time."""

    def __init__(self, within_s: float) -> None:
        self._within_s = within_s
        self._began_s = self._active_s = time.monotonic()

    def has_passed(self, pid: int | None) -> bool:
        now_s = time.monotonic()
        is_late = now_s - self._began_s > self._within_s / 2
        if is_late and _libc.try_read_text(f"/proc/{pid}/stat").rpartition(") ")[2].startswith("R"):
            self._active_s = now_s
        return now_s > min(self._active_s + self._within_s, self._began_s + _SLOW_FACTOR * self._within_s)


def process_works(pid: int | None, name: str) -> bool:
    """Whether the process has this name, and is alive and not stopped."""
    found, _, rest = _libc.try_read_text(f"/proc/{pid}/stat").partition("(")[2].rpartition(") ")
    return found == name and rest[0] not in "TZX"


def terminate(volume: str, name: str, pid: int, first: signal.Signals = signal.SIGTERM) -> None:
    """Returns when the process has ended."""
    if not any(_end(pid, number, _STOP_WITHIN_S) for number in (first, signal.SIGKILL)):
        advice = "if the disk does not return, reboot this node"
        raise NotConfirmed(volume, f"{name} (pid {pid}) is waiting for the disk", advice)


def _end(pid: int, number: signal.Signals, within_s: float) -> bool:
    """Sends the signal and waits by pidfd for the end: the process may be the child of an earlier hactld."""
    with contextlib.suppress(ProcessLookupError), _libc.pidfd_open(pid) as process:
        _libc.pidfd_send_signal(process, number)
        poll = select.poll()
        poll.register(process, select.POLLIN)
        return bool(poll.poll(within_s * 1000))
    return True
