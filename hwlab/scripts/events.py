"""What all scripts in the lab need. Standard library only: inlined by `hwlab.runner.feed.program`.

A script gets its settings as one JSON object, the arguments of its `main`; it prints events, and writes a log where
there is too much for that. Fields have the names of `hwlab/checker/history.py`, but times (`..._ns`) are nanoseconds of
CLOCK_MONOTONIC. An event may have several things of one kind, in `rows`.
"""

import json
import os
import pwd
import sys
import threading
import time
from collections.abc import Callable

PRINTING = threading.Lock()


def report(kind: str, **fields: object) -> None:
    """Print one event; that nobody reads it any more must not disturb the load."""
    line = json.dumps({"t": kind, "at_ns": time.monotonic_ns(), **fields})
    with PRINTING:
        try:
            print(line, flush=True)
        except (BrokenPipeError, ValueError):
            pass


def open_log(path: str) -> Callable[..., object]:
    """A function that appends its arguments as a line to a new file."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    file = open(path, "w", buffering=1)  # noqa: SIM115 (open as long as the process lives)
    # In one piece: several threads write to it.
    return lambda **fields: file.write(json.dumps(fields) + "\n")


def act_as(user: str) -> None:
    """All threads access files as this user from now on; "" is root. The process can return to root."""
    if user:
        account = pwd.getpwnam(user)
        os.initgroups(user, account.pw_gid)
        os.setegid(account.pw_gid)
        os.seteuid(account.pw_uid)
    else:
        os.seteuid(os.getuid())


def stopped() -> threading.Event:
    """Set by the first line on stdin, or by its end."""
    stop = threading.Event()

    def wait() -> None:
        sys.stdin.readline()
        stop.set()

    threading.Thread(target=wait, daemon=True).start()
    return stop
