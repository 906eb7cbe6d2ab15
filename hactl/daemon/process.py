"""The process of hactld: its options, its settings in the kernel and in Python, and its end."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import logging
import os
import stat
import sys
import time
import traceback
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, NoReturn

from fencing.devices._disk import RawDisk
from fs.mount._file_system import own_io, udev_pauses
from hactl.api.recent_log import RecentLog
from hactl.config.settings import Paths, load
from hactl.daemon.parts import DaemonParts
from hactl.daemon.service import Hactld
from hactl.errors import HaError
from hactl.volume.storage.mirror._timeouts import restore_timeouts
from hactl.volume.timeline import HostClock
from nodewatch._host import lock_code, notify_systemd, start_logging
from nodewatch.ipc._client import NodeWatchUnreachable

WATCHDOG_S = 30
"""systemd kills a hactld that is silent for so long. Until its modules are imported, the unit's longer limit holds."""
SWITCH_INTERVAL_S = 0.1
"""Each thread that waits for the interpreter lock wakes up this often. With Python's 5 ms, the threads of many volumes
use a slow CPU up once they all wait, and then keep each other waiting. Every system call passes the lock on sooner."""
NOT_NEEDED = 69
"""Exit status on a node that only votes: hactld.service takes it for success, and does not restart hactld."""


def extend_priority_to_session() -> None:
    """With autogroups, as on Debian and Ubuntu, the unit's Nice= ranks only the threads within hactld's session. The
    session itself has a nice value of its own (sched(7))."""
    if os.getsid(0) == os.getpid():
        with contextlib.suppress(OSError):  # The kernel has no autogroups, or hactld may not raise its priority.
            Path("/proc/self/autogroup").write_text(str(os.getpriority(os.PRIO_PROCESS, 0)))


def main() -> None:
    """`python -m hactl.daemon --config FILE`: exit code 2 for a configuration that is refused, `NOT_NEEDED` on a node
    that only votes."""
    parser = argparse.ArgumentParser(prog="hactld", description="hactl's recovery controller")
    parser.add_argument("--config", type=Path, default=Paths.config)
    paths = Paths(config=parser.parse_args().config)
    notify_systemd(f"WATCHDOG_USEC={WATCHDOG_S * 1_000_000}")
    try:
        config = load(paths.config, paths.stable)
    except HaError as wrong:
        print(f"hactld: {wrong}", file=sys.stderr)
        raise SystemExit(2) from wrong
    if config.me in config.votes_only:
        print(f"hactld: {config.me} only votes (votes_only): it needs only hactl-nodewatch", file=sys.stderr)
        raise SystemExit(NOT_NEEDED)
    clock = HostClock(monotonic_s=time.monotonic, unix_ms=lambda: time.time() * 1000, pause_s=time.sleep)
    start_logging("hactld", "hactl")
    logging.getLogger("hactl").addHandler(recent_log := RecentLog())
    extend_priority_to_session()
    lock_code()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    restore_timeouts()
    RawDisk.around_io = own_io
    gc.collect()
    gc.freeze()  # else a full collection walks all modules, for tens of milliseconds, also in a takeover
    asyncio.run(run_process(lambda: Hactld(DaemonParts(config, paths, clock, recent_log)).run()))


async def run_process(run: Callable[[], Coroutine[Any, Any, None]]) -> NoReturn:
    """Ends the process itself: Python would first wait for every thread, even for one that a silent disk blocks."""
    status = 1
    try:
        with udev_pauses():
            await run()
        status = 0
    except (HaError, NodeWatchUnreachable) as failed:
        print(f"hactld: {failed}", file=sys.stderr)
    except Exception:
        traceback.print_exc()
    sys.stdout.flush()
    close_sockets()
    os._exit(status)


def close_sockets() -> None:
    """A thread that waits for a silent disk keeps the process, and all that it has open, after its end. Without sockets
    that does no harm: node watch waits for the next hactld, which finds its ports free."""
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if stat.S_ISSOCK(os.fstat(int(name)).st_mode):
                os.close(int(name))
