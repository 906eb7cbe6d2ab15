"""A volatile write cache in front of a disk's file, which loses every write that the guest has not flushed.

nbdkit's cache filter holds the writes, and nbdfuse presents the result to the emulator as a file. It is mounted in a
namespace of its own, so the mount ends with the process. Closing the file flushes it, as a clean shutdown would.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from hwlab.errors import LabError
from hwlab.machines import procs


def cached(disk: Path) -> Path:
    """Returns the path that the emulator opens instead of the disk's file."""
    return disk.with_suffix(".cached")


def start(disk: Path, prefix: Sequence[str] = ()) -> None:
    """`prefix` enters the lab's network namespace, by which `hwlab down` finds all processes."""
    lose(disk)
    mounted, ready, log = disk.with_suffix(".mount") / "disk", _pid_file(disk), disk.with_suffix(".log")
    mounted.parent.mkdir(exist_ok=True)
    # The filter `fua` ends a flush in this machine's page cache, which outlives every guest.
    server = ["nbdkit", "--single", "file", str(disk), "--filter=cache", "--filter=fua"]
    server += ["cache=writeback", "cache-min-block-size=4096", "fuamode=discard"]
    client = ["nbdfuse", "--pidfile", str(ready), str(mounted), "--command", *server]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [*prefix, "unshare", "--mount", "--propagation=slave", *client],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd="/",
            start_new_session=True,
        )
    deadline = time.monotonic() + procs.TIMEOUT_S
    while not ready.exists():
        if process.poll() is not None or time.monotonic() > deadline:
            process.kill()
            raise LabError(f"the write cache of {disk} did not start: {log.read_text().strip()}")
        time.sleep(0.02)
    cached(disk).symlink_to(f"/proc/{process.pid}/root{mounted}")


def lose(disk: Path) -> None:
    """Discards the cache. Its user must be frozen first, or it would see I/O errors."""
    leaders = procs.started_by(_pid_file(disk))
    procs.kill_all(lambda: procs.in_sessions(leaders), f"the write cache of {disk}")
    _pid_file(disk).unlink(missing_ok=True)
    cached(disk).unlink(missing_ok=True)


def _pid_file(disk: Path) -> Path:
    return disk.with_suffix(".pid")
