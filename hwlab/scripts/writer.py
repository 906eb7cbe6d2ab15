"""The client's load: numbered, checksummed records appended to one file, each made durable, and one lock.

Runs on the client. `stop` on stdin ends the writes, `release` then releases the lock. End of input ends it at once, so
that nothing is left behind when the drill is interrupted.

The log has a line per record: when it was handed to the kernel, and when it was acknowledged or how it failed; the
outcome of a failed one is unknown.
"""

import fcntl
import json
import os
import sys
import threading
import time

from hwlab.scripts.events import act_as, open_log, report
from hwlab.scripts.records import record

TOUCH_EVERY_S = 0.5
REPORT_EVERY_NS = 200_000_000
STUCK_AFTER_S = 20.0
STOP = threading.Event()


class Writer:
    """Appends records. One is on its way at any time."""

    def __init__(self, run: str, path: str, log: str, pause_s: float) -> None:
        self.acknowledged = 0
        self._run = run
        self._pause_s = pause_s
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._log = open_log(log)
        self._reported_ns = 0

    def work(self) -> None:
        seq = 0
        while not STOP.is_set():
            seq += 1
            self._write(seq)
            STOP.wait(self._pause_s)

    def _write(self, seq: int) -> None:
        submit_ns = time.monotonic_ns()
        data, error = record(self._run, seq, submit_ns, time.time_ns()), ""
        try:
            written = os.write(self._fd, data)
            os.fsync(self._fd)
            if written != len(data):
                error = f"short write of {written} bytes"
        except OSError as failure:
            error = os.strerror(failure.errno or 0)
        done_ns = time.monotonic_ns()
        self._log(seq=seq, submit_ns=submit_ns, done_ns=done_ns, error=error)
        if error:
            STOP.wait(0.2)
            return
        self.acknowledged += 1
        # The first acknowledgement after a gap is reported at once: somebody waits for it.
        if done_ns - submit_ns > REPORT_EVERY_NS or done_ns - self._reported_ns > REPORT_EVERY_NS:
            self._reported_ns = done_ns
            report("ack", seq=seq, ack=done_ns, acknowledged=self.acknowledged)


class LockOwner:
    """Holds the byte-range lock and uses it: a write through a lost lock fails."""

    def __init__(self, path: str) -> None:
        self.trouble = ""
        self.touches = 0
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
        fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 64, 0, os.SEEK_SET)

    def work(self) -> None:
        while not STOP.wait(TOUCH_EVERY_S):
            self.touch()

    def touch(self) -> None:
        try:
            os.pwrite(self._fd, f"{self.touches:020d}\n".encode(), 0)
            os.fsync(self._fd)
            self.touches += 1
        except OSError as error:
            self.trouble = self.trouble or os.strerror(error.errno or 0)
            report("lock-error", why=os.strerror(error.errno or 0))

    def release(self) -> None:
        fcntl.lockf(self._fd, fcntl.LOCK_UN, 64, 0, os.SEEK_SET)


def await_command(command: str) -> None:
    """Read stdin until this command comes; exit if it ends before."""
    if not any(line.strip() == command for line in sys.stdin):
        os._exit(1)


def main(directory: str, run: str, log: str, pause_ms: float, user: str = "") -> None:
    act_as(user)
    base = os.path.join(directory, f"drill-{run}")
    owner = LockOwner(f"{base}.lock")
    writer = Writer(run, f"{base}.rec", log, pause_ms / 1000)
    report("started")
    threads = [threading.Thread(target=work, daemon=True) for work in (writer.work, owner.work)]
    for thread in threads:
        thread.start()
    await_command("stop")
    STOP.set()
    for thread in threads:
        thread.join(STUCK_AFTER_S)
    if any(thread.is_alive() for thread in threads):
        os._exit(3)
    owner.touch()
    report("final", acknowledged=writer.acknowledged)
    await_command("release")
    # Taken before it is done: an attempt of the other client that succeeded earlier stole the lock.
    releasing_ns = time.monotonic_ns()
    owner.release()
    report("released", releasing_ns=releasing_ns, touches=owner.touches, trouble=owner.trouble)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
