"""`hactl lock`: runs a command under a lock on a volume, with a fencing token.

The lock is NFSv4's, so it survives takeovers. The token is a number in the locked file. Rules:

- Each holder adds one, and has that on the disk BEFORE its command starts: no token is given out twice.
- The server keeps the lock for one lease after it last heard this client, and the next server for a grace period, which
  is no shorter. A read of the file that succeeds shows that the lock was held when the read began. So the command is
  stopped before a lease has passed since the last such read, and at once if a read fails or shows another token.
- A host that is frozen stops nothing in time. That is what the token is for: whatever the command changes outside of
  the volume must refuse a token lower than one that it has seen.
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import click

from hactl.clerk import mounts

ASK_EVERY_S = 0.5
TERM_BEFORE_S, KILL_BEFORE_S = 2.0, 1.0
"""Before the lease ends. The server counts it in whole seconds, so it may be one shorter there."""
DRIFT = 0.05
"""How much faster the server's clock may run."""
NOT_FREE, LOST = os.EX_TEMPFAIL, os.EX_PROTOCOL
_LOOK_S = 0.05
_FORMAT, _CONTENT = b"hactl-lock %020d\n", re.compile(rb"hactl-lock (\d{20})\n")


def _now_s() -> float:
    """Counts while the host is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_token(file: int) -> int:
    """0 for an empty file. ValueError if it has other content."""
    content = os.pread(file, 4096, 0)
    if found := _CONTENT.fullmatch(content):
        return int(found[1])
    if content:
        raise ValueError("it is not a hactl lock file; choose another name")
    return 0


def acquire(file: int, timeout_s: float) -> int | None:
    """The new token; None if somebody else kept the lock. Polls: the kernel's own wait backs off to 30 s."""
    deadline_s = _now_s() + timeout_s
    while True:
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        if _now_s() >= deadline_s:
            return None
        time.sleep(ASK_EVERY_S)
    token = read_token(file) + 1
    os.pwrite(file, _FORMAT % token, 0)
    os.fsync(file)
    return token


@dataclass(slots=True)
class HeldLock:
    """What is known of a lock that was acquired."""

    file: int
    token: int
    lease_s: Callable[[], float]
    until_s: float = 0.0
    lost: str = ""

    def left_s(self) -> float:
        return 0.0 if self.lost else self.until_s - _now_s()

    def confirm(self) -> None:
        """Blocks while the server is down."""
        asked_s = _now_s()
        try:
            if read_token(self.file) == self.token:
                self.until_s = asked_s + self.lease_s() * (1 - DRIFT)
            else:
                self.lost = "another process has taken it"
        except (OSError, ValueError) as error:
            self.lost = f"its file cannot be read: {error}"

    def watch(self) -> None:
        while not self.lost:
            time.sleep(ASK_EVERY_S)
            self.confirm()


def supervise(held: HeldLock, command: Sequence[str]) -> int | None:
    """The command's exit status, as a shell gives it; None if it was stopped, or not started, for lack of the lock."""
    while held.left_s() <= TERM_BEFORE_S:
        if held.lost:
            return None
        held.confirm()
    # If this process is killed, so is the command. What that has started inherits the file, and so keeps the lock.
    process = subprocess.Popen(
        ["setpriv", "--pdeathsig", "KILL", "--", *command],
        env=os.environ | {"HACTL_LOCK_TOKEN": str(held.token)},
        pass_fds=[held.file],
        start_new_session=True,
    )

    def send(number: int, _: object = None) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, number)

    def ends(before_s: float) -> bool:
        while held.left_s() > before_s:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_LOOK_S)
                return held.left_s() > 0
        return False

    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, send)
    threading.Thread(target=held.watch, daemon=True).start()
    try:
        if ends(TERM_BEFORE_S):
            return process.returncode if process.returncode >= 0 else 128 - process.returncode
        send(signal.SIGTERM)
        ends(KILL_BEFORE_S)
        return None
    finally:
        send(signal.SIGKILL)


def _mount_of(name: str) -> mounts.NfsMount:
    """A lock anywhere else would exclude nobody; on the node that serves the volume it would ignore grace."""
    device = os.stat(os.path.dirname(os.path.realpath(name))).st_dev
    for mount in mounts.mounted():
        if mount.device == f"{os.major(device)}:{os.minor(device)}" and not mount.local_locks:
            return mount
    raise ValueError("it must be on an NFSv4 mount without the option local_lock")


@click.command()
@click.argument("name")
@click.argument("command", nargs=-1, required=True)
@click.option("--timeout", "timeout_s", type=click.FloatRange(min=0), help="Seconds to wait for the lock.")
def lock(name: str, command: tuple[str, ...], timeout_s: float | None) -> None:
    """Run a command under a lock on a volume.

    NAME is the lock file, on an NFS mount of the volume. COMMAND gets HACTL_LOCK_TOKEN, a number that is higher than
    that of every earlier holder. COMMAND is stopped before the lock can be lost.

    The exit code is that of COMMAND, 75 if the lock did not become free in time, or 76 if the lock was lost.

    Example: hactl lock /mnt/v1/report.lock -- make report
    """
    try:
        mount = _mount_of(name)
        file = os.open(name, os.O_RDWR | os.O_CREAT | os.O_DIRECT, 0o666)
        token = acquire(file, math.inf if timeout_s is None else timeout_s)
    except (OSError, ValueError) as error:
        raise click.ClickException(f"cannot lock {name}: {error}") from error
    if token is None:
        click.echo(f"{name} is locked by another process", err=True)
        raise SystemExit(NOT_FREE)
    held = HeldLock(file, token, lambda: mounts.lease_s(mount))
    status = supervise(held, command)
    if status is None:
        click.echo(f"{name}: lock lost, command stopped: {held.lost or f'{mount.address} does not answer'}", err=True)
    raise SystemExit(LOST if status is None else status)
