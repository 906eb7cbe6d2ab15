"""Keeps udev from competing with a failover for the CPU of a small node.

udev forks a worker for each new block device, whatever its rules say. These workers delay modprobe and the kernel
threads that carry the volume's I/O, although no step of a failover needs their results. A lower priority does not help.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import threading

CPUS_MAX = 2
PAUSE_S = 1.5
"""This covers the mount, the start of nfsd and the return of the clients."""
_SCRIPT = """trap 'udevadm control --start-exec-queue' EXIT; trap exit HUP INT PIPE TERM
udevadm control --timeout=1 --stop-exec-queue; echo; sleep "$0"
"""

_paused = threading.Lock()


def pause() -> None:
    """Makes udev queue its events for `PAUSE_S`. A shell ends the pause, so that happens even if this process is
    killed. hactld.service ends it if both are. It never fails."""
    if (os.cpu_count() or 1) > CPUS_MAX or not _paused.acquire(blocking=False):
        return
    with contextlib.ExitStack() as undo, contextlib.suppress(OSError, RuntimeError):
        undo.callback(_paused.release)
        quiet = subprocess.DEVNULL
        shell = subprocess.Popen(["sh", "-c", _SCRIPT, str(PAUSE_S)], stdin=quiet, stdout=subprocess.PIPE, stderr=quiet)
        assert shell.stdout is not None
        with shell.stdout:
            shell.stdout.readline()
        undo.callback(shell.wait)
        threading.Thread(target=undo.pop_all().close, daemon=True).start()
