"""Controls the client, and keeps its acknowledgements on this machine, where no fault of the lab reaches them."""

import json
import subprocess
import threading
import time
from typing import TextIO

from hwlab.errors import LabLost
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import end_process
from hwlab.paths import PACKAGE_DIR
from hwlab.runner.judge.blocks import BLOCKS
from hwlab.runner.judge.rules import Complaint

_ROOT = "/run/judge"
_FILES = ("runner/judge/blocks.py", "runner/judge/client.py")


class Load:
    """A thread receives the client's reports. Other threads only read the attributes."""

    def __init__(self, client: Host, path: str, journal: TextIO) -> None:
        self.acknowledged = [0] * len(BLOCKS)
        self.complaints: list[Complaint] = []
        self.writes = self.reads = 0
        self._journal = journal
        self._ordered = self._done = 0
        self._began_s = {"written": 0.0, "read": 0.0}
        client.command.put({f"{_ROOT}/hwlab/{name}": PACKAGE_DIR / name for name in _FILES})
        argv = ["sh", "-c", f'cd {_ROOT} && exec python3 -m hwlab.runner.judge.client "$0" 2>/dev/console', path]
        self._process = client.command.start(argv, stdin=subprocess.PIPE)
        self._thread = threading.Thread(target=self._receive, daemon=True)
        self._thread.start()

    def order(self, verb: str, blocks: range = range(0)) -> None:
        """Gives the client an order, which it carries out after the earlier ones. It returns at once."""
        assert self._process.stdin is not None
        self.check()
        self._ordered += 1
        self._process.stdin.write(f"{json.dumps([verb, blocks.start, blocks.stop, blocks.step])}\n".encode())
        self._process.stdin.flush()

    def is_idle(self) -> bool:
        return self._done == self._ordered

    def was_served_since(self, since_s: float) -> bool:
        """Returns whether a write and a read have succeeded that began after this time."""
        return min(self._began_s.values()) > since_s

    def check(self) -> None:
        if not self._thread.is_alive():
            raise LabLost("the judge's client has ended: see the console of its host")

    def close(self) -> None:
        """Call it after the client's host is off, because the connection keeps the pipe open until then."""
        self._thread.join(timeout=10)
        end_process(self._process)

    def _receive(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            now_s, (event, first, count, took_s, detail) = time.monotonic(), json.loads(line)
            if event != "read":
                self._journal.write(f"{time.time():.3f} {line.decode()}")
            if event == "written":
                self.acknowledged[first : first + count] = [detail] * count
                self.writes += 1
            self.reads += event == "read"
            self._done += event == "done"
            if event in self._began_s:
                self._began_s[event] = max(self._began_s[event], now_s - took_s)
            elif event != "done":
                blocks, is_error = range(first, first + count), event == "error"
                self.complaints.append(
                    Complaint(blocks=blocks, began_s=now_s - took_s, ended_s=now_s, what=detail, is_error=is_error)
                )
