"""Runs restic, rsync and ssh with the secrets of a backup. No secret is written to a disk, an argument or the log."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from fs.shared._libc import memfd_create
from hactl.backup.settings import BackupSettings, SshHost
from hactl.errors import HaError

_SSH = ("ssh", "-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=30")
_LINES_KEPT, _LINE_CHARS = 6, 300


class ProgramFailed(HaError):
    def __init__(self, program: str, status: int, lines: Sequence[str]) -> None:
        super().__init__(f"{program} failed with status {status}: {' '.join(lines) or 'it printed no reason'}")
        self.status = status


class Interrupted(BaseException):
    """A signal has ended the run. No handler of errors may continue it."""


class BackupPrograms(NamedTuple):
    settings: BackupSettings
    environment: dict[str, str]
    ssh_options: tuple[str, ...]

    @classmethod
    def of(cls, settings: BackupSettings) -> BackupPrograms:
        """The settings replace any variables of restic that the caller has set."""
        own = {name: value for name, value in os.environ.items() if name == "RESTIC_CACHE_DIR" or name[:7] != "RESTIC_"}
        options: list[str] = []
        if settings.ssh_key:
            options += ["-oIdentitiesOnly=yes", "-i", _in_memory(settings.ssh_key)]
        if settings.known_hosts:
            options += ["-oStrictHostKeyChecking=yes", f"-oUserKnownHostsFile={_in_memory(settings.known_hosts)}"]
            options += ["-oUpdateHostKeys=no"]
        return cls(settings, own | settings.variables, tuple(options))

    def ssh(self, host: SshHost) -> list[str]:
        """Returns the command without the host's name."""
        return [*_SSH, *self.ssh_options, *(("-p", host.port) if host.port else ())]

    def restic(self) -> list[str]:
        if (host := self.settings.sftp_host) is None:
            return ["restic"]
        command = shlex.join([*self.ssh(host), host.login + host.name, "-s", "sftp"])
        return ["restic", "--option", f"sftp.command={command}"]

    def run(
        self,
        argv: Sequence[str],
        *,
        given: bytes = b"",
        capture: bool = False,
        fatal: Callable[[str], bool] | None = None,
    ) -> bytes:
        """Logs the program's messages, and kills it at one that is `fatal`. Returns its output if that is to be
        captured. Raises HaError. However it ends, the program and its children have been killed."""
        with open(memfd_create("in"), "w+b") as stdin, open(memfd_create("out"), "w+b") as stdout:
            stdin.write(given)
            stdin.seek(0)
            reading, writing = os.pipe()
            with open(reading, errors="backslashreplace", newline="\n") as messages:
                process = self._start(argv, stdin.fileno(), stdout.fileno() if capture else writing, writing)
                last: list[str] = []
                try:
                    for line in filter(None, map(str.strip, messages)):
                        if is_fatal := bool(fatal and fatal(line)):
                            _kill(process)
                        last = [*last[1 - _LINES_KEPT :], self.log(line)[:_LINE_CHARS]]
                        if is_fatal:
                            raise HaError(f"{argv[0]} was stopped, because its result would be incomplete: {last[-1]}")
                    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
                finally:
                    _kill(process)
                    process.wait()
            if process.returncode:
                raise ProgramFailed(argv[0], process.returncode, last)
            stdout.seek(0)
            return stdout.read()

    def _start(self, argv: Sequence[str], stdin: int, stdout: int, stderr: int) -> subprocess.Popen[bytes]:
        try:
            return subprocess.Popen(
                argv, stdin=stdin, stdout=stdout, stderr=stderr, env=self.environment, start_new_session=True
            )
        except FileNotFoundError:
            raise HaError(f"{argv[0]} is not installed on this node") from None
        finally:
            os.close(stderr)

    def log(self, text: str) -> str:
        """Returns the line as it was logged. File names and other hosts may contribute any character."""
        line = self.settings.without_secrets(text)
        line = line if line.isprintable() else ascii(line)[1:-1]
        print(line, file=sys.stderr, flush=True)
        return line


def _kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def _in_memory(text: str) -> str:
    """Returns the path of a file that lasts as long as this process, also across an exec."""
    descriptor = memfd_create("ssh", inheritable=True)
    os.fchmod(descriptor, 0o600)
    os.write(descriptor, text.encode())
    return f"/proc/{os.getpid()}/fd/{descriptor}"
