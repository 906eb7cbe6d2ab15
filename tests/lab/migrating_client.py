"""Runs on a client: writes under a lock in each directory, and keeps trying to take the lock of a rival client.

Usage: migrating_client.py NAME RIVAL READ_ONLY_FILE DIRECTORY...

The first line of input starts the attempts on the rival's locks. Each line is answered by a line of JSON that covers
the time since the previous one. The line "stop" ends all activity first. The locks are kept until the end of input.
"""

import errno
import fcntl
import json
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable

name, rival, read_only, *directories = sys.argv[1:]
written: Counter[str] = Counter()
refused: Counter[str] = Counter()
errors: list[str] = []
waits_s = [0.0]
ending = threading.Event()


def repeat(action: Callable[[], None], pause_s: float) -> threading.Thread:
    def run() -> None:
        try:
            while not ending.wait(pause_s):
                action()
        except OSError as error:
            errors.append(str(error))

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def writer(directory: str) -> threading.Thread:
    """Only every fourth record is synced, so a failover finds unsynced ones."""
    file = os.open(f"{directory}/{name}", os.O_RDWR | os.O_CREAT, 0o644)
    fcntl.lockf(file, fcntl.LOCK_EX, 100)

    def write() -> None:
        began_s = time.monotonic()
        os.write(file, b"%d\n" % written[directory])
        written[directory] += 1
        if written[directory] % 4 == 0:
            os.fsync(file)
        waits_s.append(time.monotonic() - began_s)

    return repeat(write, 0.03)


def contender(directory: str) -> threading.Thread:
    file = os.open(f"{directory}/{rival}", os.O_RDWR)

    def contend() -> None:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 100)
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES):
                raise
            refused[directory] += 1
        else:
            raise OSError(f"{name} got the lock of {rival} in {directory}")

    return repeat(contend, 0.3)


def reader() -> None:
    file = os.open(read_only, os.O_RDONLY)

    def read() -> None:
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        if os.pread(file, 100, 0) != b"old\n":
            raise OSError(f"{read_only} has changed")

    repeat(read, 0.5)


def report() -> None:
    pause_s, waits_s[:] = max(waits_s), [0.0]
    print(json.dumps({"written": written, "refused": refused, "pause_s": pause_s, "errors": errors}), flush=True)
    refused.clear()


threads = [writer(directory) for directory in directories]
reader()
print("locked", flush=True)
for number, line in enumerate(sys.stdin):
    if number == 0:
        threads += map(contender, directories)
    if line == "stop\n":
        ending.set()
        for thread in threads:
            thread.join()
        os.sync()
    report()
