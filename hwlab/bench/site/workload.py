"""The programs of the ordinary site. They run on lab hosts, and `role` selects one. Standard library only.

The two writers create numbered files whose content follows from their number. They repeat a number until it succeeds,
so one count says which files were acknowledged. Each program ends when its input ends.
"""

import fcntl
import json
import os
import queue
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from hwlab.scripts.events import report

FILES_PER_DIRECTORY = 200
FILE_BYTES = 3000
THINK_S = 0.01
WATCH_S = 1.5
"""The application is watched for so long after it has resumed, in case it pauses again."""
HELD_LOCK = "application.lock"


def path_of(directory: str, number: int) -> str:
    return f"{directory}/{number // FILES_PER_DIRECTORY}/{number}"


def content_of(number: int) -> bytes:
    return (b"%09d\n" % number) * (FILE_BYTES // 10)


def commands() -> "queue.SimpleQueue[str]":
    """Reads stdin in a thread, which can end the program even while an NFS request is blocked."""
    lines: queue.SimpleQueue[str] = queue.SimpleQueue()

    def read() -> None:
        for line in sys.stdin:
            lines.put(line.strip())
        os._exit(0)

    threading.Thread(target=read, daemon=True).start()
    return lines


class FileMaker:
    """Creates one numbered file in each round, and keeps the times and errors since `reset`."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.acknowledged = 0
        self.errors: list[str] = []
        self.reset()

    def reset(self) -> None:
        self.repeated_renames = 0
        self._since_s = time.monotonic()
        self._rounds_ms: list[float] = []
        self._longest: dict[str, float] = {}
        self._calls_ms: dict[str, float] = {}

    @contextmanager
    def timed(self, call: str) -> Iterator[None]:
        began_s = time.monotonic()
        yield
        self._calls_ms[call] = round((time.monotonic() - began_s) * 1000, 1)

    def play_round(self) -> None:
        path, began_s, self._calls_ms = path_of(self.directory, self.acknowledged), time.monotonic(), {}
        try:
            if self.acknowledged % FILES_PER_DIRECTORY == 0:
                with self.timed("mkdir"):
                    os.makedirs(os.path.dirname(path), exist_ok=True)
            self.create(path, content_of(self.acknowledged))
            self.acknowledged += 1
        except OSError as error:
            self.errors.append(str(error))
            time.sleep(THINK_S)
        self._rounds_ms.append((time.monotonic() - began_s) * 1000)
        if sum(self._calls_ms.values()) > sum(self._longest.values()):
            self._longest = self._calls_ms

    def create(self, path: str, content: bytes, *, lock: bool = False) -> None:
        with self.timed("open"):
            fd = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
        try:
            if lock:
                with self.timed("lock"):
                    fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with self.timed("write"):
                os.write(fd, content)
                os.fsync(fd)
        finally:
            with self.timed("close"):
                os.close(fd)

    def report_check(self) -> None:
        report(
            "checked",
            acknowledged=self.acknowledged,
            longest_ms=max(self._rounds_ms),
            usual_ms=statistics.median(self._rounds_ms),
            rounds_per_s=len(self._rounds_ms) / (time.monotonic() - self._since_s),
            calls_ms=self._longest,
            repeated_renames=self.repeated_renames,
            errors=self.errors[:3],
        )
        self.errors = []


class SiteApplication(FileMaker):
    """Locks each new file, and renames it after it was written."""

    def create(self, path: str, content: bytes, *, lock: bool = True) -> None:
        super().create(f"{path}.new", content, lock=lock)
        with self.timed("rename"):
            try:
                os.rename(f"{path}.new", path)
            except FileNotFoundError:
                # The old primary may have executed it. If it did not, `verify` misses the file.
                self.repeated_renames += 1


def small_files(directory: str) -> None:
    maker, lines = FileMaker(directory), commands()
    report("started")
    while True:
        maker.play_round()
        if not lines.empty():
            lines.get()
            maker.report_check()
            maker.reset()


def application(directory: str) -> None:
    """`mark` forgets the times so far. `check` is answered once a round that began after it has ended."""
    maker, lines = SiteApplication(directory), commands()
    held = os.open(f"{os.path.dirname(directory)}/{HELD_LOCK}", os.O_RDWR | os.O_CREAT, 0o644)
    fcntl.lockf(held, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def work(duration_s: float) -> None:
        until_s = time.monotonic() + duration_s
        while True:
            maker.play_round()
            time.sleep(THINK_S)
            if time.monotonic() >= until_s:
                return

    report("started")
    while True:
        command = "" if lines.empty() else lines.get()
        if command == "mark":
            maker.reset()
            report("marked")
        work(0)
        if command == "check":
            work(WATCH_S)
            maker.errors += failure_of("the application's lock", lambda: write_through(held, b"held"))
            maker.report_check()


def write_through(fd: int, content: bytes) -> None:
    """The NFS client fails this if it has lost the open or a lock of the file."""
    os.pwrite(fd, content, 0)
    os.fsync(fd)


def failure_of(what: str, action: Callable[[], object]) -> list[str]:
    try:
        action()
    except OSError as error:
        return [f"{what}: {error}"]
    return []


class IdleSiteClient:
    """Has written a file. With `keeps_open`, it keeps one file open for reading and another one for writing."""

    def __init__(self, mount_point: str, *, keeps_open: bool) -> None:
        self._path = f"{mount_point}/idle-{os.path.basename(mount_point)}"
        self._content = self._path.encode()
        with open(self._path, "wb") as file:
            file.write(self._content)
        self._fds = []
        if keeps_open:
            self._fds = [os.open(self._path, os.O_RDONLY), os.open(f"{self._path}.log", os.O_RDWR | os.O_CREAT, 0o644)]

    def use(self) -> None:
        reading = self._fds[0] if self._fds else os.open(self._path, os.O_RDONLY)
        os.posix_fadvise(reading, 0, 0, os.POSIX_FADV_DONTNEED)
        found = os.pread(reading, FILE_BYTES, 0)
        if self._fds:
            write_through(self._fds[1], b"%d" % time.time_ns())
        else:
            os.close(reading)
        if found != self._content:
            raise OSError(f"{self._path} has the wrong content")


def can_lock(path: str) -> bool:
    with open(path, "r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def idle(mount_points: list[str], with_open_files: int) -> None:
    """Each line is a JSON list of mount points. Those clients use their files, and the last one tries the held lock."""
    clients = {path: IdleSiteClient(path, keeps_open=n < with_open_files) for n, path in enumerate(mount_points)}
    lines = commands()
    report("started")
    while True:
        chosen = json.loads(lines.get())
        with ThreadPoolExecutor(len(chosen)) as pool:
            errors = [error for found in pool.map(lambda p: failure_of(p, clients[p].use), chosen) for error in found]
        report("checked", errors=errors, took_lock=can_lock(f"{chosen[-1]}/{HELD_LOCK}"))


def lost_files(directory: str, first: int, end: int) -> list[str]:
    """Returns the files of a range that are missing or have the wrong content."""
    lost = []
    for number in range(first, end):
        try:
            fd = os.open(path_of(directory, number), os.O_RDONLY)
            found = os.read(fd, FILE_BYTES + 1)
            os.close(fd)
        except OSError:
            found = b""
        if found != content_of(number):
            lost.append(path_of(directory, number))
    return lost


def verify(ranges: list[tuple[str, int, int]]) -> None:
    lost = [path for directory, first, end in ranges for path in lost_files(directory, first, end)]
    report("verified", lost=len(lost), examples=lost[:3])


def main(role: str, **settings: Any) -> None:
    roles: list[Callable[..., None]] = [application, small_files, idle, verify]
    {function.__name__: function for function in roles}[role](**settings)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
