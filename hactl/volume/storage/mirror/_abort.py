"""Ends the I/O that is stuck in a dropped leg. md and the guard wait for every request that they have sent.

Only a transport can take a request back. For iSCSI, the connection is reset, and the session and its registration stay.
Other transports keep the I/O until their own timeouts expire.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from fencing.devices._device_mapper import SYS_BLOCK, is_multipath, paths_of
from fs.kernel._atomic_file import write_atomic
from hactl.volume.storage.local_disks import _initiator

_log = logging.getLogger(__name__)

_ATTEMPTS, _ATTEMPT_S = 3, 1.5
_POLL_S = 0.05
_RESTORE_EVERY_S = 1.0
NOTES = Path("/run/hactl/aborts")
"""The usual replacement timeout of each session whose I/O is being aborted."""


def abort_io(volume: str, disk: str, released: Callable[[], bool], after_s: float) -> None:
    """`released` returns whether the mirror has stopped waiting for the disk. This may block as long as the disk."""
    try:
        if _happens(released, after_s):
            return
        with ExitStack() as restore:
            paths = dict(_iscsi_paths(os.path.basename(os.path.realpath(disk))))
            for _ in range(_ATTEMPTS if paths else 0):
                for state, session in paths.items():
                    _fail_at_once(state, session, restore)
                _initiator.reset_sessions(paths.values())
                if _happens(released, _ATTEMPT_S):
                    return
        _log.warning("volume=%s the I/O of %s cannot be aborted, so clients wait for its timeouts", volume, disk)
    except OSError as error:
        _log.warning("volume=%s aborting the I/O of %s failed: %s", volume, disk, error)


def undo_interrupted_aborts() -> None:
    """Restores the timeouts that an earlier hactld of this boot left at 0."""
    for note in NOTES.glob("session*"):
        try:
            _restore_timeout(note.name, str(int(note.read_text())))
        except (OSError, ValueError) as error:
            _log.warning("the replacement timeout of iSCSI %s cannot be restored: %s", note.name, error)


def _restore_timeout(session: str, seconds: str) -> None:
    """The kernel refuses this until the session has logged in again, so it is repeated in the background."""
    try:
        (_initiator.SESSIONS / session / "recovery_tmo").write_text(seconds)
    except OSError as error:
        if error.errno != errno.ENOENT:  # The session still exists.
            again = threading.Timer(_RESTORE_EVERY_S, _restore_timeout, (session, seconds))
            again.daemon = True
            again.start()
            return
    (NOTES / session).unlink(missing_ok=True)


def _fail_at_once(state: Path, session: Path, restore: ExitStack) -> None:
    """Keeps the disk's commands from waiting for the next login.

    If the session has other LUNs, they must wait, so only this disk is set offline. The kernel blocks an offline disk
    too, and a request that arrives after that waits for the session's replacement timeout."""
    timeout = session / "recovery_tmo"
    if (seconds := timeout.read_text().strip()) == "0":
        return
    if len(list(session.glob("device/target*/*/scsi_device"))) == 1:
        with suppress(OSError):  # A full /run must not keep clients waiting.
            write_atomic(NOTES / session.name, seconds, stable=False)
        restore.callback(_restore_timeout, session.name, seconds)
        timeout.write_text("0")
    elif _change(state, "running", "offline"):
        restore.callback(_change, state, "offline", "running")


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
        yield from ((device / "state", _initiator.SESSIONS / part) for part in device.parts if part[:7] == "session")


def _change(state: Path, before: str, after: str) -> bool:
    """If hactld is killed while a disk is offline, iscsid sets it running after the next login."""
    with suppress(OSError):  # The transport has blocked or removed the device.
        if state.read_text().strip() == before:
            state.write_text(f"{after}\n")
            return True
    return False
