"""Runs `hactl` in processes that wait on the nodes (runner/probes/commands.py).

A new process costs a guest a second of CPU time, which slows down the boot or the failover that is being observed.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import partial
from weakref import WeakKeyDictionary

from hwlab.errors import CommandTimeout
from hwlab.image.package import MODULES_DIR
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import SSH_FAILED, Completed, SshCommand, end_process
from hwlab.paths import PACKAGE_DIR

SCRIPT = PACKAGE_DIR / "runner/probes/commands.py"
QUERIES = frozenset({"status", "history", "timing"})
"""These commands change nothing, so they can be repeated if their process ends without an answer."""


class CommandProcess:
    """One waiting process on one node. `start` starts a command there, with pipes for stdin and stdout."""

    def __init__(self, node: str, start: Callable[[list[str]], subprocess.Popen[bytes]]) -> None:
        self._node = node
        self._process = start(["python3", "-c", SCRIPT.read_text(), MODULES_DIR])

    def run(self, arguments: Sequence[str], timeout_s: float) -> Completed | None:
        """Returns None if the process has ended. After CommandTimeout, the process is closed."""
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None and stdout is not None
        with contextlib.suppress(BrokenPipeError):
            os.write(stdin.fileno(), f"{json.dumps(arguments)}\n".encode())
        deadline, line = time.monotonic() + timeout_s, b""
        while not line.endswith(b"\n"):
            if not select.select([stdout], [], [], max(deadline - time.monotonic(), 0))[0]:
                self.close()
                raise CommandTimeout(self._node, " ".join(["hactl", *arguments]), timeout_s)
            if not (data := os.read(stdout.fileno(), 1 << 16)):
                return None
            line += data
        status, output, errors = json.loads(line)
        return Completed(status=status, stdout=output.encode(), stderr=errors.encode())

    def unreachable(self) -> bool:
        """After `run` has returned None, tells whether ssh failed."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self._process.wait(1) == SSH_FAILED
        return False

    def close(self) -> None:
        end_process(self._process)


_idle: WeakKeyDictionary[SshCommand, list[CommandProcess]] = WeakKeyDictionary()
"""A process is taken out while it answers, so that threads do not wait for each other."""


def query(host: Host, arguments: Sequence[str], timeout_s: float) -> Completed:
    """Runs one of `QUERIES`, with the same result as `host.command.run(["hactl", *arguments], check=False)`."""
    idle, deadline = _idle.setdefault(host.command, []), time.monotonic() + timeout_s
    new = False
    while not new:
        try:
            process = idle.pop()
        except IndexError:
            process, new = CommandProcess(host.name, partial(host.command.start, stdin=subprocess.PIPE)), True
        if answer := process.run(arguments, deadline - time.monotonic()):
            idle.append(process)
            return answer
        with contextlib.closing(process):
            if new and process.unreachable():
                return Completed(status=SSH_FAILED, stdout=b"", stderr=b"no connection")
    # The host's hactl was not installed from the Debian package.
    return host.command.run(["hactl", *arguments], timeout_s=timeout_s, check=False)
