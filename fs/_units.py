"""The administrator's own services that run where a volume is: the units that `hactl-volume@VOLUME.target` wants.

`systemctl enable` or `systemctl add-wants` makes the links that say which they are, so a volume without any costs no
process. systemd starts them, and restarts them as they say.
"""

from __future__ import annotations

from pathlib import Path

from fs import _tools
from fs.errors import FsError

LINKS = Path("/etc/systemd/system")
_ANSWER_S = 5.0
"""For what systemd does at once."""


class Units:
    def __init__(self, volume: str) -> None:
        self._volume = volume
        self.target = f"hactl-volume@{volume}.target"

    def wanted(self) -> list[str]:
        """Their names."""
        return sorted(link.name for link in (LINKS / f"{self.target}.wants").glob("*"))

    def start(self) -> str:
        """Does not wait until they run. Returns what was done, "" if there are none."""
        units = self.wanted()
        if not units:
            return ""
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
        self._systemctl("stop", *units)
        return f"killed {', '.join(units)}: {wrong}"

    def kill(self) -> None:
        """Does not wait for processes that hang in the kernel: they never return from there."""
        if units := self.wanted():
            # First this, or systemd would start again what is killed.
            self._systemctl("stop", "--no-block", self.target, *units)
            self._systemctl("kill", "--signal=KILL", *units)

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
