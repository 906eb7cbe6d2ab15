"""Keeps udev from competing with a failover for the CPU of a small node.

udev forks a worker for each new block device, whatever its rules say. These workers delay modprobe and the kernel
threads that carry the volume's I/O, although no step of a failover needs their results. A lower priority does not help.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator

CPUS_MAX = 2
PAUSE_S, PAUSE_MAX_S = 4.0, 10.0
"""The first covers the start of a volume, and the loss of a leg that follows if the old primary is shutting down.
Further volumes extend the pause."""
CONTROL = "/run/udev/control"
_ANSWER_S = 0.2
_STOP_QUEUE, _END = (struct.pack("=16sII256x", b"udev-hactl", 0xDEAD1DEA, kind) for kind in (2, 0))
"""`udevadm control --stop-exec-queue` sends these (systemd's udev-ctrl.h), but starting it takes as long as a mount."""
_START_QUEUE = ("udevadm", "control", "--timeout=1", "--start-exec-queue")

_paused = threading.Lock()
_forbidden = threading.Event()
_forbidden.set()
needed = threading.Event()
"""Set permanently on a node with a volume that cannot start without udev."""
_asked_s = 0.0


@contextlib.contextmanager
def udev_pauses() -> Iterator[None]:
    """Allows `pause`. Only hactld may do so, because hactld.service ends the pause of a process that was killed."""
    _forbidden.clear()
    try:
        yield
    finally:
        _forbidden.set()
        with _paused:
            pass


def pause() -> None:
    """Makes udev queue its events for `PAUSE_S`. It never fails."""
    global _asked_s
    _asked_s = time.monotonic()
    if (os.cpu_count() or 1) > CPUS_MAX or needed.is_set() or not _paused.acquire(blocking=False):
        return
    with contextlib.ExitStack() as undo, contextlib.suppress(OSError, RuntimeError):
        undo.callback(_paused.release)
        if _forbidden.is_set():
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
            control.settimeout(_ANSWER_S)
            control.connect(CONTROL)
            control.send(_STOP_QUEUE)
            undo.callback(_resume)
            with contextlib.suppress(OSError):  # udev would handle new devices before this message.
                control.send(_END)
                control.recv(1)
        threading.Thread(target=_resume_later, daemon=True).start()
        undo.pop_all()


def _resume_later() -> None:
    latest_s = time.monotonic() + PAUSE_MAX_S
    while (left_s := min(_asked_s + PAUSE_S, latest_s) - time.monotonic()) > 0 and not _forbidden.wait(left_s):
        pass
    while not _resume() and not _forbidden.wait(PAUSE_S):
        pass
    _paused.release()


def _resume() -> bool:
    try:
        return subprocess.run(_START_QUEUE, capture_output=True, check=False).returncode == 0
    except OSError:
        return False
