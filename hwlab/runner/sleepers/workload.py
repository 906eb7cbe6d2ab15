"""Runs on the client host: the sleepers, and a contender that tries to take their locks.

Each sleeper is a thread that uses one file through the mount of its own NFS client. It follows orders, which arrive on
stdin as JSON objects, and sends nothing in between. System calls are reported with the fields of `rules.Call`.
"""

import errno
import fcntl
import json
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from hwlab.scripts.events import act_as, report

RECORD_BYTES = 16
WRITE_EVERY_S = 0.3
CONTEND_EVERY_S = 0.2


class SharedFile:
    """One client's access to one file."""

    def __init__(self, client: str, name: str, folder: str) -> None:
        self.client, self.name, self.path = client, name, f"{folder}/{name}"
        self.descriptor = -1

    def call(self, call: str, action: Callable[[], object], unreported: str | None = None, seq: int = 0) -> str:
        """Returns the name of the error, or "" for success."""
        asked_ns, error = time.monotonic_ns(), ""
        try:
            action()
        except OSError as failure:
            error = errno.errorcode[failure.errno or errno.EIO]
        if error != unreported:
            times = {"asked_ns": asked_ns, "done_ns": time.monotonic_ns()}
            report("call", client=self.client, file=self.name, call=call, error=error, seq=seq, **times)
        return error

    def open(self) -> None:
        def action() -> None:
            self.descriptor = os.open(self.path, os.O_RDWR)

        if self.descriptor < 0:
            self.call("open", action)

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1
        self.call("close", lambda: os.close(descriptor))

    def lock(self, unreported: str | None = None) -> str:
        return self.call("lock", lambda: fcntl.lockf(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB), unreported)

    def unlock(self) -> None:
        self.call("unlock", lambda: fcntl.lockf(self.descriptor, fcntl.LOCK_UN))


class Sleeper:
    """A sleeper, and the contender's access to the same file."""

    def __init__(self, name: str, folder: str, contender_folder: str, keeps_open: bool) -> None:
        self.orders: queue.Queue[dict[str, Any]] = queue.Queue()
        self.locked = False
        self._keeps_open, self._seq = keeps_open, 0
        self._file, self._rival = SharedFile(name, name, folder), SharedFile("contender", name, contender_folder)
        self._contending = threading.Lock()
        os.close(os.open(self._rival.path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
        self._rival.open()
        if keeps_open:
            self._file.open()

    def run(self) -> None:
        while True:
            order = self.orders.get()
            getattr(self, order.pop("do"))(**order)

    def wake(self, after_s: float, quiet_s: float) -> None:
        """Takes the lock unless it has kept it, stays silent for `quiet_s`, and writes until the next order."""
        time.sleep(after_s)
        if not self.locked:
            self._file.open()
            while (error := self._file.lock()) == "EAGAIN":
                time.sleep(CONTEND_EVERY_S)
            self.locked = not error
        time.sleep(quiet_s)
        while self.orders.empty() and not self._write():
            time.sleep(WRITE_EVERY_S)

    def prove(self, keep: bool) -> None:
        """Linux fails a write with EIO if the lock was lost. The contender must get the lock only after its release."""
        self._write()
        self.contend()
        if not keep:
            self.locked = False
            self._file.unlock()
            if not self._keeps_open:
                self._file.close()
            self.contend()
        report("proved")

    def end(self) -> None:
        """Uses the open file once more. Then the contender reads what is in the file, bypassing its cache."""
        if self._file.descriptor >= 0:
            self._write()
            self._file.close()
        os.posix_fadvise(self._rival.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        with open(self._rival.path, "rb") as file:
            records = list(iter(lambda: file.read(RECORD_BYTES), b""))
        report("read", file=self._file.name, intact=[seq for seq, found in enumerate(records) if found == record(seq)])

    def contend(self, unreported: str | None = None) -> None:
        with self._contending:
            if not self._rival.lock(unreported):
                self._rival.unlock()

    def _write(self) -> str:
        seq, self._seq = self._seq, self._seq + 1

        def action() -> None:
            os.pwrite(self._file.descriptor, record(seq), seq * RECORD_BYTES)
            os.fsync(self._file.descriptor)

        return self._file.call("write", action, seq=seq)


def record(seq: int) -> bytes:
    return b"%0*d\n" % (RECORD_BYTES - 1, seq)


def contend(sleepers: "list[Sleeper]") -> None:
    while True:
        time.sleep(CONTEND_EVERY_S)
        for sleeper in sleepers:
            if sleeper.locked:
                sleeper.contend(unreported="EAGAIN")


def main(mounts: "dict[str, str]", keep_open: "list[str]", contender_mount: str, user: str = "") -> None:
    act_as(user)
    folder = f"{contender_mount}/sleepers"
    os.makedirs(folder, exist_ok=True)
    sleepers = {name: Sleeper(name, f"{mount}/sleepers", folder, name in keep_open) for name, mount in mounts.items()}
    for sleeper in sleepers.values():
        threading.Thread(target=sleeper.run, daemon=True).start()
    threading.Thread(target=contend, args=(list(sleepers.values()),), daemon=True).start()
    report("started")
    for line in sys.stdin:
        order = json.loads(line)
        sleepers[order.pop("client")].orders.put(order)
    os._exit(0)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
