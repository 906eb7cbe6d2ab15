"""Changes how long the I/O of a leg waits for its iSCSI connection.

md and the guard wait for every request that they have sent to a dropped leg, and only a transport can take one back.
For iSCSI, the connection is reset, and the session and its registration stay. Other transports keep the I/O until
their own timeouts expire.

The last good leg needs the opposite: its reads must wait for a lost connection until the floating IP is closed.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from fencing.devices._device_mapper import SYS_BLOCK, is_multipath, paths_of
from fs.shared._atomic_file import write_atomic
from fs.shared._libc import try_read_text
from hactl.volume.storage import _iscsid

_log = logging.getLogger(__name__)

_ATTEMPTS, _ATTEMPT_S = 3, 1.5
_POLL_S = 0.05
_REPEAT_EVERY_S, _ADOPTION_S = 1.0, 30.0
NOTES = Path("/run/hactl/aborts")
"""The usual replacement timeout of each session that has another one at present."""
_usual: dict[str, str] = {}
_wanted: dict[str, int | None] = {}
_changing = threading.Lock()


def abort_io(volume: str, disk: str, released: Callable[[], bool], after_s: float) -> None:
    """`released` returns whether the mirror has stopped waiting for the disk. This may block as long as the disk."""
    try:
        if _happens(released, after_s):
            return
        with ExitStack() as restore:
            paths = dict(_iscsi_paths(_kernel_name(disk)))
            for _ in range(_ATTEMPTS if paths else 0):
                for state, session in paths.items():
                    _fail_at_once(state, session, restore)
                _iscsid.reset_sessions(paths.values())
                if _happens(released, _ATTEMPT_S):
                    return
        _log.warning("volume=%s the I/O of %s cannot be aborted, so clients wait for its timeouts", volume, disk)
    except OSError as error:
        _log.warning("volume=%s aborting the I/O of %s failed: %s", volume, disk, error)


class ReadHold:
    """Raises the replacement timeout of a mirror's last good leg to `seconds`. Sessions with other LUNs, and the
    paths of a multipath map, keep the timeouts that the administrator has chosen."""

    def __init__(self, volume: str, seconds: int) -> None:
        self._volume, self._seconds = volume, seconds
        self._disks: frozenset[str] = frozenset()
        self._sessions: set[str] = set()

    def set(self, disks: Iterable[str]) -> None:
        """It waits for no disk, and restores the timeouts of all other disks."""
        if (disks := frozenset(disks)) == self._disks:
            return
        self._disks, before, self._sessions = disks, self._sessions, set()
        for name in before:
            _set_timeout(name, None)
        try:
            names = (name for name in map(_kernel_name, disks) if not is_multipath(name))
            for _, session in (path for name in names for path in _iscsi_paths(name)):
                if _has_one_lun(session) and 0 <= int(_usual_timeout(session.name)) < self._seconds:
                    self._sessions.add(session.name)
                    _set_timeout(session.name, self._seconds)
        except (OSError, ValueError) as error:
            _log.warning("volume=%s the replacement timeout of its last leg cannot be raised: %s", self._volume, error)


def restore_timeouts() -> None:
    """Restores the timeouts that an earlier hactld of this boot has changed. A raised one stays until the keepers
    have had time to ask for it again."""
    for note in NOTES.glob("session*"):
        try:
            _usual[note.name], _wanted[note.name] = str(int(note.read_text())), None
            if try_read_text(f"{_iscsid.SESSIONS / note.name}/recovery_tmo").strip() in ("", "0"):
                _apply(note.name)
            else:
                _apply_later(note.name, _ADOPTION_S)
        except (OSError, ValueError) as error:
            _log.warning("the replacement timeout of iSCSI %s cannot be restored: %s", note.name, error)


def _usual_timeout(session: str) -> str:
    return _usual.get(session) or (_iscsid.SESSIONS / session / "recovery_tmo").read_text().strip()


def _set_timeout(session: str, seconds: int | None) -> None:
    """None restores the usual one."""
    with _changing:
        if seconds is not None and session not in _usual:
            _usual[session] = _usual_timeout(session)
            with suppress(OSError):  # A full /run must not keep clients waiting.
                write_atomic(NOTES / session, _usual[session], stable=False)
        _wanted[session] = seconds
    _apply(session)


def _apply(session: str) -> None:
    """The kernel refuses a change until the session has logged in again, so it is repeated in the background."""
    with _changing:
        if session not in _usual:
            return
        seconds = _wanted[session]
        try:
            timeout = _iscsid.SESSIONS / session / "recovery_tmo"
            timeout.write_text(_usual[session] if seconds is None else str(seconds))
        except OSError as error:
            if error.errno != errno.ENOENT:  # The session still exists.
                _apply_later(session, _REPEAT_EVERY_S)
                return
        if seconds is None:
            del _usual[session], _wanted[session]
            (NOTES / session).unlink(missing_ok=True)


def _apply_later(session: str, seconds: float) -> None:
    timer = threading.Timer(seconds, _apply, (session,))
    timer.daemon = True
    timer.start()


def _has_one_lun(session: Path) -> bool:
    return len(list(session.glob("device/target*/*/scsi_device"))) == 1


def _fail_at_once(state: Path, session: Path, restore: ExitStack) -> None:
    """Keeps the disk's commands from waiting for the next login.

    If the session has other LUNs, they must wait, so only this disk is set offline. The kernel blocks an offline disk
    too, and a request that arrives after that waits for the session's replacement timeout."""
    if (session / "recovery_tmo").read_text().strip() == "0":
        return
    if _has_one_lun(session):
        restore.callback(_set_timeout, session.name, None)
        _set_timeout(session.name, 0)
    elif _change(state, "running", "offline"):
        restore.callback(_change, state, "offline", "running")


def _kernel_name(disk: str) -> str:
    return os.path.basename(os.path.realpath(disk))


def _happens(condition: Callable[[], bool], within_s: float) -> bool:
    until_s = time.monotonic() + within_s
    while not condition():
        if time.monotonic() >= until_s:
            return False
        time.sleep(_POLL_S)
    return True


def _iscsi_paths(name: str) -> Iterator[tuple[Path, Path]]:
    """Yields the `state` attribute and the session of each path."""
    for path in paths_of(name) if is_multipath(name) else [name]:
        device = (SYS_BLOCK / path / "device").resolve()
        yield from ((device / "state", _iscsid.SESSIONS / part) for part in device.parts if part[:7] == "session")


def _change(state: Path, before: str, after: str) -> bool:
    """If hactld is killed while a disk is offline, iscsid sets it running after the next login."""
    with suppress(OSError):  # The transport has blocked or removed the device.
        if state.read_text().strip() == before:
            state.write_text(f"{after}\n")
            return True
    return False
