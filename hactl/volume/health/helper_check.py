"""Checks that this node can still start hactl's helper programs.

An upgrade of Python can remove the interpreter or the modules from under a running hactld. Starting Python is
expensive, so a trial runs only after these files have changed, while trials fail, and otherwise rarely. A trial that
is slow or lacks resources shows nothing, and the previous result stays.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field

from fencing.errors import is_shortage
from fs.kernel.threads._pool import CallQueue
from fs.shared.text import printable

_log = logging.getLogger(__name__)

CHECK_HELPERS_S = 5.0
CHECKS_PER_TRIAL = 120
TRIAL_S = 60.0
_HELPER = "fs.nfs._recorder"


def installation() -> object:
    """Returns a value that changes when the interpreter, its library or hactl is replaced or removed."""

    def identity(path: str) -> tuple[int, int] | None:
        try:
            found = os.stat(path)
        except OSError:
            return None
        return found.st_ino, found.st_mtime_ns

    return [identity(path) for path in (sys.executable, os.__file__, __file__)]


def trial() -> str | None:
    """Loads a helper program in a new process. Returns the error, "" if there was none, or None if that is unknown."""
    try:
        done = subprocess.run(
            [sys.executable, "-c", f"import {_HELPER}"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            cwd="/",
            start_new_session=True,
            timeout=TRIAL_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        return None if is_shortage(error) or error.errno == errno.EAGAIN else f"{sys.executable}: {error.strerror}"
    if done.returncode == 0:
        return ""
    if -done.returncode in (signal.SIGKILL, signal.SIGTERM):
        return None
    last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    return printable(last_line[:200]) or f"{sys.executable} ended with status {done.returncode}"


@dataclass(slots=True)
class HelperCheck:
    """`changed` is called when `trouble` has changed."""

    changed: Callable[[], None]
    trouble: str = ""
    """Why this node can take no volume, or "". hactld itself has just started, so nothing is wrong at first."""
    _tried: object = None
    """The installation on which a trial last succeeded."""
    _checks: int = 0
    _queue: CallQueue = field(default_factory=CallQueue)

    async def check(self) -> None:
        """Must be called every `CHECK_HELPERS_S`."""
        error = await asyncio.get_running_loop().run_in_executor(self._queue, self._try_if_due)
        if error is None:
            return
        trouble = error and f"hactl's helper programs cannot start ({error}): reinstall hactl, and restart hactld"
        if trouble != self.trouble:
            _log.warning("%s", trouble or "hactl's helper programs can start again")
            self.trouble = trouble
            self.changed()

    def _try_if_due(self) -> str | None:
        present = installation()
        self._checks += 1
        if self._checks == 1:
            self._tried = present
        if present == self._tried and self._checks % CHECKS_PER_TRIAL:
            return None
        error = trial()
        self._tried = present if error == "" else None
        return error
