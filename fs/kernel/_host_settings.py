"""Sets the values of `host_settings.py`, and restores them for as long as a volume depends on them."""

from __future__ import annotations

import logging
import threading
import time
from pathlib import Path

from fs.kernel.host_settings import HostSetting
from fs.shared import _libc

_log = logging.getLogger(__name__)
_SHARED_S = 0.25
_BOOLEANS = {"N": "0", "Y": "1"}


class HostSettings:
    """May be used by any thread. No method waits for a disk."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.changes = 0
        """How often a watched setting was restored."""
        self._due_s, self._checker = 0.0, ""
        self._lock = threading.RLock()
        self._watched: dict[tuple[HostSetting, str], int] = {}
        self._failures: dict[HostSetting, str] = {}

    def read(self, setting: HostSetting) -> int:
        try:
            text = _libc.read_text(f"{self.root}/{setting.path}").strip()
        except FileNotFoundError:
            if setting.optional:
                return _wanted(setting, None)
            raise
        return int(_BOOLEANS.get(text, text))

    def set(self, setting: HostSetting, value: int | None = None) -> None:
        """Writes `value`, or the table's value, unless the setting has it already. Raises OSError."""
        with self._lock:
            self.restore()  # A change that another volume has not noticed yet must still be reported.
            if self.read(setting) != (wanted := _wanted(setting, value)):
                self._write(setting, wanted)

    def watch(self, setting: HostSetting, user: str, value: int | None = None) -> None:
        """Restores the setting now and at every check, until all of its users have released it."""
        with self._lock:
            self._watched[setting, user] = _wanted(setting, value)
            self.restore()

    def release(self, setting: HostSetting, user: str) -> None:
        """The setting keeps its value."""
        with self._lock:
            self._watched.pop((setting, user), None)

    def restore(self) -> None:
        """Checks the watched settings, at the cost of one read each. A failure is kept for `trouble`."""
        with self._lock:
            before, self._failures = self._failures, {}
            for setting, wanted in {setting: wanted for (setting, _), wanted in self._watched.items()}.items():
                try:
                    self._restore(setting, wanted)
                except OSError as error:
                    self._failures[setting] = failure = (
                        f"{setting.name} cannot be set to {wanted} ({error.strerror}), which is needed because "
                        f"{setting.reason}; see docs/reference/host-settings.md"
                    )
                    if setting not in before:
                        _log.error("%s", failure)

    def restore_for(self, user: str) -> None:
        """As `restore`, unless the health check of another volume has just done that."""
        if (now_s := time.monotonic()) >= self._due_s or user == self._checker:
            self._due_s, self._checker = now_s + _SHARED_S, user
            self.restore()

    def trouble(self, user: str) -> str:
        """Describes the settings of this user that the last check could not restore, or returns ""."""
        with self._lock:
            return "; ".join(text for setting, text in self._failures.items() if (setting, user) in self._watched)

    def _restore(self, setting: HostSetting, wanted: int) -> None:
        if (found := self.read(setting)) != wanted:
            self._write(setting, wanted)
            self.changes += 1
            _log.warning("%s was %d; set it back to %d, because %s", setting.name, found, wanted, setting.reason)

    def _write(self, setting: HostSetting, value: int) -> None:
        (self.root / setting.path).write_text(f"{value}\n")


def _wanted(setting: HostSetting, value: int | None) -> int:
    wanted = setting.value if value is None else value
    assert wanted is not None, f"{setting.name} has no fixed value"
    return wanted


HOST = HostSettings(Path("/"))
