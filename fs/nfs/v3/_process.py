"""Starts, finds and stops the hactl-statd of a volume."""

from __future__ import annotations

import json
import signal
from pathlib import Path

from fs.errors import FsError
from fs.kernel._processes import VolumeProcess
from fs.model import VolumeSpec
from fs.nfs.v3 import _statd
from fs.nfs.v3.monitored import StatdReport


class StatdProcess(VolumeProcess):
    def __init__(self, spec: VolumeSpec, report: Path) -> None:
        self._report = report
        addresses = [str(interface.ip) for interface in spec.interfaces]
        settings = json.dumps({"room": spec.room, "addresses": addresses, "versions": spec.versions})
        super().__init__(spec.name, _statd.NAME, report.parent, _statd.__name__, report, settings)
        self._adopted, self._searched = self.report().pid, True

    def report(self) -> StatdReport:
        try:
            return StatdReport.decode(self._report.read_bytes())
        except FileNotFoundError:
            return StatdReport()

    def start(self) -> None:
        """Returns when the process answers calls. One that was stopped by a signal is continued."""
        if self.pid() is not None:
            self.resume()
            return
        child = self._child = self.standby.begin()
        try:
            self._wait_until(lambda: self.report().pid == child.pid)
        except FsError as error:
            self.stop()
            raise FsError(self.volume, f"{self.name} did not start", f"see {self.log}") from error

    def stop(self) -> None:
        """Returns when the process has ended, so that it cannot write to the disk any more."""
        self._terminate(signal.SIGKILL)
        self._report.unlink(missing_ok=True)
