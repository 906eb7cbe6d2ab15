"""Commands on hosts over ssh, with one kept connection per host: 0.1 s per command instead of 0.65 s."""

from __future__ import annotations

import contextlib
import io
import shlex
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TypeVar

from hwlab.errors import CommandFailed, CommandTimeout, LabLost

T = TypeVar("T")
R = TypeVar("R")

# ssh's own status for "no connection"; a remote command can return it too, but ours do not.
SSH_FAILED = 255

# For a host whose processor is a real one; key exchange takes most of it.
HANDSHAKE_S = 3
CONNECT_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Completed:
    """A command that ended."""

    status: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        """Standard output as text without surrounding white space."""
        return self.stdout.decode(errors="replace").strip()


def ssh_argv(control: Path, *, key_file: Path | None = None, handshake_s: int = HANDSHAKE_S) -> list[str]:
    """The command line of ssh up to further options and the destination.

    Host keys are not checked in a lab that was made a minute ago (`key_file` given); on real hosts the user's ssh
    configuration decides.
    """
    argv = ["ssh", "-T", "-S", str(control), "-o", "BatchMode=yes", "-o", f"ConnectTimeout={handshake_s}"]
    if key_file is not None:
        argv += [
            "-F", "none", "-i", str(key_file), "-o", "IdentitiesOnly=yes", "-o", "LogLevel=ERROR",
            "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
        ]  # fmt: skip
    return argv


class SshCommand:
    """Runs commands on a host, as root. `prefix` comes before ssh, to enter a network namespace.

    `is_off` tells that the host has no power, which spares a command the seconds that ssh would wait for it.
    """

    def __init__(
        self,
        host: str,
        destination: str,
        control: Path,
        *,
        key_file: Path | None = None,
        prefix: Sequence[str] = (),
        options: Sequence[str] = (),
        handshake_s: int = HANDSHAKE_S,
        is_off: Callable[[], bool] = lambda: False,
    ) -> None:
        self._host = host
        self._is_off = is_off
        self._connect_timeout_s = max(CONNECT_TIMEOUT_S, 2.0 * handshake_s)
        self._control = control
        self._lock = threading.Lock()
        ssh = [*prefix, *ssh_argv(control, key_file=key_file, handshake_s=handshake_s), *options]
        self._argv = [*ssh, "-o", "ControlMaster=no", destination]
        self._master_argv = [
            *ssh, "-M", "-N", "-f", "-o", "ControlPersist=yes",
            # Streams of a paused host must go on after the thaw; `forget` is for a host that lost its power.
            "-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=30", destination,
        ]  # fmt: skip

    def run(
        self, argv: Sequence[str], *, input: bytes | None = None, timeout_s: float = 30, check: bool = True
    ) -> Completed:
        """Run to the end. CommandFailed on a status other than 0 if `check`, CommandTimeout after `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        text = shlex.join(argv)
        if self._has_no_power():
            if check:
                raise CommandFailed(self._host, text, SSH_FAILED, "the host is off")
            return Completed(status=SSH_FAILED, stdout=b"", stderr=b"the host is off")
        self._connect(timeout_s)
        process = subprocess.Popen(
            [*self._argv, "--", text],
            stdin=subprocess.DEVNULL if input is None else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            stdout, stderr = process.communicate(input, timeout=max(deadline - time.monotonic(), 0.1))
        except subprocess.TimeoutExpired as error:
            raise CommandTimeout(self._host, text, timeout_s) from error
        finally:
            end_process(process)
        if check and process.returncode != 0:
            raise CommandFailed(self._host, text, process.returncode, stderr.decode(errors="replace"))
        return Completed(status=process.returncode, stdout=stdout, stderr=stderr)

    def start(
        self,
        argv: Sequence[str],
        *,
        stdin: int | IO[bytes] = subprocess.DEVNULL,
        stdout: int | IO[bytes] = subprocess.PIPE,
        stderr: int | IO[bytes] = subprocess.DEVNULL,
    ) -> subprocess.Popen[bytes]:
        """Start a long-running command; the caller ends it. Killing the returned process leaves the remote one."""
        if self._has_no_power():
            return subprocess.Popen(["sh", "-c", f"exit {SSH_FAILED}"], stdin=stdin, stdout=stdout, stderr=stderr)
        self._connect()
        return subprocess.Popen([*self._argv, "--", shlex.join(argv)], stdin=stdin, stdout=stdout, stderr=stderr)

    def put(self, files: Mapping[str, bytes | Path], *, mode: int = 0o644) -> None:
        """Write files (absolute path on the host -> contents, or a local file) in one go; makes parent directories."""
        argv = ["tar", "--extract", "--no-same-owner", "--directory=/"]
        self.run(argv, input=archive(files, mode), timeout_s=60)

    def wait_reachable(self, timeout_s: float) -> None:
        """Return once a command runs; LabLost after `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        while not self._connect():
            if time.monotonic() > deadline:
                raise LabLost(f"{self._host} cannot be reached by ssh within {timeout_s:g} s")
            time.sleep(0.2)

    def forget(self) -> None:
        """Drop the cached connection, which is of no use once the host lost its power."""
        with self._lock:
            if self._control.exists():
                subprocess.run([*self._argv, "-O", "exit"], stdin=subprocess.DEVNULL, capture_output=True, timeout=10)
                self._control.unlink(missing_ok=True)

    def _has_no_power(self) -> bool:
        return not _listens(self._control) and self._is_off()

    def _connect(self, timeout_s: float | None = None) -> bool:
        """Open the kept connection if there is none; if that fails, ssh itself tries again for each command."""
        with self._lock:
            if _listens(self._control):
                return True
            self._control.unlink(missing_ok=True)
            self._control.parent.mkdir(parents=True, exist_ok=True)
            try:
                # No pipe of ours: the kept connection would hold it open for as long as it lives.
                made = subprocess.run(
                    self._master_argv,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    timeout=min(timeout_s or self._connect_timeout_s, self._connect_timeout_s),
                )
            except subprocess.TimeoutExpired:
                return False
            return made.returncode == 0


def end_process(process: subprocess.Popen[bytes]) -> None:
    """End a client of the kept connection without waiting for the end of its output.

    The kept connection has copies of the client's pipes and keeps them open for as long as the host is silent.
    """
    if process.poll() is None:
        process.kill()
        process.wait()
    for pipe in (process.stdin, process.stdout, process.stderr):
        if pipe is not None:
            with contextlib.suppress(BrokenPipeError):
                pipe.close()


def _listens(path: Path) -> bool:
    with contextlib.closing(socket.socket(socket.AF_UNIX)) as probe:
        try:
            probe.connect(str(path))
        except OSError:
            return False
    return True


def archive(files: Mapping[str, bytes | Path], mode: int = 0o644) -> bytes:
    """A tar archive of files with absolute paths, to be extracted at /. All belongs to root."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as made:
        for path, content in files.items():
            data = content if isinstance(content, bytes) else content.read_bytes()
            info = tarfile.TarInfo(path.lstrip("/"))
            info.size = len(data)
            info.mode = mode
            info.mtime = int(time.time())
            made.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


def in_parallel(function: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Call `function` for all items at the same time; results in order, the first error raised when all have ended.

    Daemon threads and not a pool: Ctrl-C must not wait for a host that does not answer.
    """
    results: dict[int, R] = {}
    errors: list[BaseException] = []

    def work(number: int, item: T) -> None:
        try:
            results[number] = function(item)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(number, item), daemon=True) for number, item in enumerate(items)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return [results[number] for number in range(len(threads))]
