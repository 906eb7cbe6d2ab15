"""Starts, finds and stops the hactl-statd of a volume."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

from fs.errors import FsError
from fs.kernel._processes import PreloadedProgram, StartDeadline, process_works, terminate
from fs.model import VolumeSpec
from fs.nfs.v3 import _statd
from fs.nfs.v3.monitored import StatdReport
from fs.shared import _libc

_POLL_S = 0.004
_READY_WITHIN_S = 10.0


class StatdProcess:
    """Only the worker thread may start it, because a child inherits the thread's namespaces."""

    def __init__(self, spec: VolumeSpec, report: Path) -> None:
        self._spec = spec
        self._report = report
        self._log = report.with_name(f"{_statd.NAME}.log")
        addresses = [str(interface.ip) for interface in spec.interfaces]
        settings = json.dumps({"room": spec.room, "addresses": addresses, "versions": spec.versions})
        self.standby = PreloadedProgram(self._log, _statd.__name__, str(report), settings)
        self._child: subprocess.Popen[bytes] | None = None
        self._pid = self.report().pid

    def report(self) -> StatdReport:
        try:
            return StatdReport.decode(self._report.read_bytes())
        except FileNotFoundError:
            return StatdReport()

    def works(self) -> bool:
        """Whether the process is alive and not stopped. May be called by any thread."""
        return process_works(self._pid, _statd.NAME)

    def _exists(self) -> bool:
        """An earlier hactld may have started it, and its number may belong to another process by now."""
        if self._child is not None:
            return self._child.poll() is None
        return str(self._report) in _libc.try_read_text(f"/proc/{self._pid}/cmdline").split("\0")

    def prepare(self) -> None:
        if not self._exists():
            self.standby.load()

    def start(self) -> None:
        """Returns when the process answers calls. One that was stopped by a signal is continued."""
        if self._exists():
            self.send(signal.SIGCONT)
            return
        child = self._child = self.standby.begin()
        self._pid = child.pid
        deadline = StartDeadline(_READY_WITHIN_S)
        while self.report().pid != child.pid:
            if child.poll() is not None or deadline.has_passed(child.pid):
                self.stop()
                raise FsError(self._spec.name, f"{_statd.NAME} did not start", f"see {self._log}")
            time.sleep(_POLL_S)

    def send(self, order: signal.Signals) -> None:
        if self._exists():
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, order)

    def stop(self) -> None:
        """Returns when the process has ended, so that it cannot write to the disk any more."""
        if self._exists():
            terminate(self._spec.name, _statd.NAME, self._pid, signal.SIGKILL)
        if self._child is not None:
            self._child.wait()
        self._child, self._pid = None, 0
        self._report.unlink(missing_ok=True)
