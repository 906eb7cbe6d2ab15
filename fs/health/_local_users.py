"""Ends the local processes that would keep a volume from being unmounted, such as `find` or a forgotten shell.

They could not continue in any case, because the next primary takes the disk away. A process counts if its working
directory, root, program or an open file lies in the volume's mount or in a snapshot that is mounted below it.
"""

from __future__ import annotations

import errno
import logging
import os
import signal
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from fs.kernel import _device
from fs.shared import _libc

_log = logging.getLogger(__name__)

PROC = Path("/proc")
TERMINATE_S = 3.0
_POLL_S = 0.05
_OWN_UNIT = "hactld.service"


def end_local_users(volume: str, path: Path, within_s: float) -> None:
    """Sends SIGTERM, and SIGKILL after at most `within_s`. It does not wait for a process that hangs in the kernel."""
    below = [mount for mount in _device.mounts() if _lies_in(mount.path, str(path))]
    foreign = [mount.path for mount in below if not mount.source.startswith(("/dev/", "hactl"))]
    devices = {os.makedev(*map(int, mount.device.split(":"))) for mount in below if mount.path not in foreign}
    kill_s, warned = time.monotonic() + min(within_s, TERMINATE_S), set[int]()
    while devices:
        is_late, users = time.monotonic() >= kill_s, set[int]()
        for pid in {int(name) for name in os.listdir(PROC) if name.isdecimal()} - {1, os.getpid()}:
            # The descriptor keeps the signal from reaching another process that has got the number meanwhile.
            with suppress(OSError), _libc.pidfd_open(pid) as process:
                if used := _used_path(PROC / str(pid), str(path), devices, foreign):
                    users.add(pid)
                    if pid not in warned:
                        name = (PROC / str(pid) / "comm").read_text(errors="replace").strip()
                        _log.warning("volume=%s ending process %d (%r), which uses %r", volume, pid, name, used)
                    if is_late or pid not in warned:
                        _libc.pidfd_send_signal(process, signal.SIGKILL if is_late else signal.SIGTERM)
        if is_late or not users:
            return
        warned |= users
        time.sleep(_POLL_S)


def _used_path(process: Path, top: str, devices: Collection[int], foreign: Collection[str]) -> str | None:
    """Only paths below `top` are examined, because a stat on another file system could hang. The device must match
    too, since the same path can mean something else in a container."""
    descriptors = (f"fd/{number}" for number in os.listdir(process / "fd"))
    for link in (f"{process}/{name}" for name in ("cwd", "root", "exe", *descriptors)):
        with suppress(OSError):  # The file was closed meanwhile.
            target = os.readlink(link)
            is_inside = _lies_in(target, top) and not any(_lies_in(target, other) for other in foreign)
            if is_inside and _is_on(link, devices):
                units = (process / "cgroup").read_text(errors="replace").replace("\n", "/").split("/")
                return None if _OWN_UNIT in units else target
    return None


def _is_on(link: str, devices: Collection[int]) -> bool:
    try:
        return os.stat(link).st_dev in devices
    except OSError as error:
        return error.errno == errno.EIO  # XFS answers so after it was shut down.


def _lies_in(path: str, top: str) -> bool:
    return f"{path}/".startswith(f"{top}/")
