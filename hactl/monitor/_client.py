"""Uses a volume as a client does, in a mount namespace of its own, and prints what it took: one JSON object a round.

This process may hang in the kernel for as long as nobody serves the volume. `probe.py` starts it, and goes on whatever
it does.
"""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

OPTIONS = "vers=4.2,hard"
"""As docs/manual/first-day.md mounts it: a client waits, and gets no error."""
MOUNT_S = 60.0
OPERATIONS = ("create", "write", "fsync", "lock", "rename")
BLOCK = b"hactl-probe\n" * 341


def main(source: str, mount_point: str, every_s: str) -> None:
    """Until something fails, which is the last line: `error`. All others have the seconds of each operation."""
    try:
        # Not by mount(8): killed, that would leave this child behind.
        mount = ["mount.nfs4", source, mount_point, "-o", OPTIONS]
        subprocess.run(mount, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=True, timeout=MOUNT_S)
        while True:
            print(json.dumps(work(Path(mount_point))), flush=True)
            time.sleep(float(every_s))
    except subprocess.CalledProcessError as failed:
        wrong = " ".join(failed.stderr.split())
    except (OSError, subprocess.TimeoutExpired) as failed:
        wrong = str(failed)
    print(json.dumps({"error": wrong}), flush=True)


def work(folder: Path) -> dict[str, float]:
    """One file, which stays there until the next round replaces it."""
    kept = folder / f".hactl-probe-{os.uname().nodename}"
    new = kept.with_suffix(".new")
    new.unlink(missing_ok=True)  # of a round that did not end
    took = {}

    @contextmanager
    def timed(operation: str) -> Iterator[None]:
        began_s = time.monotonic()
        yield
        took[operation] = time.monotonic() - began_s

    with ExitStack() as stack:
        with timed("create"):
            file = stack.enter_context(open(new, "xb", buffering=0))
        with timed("write"):
            file.write(BLOCK)
        with timed("fsync"):
            os.fsync(file.fileno())
        with timed("lock"):
            fcntl.lockf(file, fcntl.LOCK_EX)
            fcntl.lockf(file, fcntl.LOCK_UN)
    with timed("rename"):
        new.rename(kept)
    return took


if __name__ == "__main__":
    main(*sys.argv[1:])
