"""The client load of these parts of the benchmark. It runs on the client host. Standard library only.

One application for each mount holds a lock and repeats a round: it opens a file, writes a record, calls fsync and
closes the file. The program ends when its input ends.
"""

import fcntl
import json
import os
import sys
import threading
import time
import uuid

from hwlab.scripts.events import report

THINK_S, ROUND_S = 0.01, 0.025
"""Each further application adds the time of a usual round to the rest of all, so that the load stays the same."""
WATCH_S = 1.5
"""The applications are watched for so long after they have resumed, in case they pause again."""
RECORD_BYTES = 128


def record(number: int) -> bytes:
    return b"%0*d\n" % (RECORD_BYTES - 1, number)


class HeldLock:
    def __init__(self, directory: str) -> None:
        self.path = f"{directory}/{uuid.uuid4()}.lock"
        self._fd = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o644)
        fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def problems(self) -> "list[str]":
        """Linux fails a write if it has lost a lock of the file."""
        try:
            os.pwrite(self._fd, record(0), 0)
            os.fsync(self._fd)
        except OSError as error:
            return [f"the lock on {self.path} is lost: {error.strerror}"]
        return []


class RoundWriter:
    def __init__(self, directory: str, think_s: float) -> None:
        self.lock, self._think_s = HeldLock(directory), think_s
        self._path = f"{self.lock.path}.records"
        self.acknowledged = 0
        self.rounds_s: list[float] = []
        """The duration of each round that has ended since the last mark."""
        self._errors: list[str] = []
        threading.Thread(target=self._work, daemon=True).start()

    def _work(self) -> None:
        ended_s = time.monotonic()
        while True:
            try:
                with open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o644), "wb", buffering=0) as file:
                    os.pwrite(file.fileno(), record(self.acknowledged), self.acknowledged * RECORD_BYTES)
                    os.fsync(file)
            except OSError as error:
                self._errors.append(f"{self._path}: {error.strerror}")
            before_s, ended_s = ended_s, time.monotonic()
            self.rounds_s.append(ended_s - before_s)
            self.acknowledged += 1
            time.sleep(self._think_s)

    def problems(self) -> "list[str]":
        """Reads the acknowledged records from the server."""
        count = self.acknowledged
        with open(os.open(self._path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file:
            intact = file.read().startswith(b"".join(map(record, range(count))))
        return [*self._errors[:3], *self.lock.problems(), *([] if intact else [f"records of {self._path} are lost"])]


def await_rounds(writers: "list[RoundWriter]") -> None:
    """Returns when each one has completed a round that began after this call."""
    for writer, before in [(writer, writer.acknowledged) for writer in writers]:
        while writer.acknowledged < before + 2:
            time.sleep(0.1)


def main(directories: "list[str]") -> None:
    """`mark` forgets the pauses so far. `check` reports the longest pause of each application since then."""
    writers = [RoundWriter(directory, THINK_S + ROUND_S * (len(directories) - 1)) for directory in directories]
    await_rounds(writers)
    report("started")
    for line in sys.stdin:
        if line.strip() == "mark":
            for writer in writers:
                writer.rounds_s.clear()
            report("marked")
            continue
        await_rounds(writers)
        time.sleep(WATCH_S)
        await_rounds(writers)
        pauses_ms = [round(1000 * max(writer.rounds_s)) for writer in writers]
        problems = [text for writer in writers for text in writer.problems()]
        report("checked", pauses_ms=pauses_ms, problems=problems)
    os._exit(0)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
