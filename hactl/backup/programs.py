"""Runs restic, rsync and ssh with the secrets of a backup. No secret is written to a disk, an argument or the log."""

from __future__ import annotations

import os
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from fs.shared._libc import memfd_create, pidfd_open
from fs.shared.text import printable
from hactl.backup.progress import Progress, stalled
from hactl.backup.settings import BackupSettings, SshHost
from hactl.errors import HaError

_SSH = ("ssh", "-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=30")
_LINES_KEPT, _LINE_CHARS = 6, 300
_LOOK_S = 1.0
_WORK_BYTES = 1 << 20
"""A program that has read this much has made progress. Keeping a connection and a lock alive takes far less."""
_RESTIC_VARIABLES = {"RESTIC_PROGRESS_FPS": "0.5", "TZ": "UTC"}
"""restic keeps one backup for each local day, and nodes may differ in their zones."""


class ProgramFailed(HaError):
    def __init__(self, program: str, status: int, lines: Sequence[str], output: bytes = b"") -> None:
        super().__init__(f"{program} failed with status {status}: {' '.join(lines) or 'it printed no reason'}")
        self.status, self.lines, self.output = status, lines, output


class Stalled(HaError):
    """A program has made no progress in time, and has been killed."""


class Interrupted(BaseException):
    """A signal has ended the run. No handler of errors may continue it."""


class BackupPrograms(NamedTuple):
    settings: BackupSettings
    environment: dict[str, str]
    ssh_options: tuple[str, ...]
    progress: Progress
    clock: Callable[[], float]

    @classmethod
    def of(
        cls, settings: BackupSettings, *, progress: Progress | None = None, clock: Callable[[], float] = time.time
    ) -> BackupPrograms:
        options: list[str] = []
        if settings.ssh_key:
            options += ["-oIdentitiesOnly=yes", "-i", _in_memory(settings.ssh_key)]
        if settings.known_hosts:
            options += ["-oStrictHostKeyChecking=yes", f"-oUserKnownHostsFile={_in_memory(settings.known_hosts)}"]
            options += ["-oUpdateHostKeys=no"]
        return cls(settings, settings.environment(os.environ), tuple(options), progress or Progress(), clock)

    def ssh(self, host: SshHost) -> list[str]:
        """Returns the command without the host's name."""
        return [*_SSH, *self.ssh_options, *(("-p", host.port) if host.port else ())]

    def restic(self, *ssh_options: str) -> list[str]:
        if (host := self.settings.sftp_host) is None:
            return ["restic"]
        command = shlex.join([*self.ssh(host), *ssh_options, host.login + host.name, "-s", "sftp"])
        return ["restic", "--option", f"sftp.command={command}"]

    def run(
        self,
        argv: Sequence[str],
        *,
        given: bytes = b"",
        capture: bool = False,
        on_line: Callable[[str], bool] = lambda line: False,
    ) -> bytes:
        """Logs those of the program's messages that `on_line` has not consumed. Returns its output if that is to be
        captured. Raises HaError. However it ends, the program and its children have been killed."""
        with open(memfd_create("in"), "w+b") as stdin, open(memfd_create("out"), "w+b") as stdout:
            stdin.write(given)
            stdin.seek(0)
            reading, writing = os.pipe()
            with open(reading, "rb", buffering=0):
                process = self._start(argv, stdin.fileno(), stdout.fileno() if capture else writing, writing)
                last: list[str] = []
                try:
                    for line in self._lines(argv[0], process.pid, reading):
                        if line and not on_line(line):
                            last = [*last[1 - _LINES_KEPT :], self.log(line)[:_LINE_CHARS]]
                finally:
                    _kill(process)
                    process.wait()
            stdout.seek(0)
            if process.returncode:
                raise ProgramFailed(argv[0], process.returncode, last, stdout.read())
            return stdout.read()

    def _lines(self, program: str, pid: int, pipe: int) -> Iterator[str]:
        """Ends when the program has exited and its messages have ended. Raises Stalled."""
        rest, read_bytes = b"", 0
        self.progress.advance()
        with pidfd_open(pid) as exited:
            awaited = {pipe, exited.fileno()}
            while awaited:
                ready = select.select(awaited, [], [], _LOOK_S)[0]
                data = os.read(pipe, 1 << 16) if pipe in ready else b""
                awaited -= {each for each in ready if each != pipe or not data}
                *lines, rest = (rest + data + b"\n" * (pipe not in awaited)).split(b"\n")
                yield from (line.decode(errors="backslashreplace").strip() for line in lines)
                if (total := _read_bytes(pid)) >= read_bytes + _WORK_BYTES:
                    read_bytes = total
                    self.progress.advance()
                if awaited and self.progress.is_stalled():
                    raise Stalled(f"{program}: {stalled(self.progress.patience_s)}")

    def _start(self, argv: Sequence[str], stdin: int, stdout: int, stderr: int) -> subprocess.Popen[bytes]:
        environment = self.environment | _RESTIC_VARIABLES
        try:
            return subprocess.Popen(
                argv, stdin=stdin, stdout=stdout, stderr=stderr, env=environment, start_new_session=True
            )
        except FileNotFoundError:
            raise HaError(f"{argv[0]} is not installed on this node") from None
        finally:
            os.close(stderr)

    def log(self, text: str) -> str:
        """Returns the line as it was logged. File names and other hosts may contribute any character."""
        line = printable(self.settings.without_secrets(text))
        print(line, file=sys.stderr, flush=True)
        return line


def _read_bytes(pid: int) -> int:
    """Counts files, pipes and sockets alike."""
    with suppress(OSError):  # The program has exited, or the kernel does not count.
        return int(Path(f"/proc/{pid}/io").read_text().split()[1])
    return 0


def _kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def _in_memory(text: str) -> str:
    """Returns the path of a file that lasts as long as this process, also across an exec."""
    descriptor = memfd_create("ssh", inheritable=True)
    os.fchmod(descriptor, 0o600)
    os.write(descriptor, text.encode())
    return f"/proc/{os.getpid()}/fd/{descriptor}"
