"""The client's load on names: three workers make, link, rename and remove directory entries, and check each result.

Runs on the client. `stop` on stdin ends it; the end of input ends it at once.

Each worker has a directory of its own, so it knows what must be in it. The log has a line per operation: when it was
handed to the kernel and when it returned, its error, and what the directory then showed: `done` (its effect), `undone`
(the state before it) or `other`.
"""

import errno
import json
import os
import sys
import threading
import time
from collections.abc import Callable

from hwlab.scripts.events import act_as, open_log, report

WORKERS = 3
STUCK_AFTER_S = 20.0
CYCLE = (
    ("mkdir d1", "d1/"),
    ("create f1", "d1/ f1"),
    ("link f1 f2", "d1/ f1 f2"),
    ("symlink f1 s1", "d1/ f1 f2 s1@"),
    ("rename f1 f3", "d1/ f2 f3 s1@"),
    ("rename d1 d2", "d2/ f2 f3 s1@"),
    ("unlink f2", "d2/ f3 s1@"),
    ("unlink s1", "d2/ f3"),
    ("unlink f3", "d2/"),
    ("rmdir d2", ""),
)
"""Each operation, and what is in the directory after it, as `ls -F` shows it. Begins with an empty one."""


def create(path: str) -> None:
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))


CALLS: dict[str, Callable[..., None]] = {
    "mkdir": os.mkdir,
    "create": create,
    "link": os.link,
    "symlink": os.symlink,
    "rename": os.rename,
    "unlink": os.unlink,
    "rmdir": os.rmdir,
}


def listing(folder: str) -> str:
    """What is in a directory now, in the form of CYCLE."""
    with os.scandir(folder) as found:
        return " ".join(
            sorted(
                each.name + ("@" if each.is_symlink() else "/" if each.is_dir(follow_symlinks=False) else "")
                for each in found
            )
        )


def clear(folder: str) -> None:
    """Remove whatever is left of a cycle that went wrong."""
    os.utime(folder)
    for name in listing(folder).split():
        (os.rmdir if name.endswith("/") else os.unlink)(os.path.join(folder, name.strip("/@")))


class Worker:
    """Plays the cycle again and again in one directory until it is stopped."""

    def __init__(self, folder: str, log: Callable[..., object], pause_s: float) -> None:
        self.stop = threading.Event()
        self.under_way: dict[str, object] = {}
        self._folder = folder
        self._log = log
        self._pause_s = pause_s
        os.mkdir(folder)

    def work(self) -> None:
        while not self.stop.is_set():
            if not self._cycle():
                try:
                    clear(self._folder)
                except OSError:
                    self.stop.wait(0.2)  # What cannot be removed shows in the next cycle.
        os.rmdir(self._folder)

    def _cycle(self) -> bool:
        """One cycle, to its end; False if something was not as it must be."""
        before = ""
        for call, after in CYCLE:
            if not self._one(call, before, after):
                return False
            before = after
            self.stop.wait(self._pause_s)
        return True

    def _one(self, call: str, before: str, after: str) -> bool:
        self.under_way = {"call": call, "submit_ns": time.monotonic_ns()}
        operation, *names = call.split()
        error = ""
        try:
            CALLS[operation](*(os.path.join(self._folder, name) for name in names))
        except OSError as failure:
            error = errno.errorcode.get(failure.errno or 0, "error")
        done_ns = time.monotonic_ns()
        try:
            if error:
                # Setting its times makes the client ask the server; else it may list what it has cached.
                os.utime(self._folder)
            shown = {before: "undone", after: "done"}.get(listing(self._folder), "other")
        except OSError as failure:
            shown = errno.errorcode.get(failure.errno or 0, "error")
        self._log(**self.under_way, done_ns=done_ns, error=error, shown=shown)
        self.under_way = {}
        return (error, shown) == ("", "done")


def main(directory: str, run: str, log: str, pause_ms: float, user: str = "") -> None:
    act_as(user)
    base = os.path.join(directory, f"drill-{run}.names")
    os.mkdir(base)
    add_line = open_log(log)
    workers = [Worker(os.path.join(base, str(n)), add_line, pause_ms / 1000) for n in range(WORKERS)]
    threads = [threading.Thread(target=worker.work, daemon=True) for worker in workers]
    for thread in threads:
        thread.start()
    report("started")
    if sys.stdin.readline().strip() != "stop":
        os._exit(1)
    for worker in workers:
        worker.stop.set()
    until = time.monotonic() + STUCK_AFTER_S
    for thread in threads:
        thread.join(max(0.0, until - time.monotonic()))
    for worker in workers:
        if worker.under_way:
            add_line(**worker.under_way, done_ns=time.monotonic_ns(), error="unanswered", shown="other")
    if not any(thread.is_alive() for thread in threads):
        os.rmdir(base)
    report("final")
    os._exit(0)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
