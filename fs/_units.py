"""The administrator's own services that run where a volume is: the units that `hactl-volume@VOLUME.target` wants.

`systemctl enable` or `systemctl add-wants` makes the links that say which they are, so a volume without any costs no
process. systemd starts them, and restarts them as they say.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

from fs.errors import FsError, NotConfirmed
from fs.kernel import _tools
from fs.model import RESTORING

LINKS = Path("/etc/systemd/system")
PROC, SRV = Path("/proc"), Path("/srv")
_ANSWER_S = 5.0
"""For what systemd does at once."""
_KILL_ROUNDS = 100


class Units:
    def __init__(self, volume: str) -> None:
        self._volume = volume
        self.target = f"hactl-volume@{volume}.target"

    def wanted(self) -> list[str]:
        """Their names."""
        return sorted(link.name for link in (LINKS / f"{self.target}.wants").glob("*"))

    def awaits_restore(self) -> bool:
        """Returns whether the restore of a backup into the mounted volume is unfinished. It may wait for the disk."""
        return os.path.lexists(SRV / self._volume / RESTORING)

    def start(self) -> str:
        """Does not wait until they run. Returns what was done, "" if there are none."""
        units = self.wanted()
        if not units:
            return ""
        if self.awaits_restore():
            return f"{', '.join(units)} must wait until the restore of the volume has finished"
        self._systemctl("start", "--no-block", self.target)
        return f"start {', '.join(units)}"

    def stop(self, within_s: float) -> str:
        """Afterwards none of their processes runs: what does not end in time is killed."""
        units = self.wanted()
        if not units:
            return ""
        wrong = "at once"
        if within_s:
            try:
                self._systemctl("stop", self.target, *units, within_s=within_s)
                return f"stopped {', '.join(units)}"
            except FsError as failed:
                wrong = str(failed)
        self.kill()
        try:
            self._systemctl("stop", *units)
        except FsError:  # systemctl also fails for a unit that does not exist
            if self._processes(units):
                raise
        return f"killed {', '.join(units)}: {wrong}"

    def kill(self) -> None:
        """Afterwards every process of the units is gone or has been sent SIGKILL. Does not wait for processes that
        hang in the kernel: they never return to user space.

        The exit status of systemctl does not tell that. It fails for a timer, for a unit that does not exist, and for
        one that systemd unloaded when it stopped (systemd issue 30889).
        """
        units = self.wanted()
        if not units:
            return
        # The stop comes first, or systemd would restart what is killed.
        for command in (("stop", "--no-block", self.target), ("kill", "--signal=KILL")):
            with contextlib.suppress(FsError):
                self._systemctl(*command, *units)
        signalled: set[int] = set()
        for _ in range(_KILL_ROUNDS):  # a process may have forked before the signal reached it
            if not (left := self._processes(units) - signalled):
                return
            for process in left:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            signalled |= left
        raise NotConfirmed(self._volume, f"{', '.join(units)} keep starting processes", "see `systemctl status`")

    def _processes(self, units: list[str]) -> set[int]:
        """The processes in the control groups of the units. The kernel is asked, since systemd may not answer."""
        # A link may have the name of an alias, but the control group has the name of the unit file.
        names = {*units, *((LINKS / f"{self.target}.wants" / unit).resolve().name for unit in units)}
        found = set()
        for process in filter(str.isdecimal, os.listdir(PROC)):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it ended meanwhile
                if not names.isdisjoint(_units_of((PROC / process / "cgroup").read_text(errors="replace"))):
                    found.add(int(process))
        return found

    def failed(self) -> str:
        """Those that systemd gave up, or why that is unknown; "" if none."""
        units = self.wanted()
        if not units:
            return ""
        try:
            lines = self._systemctl("list-units", "--state=failed", "--plain", "--no-legend", "--no-pager", *units)
        except FsError as unknown:
            return str(unknown)
        bad = [line.split()[0] for line in lines.splitlines()]
        return f"failed: {', '.join(bad)}; see `systemctl status {bad[0]}`" if bad else ""

    def _systemctl(self, *command: str, within_s: float = _ANSWER_S) -> str:
        return _tools.run(self._volume, "systemctl", *command, next_action="see the journal", within_s=within_s)


def _units_of(cgroups: str) -> set[str]:
    """The system unit of a process, from /proc/PID/cgroup: the first name in the path that is not a slice. Names below
    it belong to a container or to a user's own systemd."""
    paths = (line.split(":", 2)[-1].split("/") for line in cgroups.splitlines())
    first = (next((name for name in path if name and not name.endswith(".slice")), "") for path in paths)
    return {name.removeprefix("_") for name in first}  # systemd escapes some names with an underscore
