"""Processes that serve one volume and survive restarts of hactld."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from fs.errors import FsError, NotConfirmed
from fs.shared import _libc

_READY_WITHIN_S, _POLL_S = 10.0, 0.004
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


class VolumeProcess:
    """One such process. Only the worker thread may start it, because a child inherits the thread's namespaces."""

    def __init__(self, volume: str, name: str, run: Path, module: str, mark: Path, *arguments: str) -> None:
        """The process takes the `name` when it begins. Its first argument, `mark`, tells it from those of other
        volumes."""
        self.volume, self.name, self.log = volume, name, run / f"{name}.log"
        self._mark = str(mark)
        self.standby = PreloadedProgram(self.log, module, self._mark, *arguments)
        self._child: subprocess.Popen[bytes] | None = None
        self._adopted: int | None = None
        """An earlier hactld started it, and its number may belong to another process by now."""
        self._searched = False

    def pid(self) -> int | None:
        """An earlier hactld may have started it. /proc is searched once, since only this object starts another."""
        if self._child is not None and self._child.poll() is None:
            return self._child.pid
        self._child = None
        if not self._searched:
            self._adopted = next(filter(self._is_ours, _running(self.name)), None)
            self._searched = True
        if self._adopted is not None and not self._is_ours(self._adopted):
            self._adopted = None
        return self._adopted

    def _is_ours(self, pid: int, *options: str) -> bool:
        return {self._mark, *options} <= set(_libc.try_read_text(f"/proc/{pid}/cmdline").split("\0"))

    def works(self) -> bool:
        """Whether the process that was started or found last is alive and not stopped. May be called by any thread."""
        pid = child.pid if (child := self._child) else self._adopted
        found, _, rest = _libc.try_read_text(f"/proc/{pid}/stat").partition("(")[2].rpartition(") ")
        return found == self.name and rest[0] not in "TZX"

    def prepare(self) -> None:
        if self.pid() is None:
            self.standby.load()

    def send(self, number: signal.Signals) -> None:
        if (pid := self.pid()) is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def resume(self) -> None:
        """Continues the process if a signal stopped it."""
        self.send(signal.SIGCONT)

    def _wait_until(self, is_ready: Callable[[], bool]) -> None:
        deadline = StartDeadline(_READY_WITHIN_S)
        while not is_ready():
            if (pid := self.pid()) is None:
                raise FsError(self.volume, f"{self.name} exited immediately", f"see {self.log}")
            if deadline.has_passed(pid):
                raise NotConfirmed(self.volume, f"{self.name} did not become ready in time", f"see {self.log}")
            time.sleep(_POLL_S)

    def _terminate(self, first: signal.Signals) -> None:
        """Returns when the process has ended."""
        if (pid := self.pid()) is not None:
            if not any(_end(pid, number, _STOP_WITHIN_S) for number in (first, signal.SIGKILL)):
                advice = "if the disk does not return, reboot this node"
                raise NotConfirmed(self.volume, f"{self.name} (pid {pid}) is waiting for the disk", advice)
            self.pid()  # reaps


def _running(name: str) -> list[int]:
    """The processes with this name. Unlike `cmdline`, `comm` can be read if a process hangs."""
    names = Path("/proc").glob("[0-9]*/comm")
    return [int(comm.parent.name) for comm in names if _libc.try_read_text(comm).strip() == name]


def _end(pid: int, number: signal.Signals, within_s: float) -> bool:
    """Sends the signal and waits by pidfd for the end: the process may be the child of an earlier hactld."""
    with contextlib.suppress(ProcessLookupError), _libc.pidfd_open(pid) as process:
        _libc.pidfd_send_signal(process, number)
        poll = select.poll()
        poll.register(process, select.POLLIN)
        return bool(poll.poll(within_s * 1000))
    return True
