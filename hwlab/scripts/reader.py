"""A third NFS client that reads what the first one writes: it may never see less than was acknowledged.

Runs on the client host in namespaces of its own like the lock contender. The mount caches nothing (noac,
lookupcache=none, O_DIRECT): every read asks the server. Each read has a thread of its own, and is begun also while
others wait: a server that responds again for a moment gets new questions, not only old ones.

The log has a line when a read begins and one when it ends, with the number of the last intact record (`value`).

On stdin: `pin` talk to the MAC that has the served address now, whatever anybody announces later; `free` undoes that;
`stop` ends it in order.
"""

import json
import mmap
import os
import subprocess
import sys
import threading
import time

from hwlab.scripts.events import open_log, report
from hwlab.scripts.netns_client import become_another_machine
from hwlab.scripts.records import RECORD_BYTES, record_number

PAUSE_S = 0.1
READ_BYTES = 1 << 16
PENDING_MAX = 100
REPORT_EVERY_NS = 500_000_000
DIRECTORY = "/run/hactl-drill/reader"
LINK = "reader0"


def highest(run: str, data: bytes) -> int:
    """The number of the last intact record in what a read returned, 0 without any."""
    whole = len(data) // RECORD_BYTES * RECORD_BYTES
    for start in range(whole - RECORD_BYTES, -1, -RECORD_BYTES):
        if seq := record_number(run, data[start : start + RECORD_BYTES - 1]):
            return seq
    return 0


class Reader:
    """Begins reads at a steady pace until it is stopped."""

    def __init__(self, run: str, path: str, log: str) -> None:
        self.stop = threading.Event()
        self.pending = 0
        self._begun = 0
        self._run = run
        self._lock = threading.Lock()
        self._seen = 0
        self._reported_ns = 0
        self._log = open_log(log)
        self._fd = os.open(path, os.O_RDONLY | os.O_DIRECT)

    def work(self) -> None:
        while not self.stop.wait(PAUSE_S):
            if self.pending < PENDING_MAX:
                with self._lock:
                    self._begun += 1
                    self.pending += 1
                threading.Thread(target=self._read, args=(self._begun,), daemon=True).start()

    def _read(self, n: int) -> None:
        submit_ns, found, error = time.monotonic_ns(), 0, ""
        self._log(n=n, submit_ns=submit_ns)
        try:
            # From shortly before the newest record that was seen: an answer without it is an old one.
            found = self._read_from(max(0, self._seen * RECORD_BYTES - 8192) // 4096 * 4096)
        except OSError as failure:
            error = os.strerror(failure.errno or 0)
        done_ns = time.monotonic_ns()
        with self._lock:
            self._seen = max(self._seen, found)
            self.pending -= 1
        self._log(n=n, submit_ns=submit_ns, done_ns=done_ns, value=found, error=error)
        if error or done_ns - self._reported_ns > REPORT_EVERY_NS:
            self._reported_ns = done_ns
            report("read", submit=submit_ns)

    def _read_from(self, offset: int) -> int:
        """The number of the last record, of everything from an offset on."""
        found, buffer = 0, mmap.mmap(-1, READ_BYTES)
        while True:
            size = os.preadv(self._fd, [buffer], offset)
            found = highest(self._run, buffer[:size]) or found
            offset += size // RECORD_BYTES * RECORD_BYTES
            if size < READ_BYTES:
                return found


def neighbour(command: str, address: str, *words: str) -> str:
    argv = ["ip", "neigh", command, address, *words, "dev", LINK]
    return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=20).stdout


def pin(address: str) -> None:
    """Make the neighbour entry of the served address permanent as it is."""
    shown = neighbour("show", address).split()
    neighbour("replace", address, "lladdr", shown[shown.index("lladdr") + 1], "nud", "permanent")


def main(source: str, options: str, link: str, gateway: str, address: str, run: str, log: str) -> None:
    os.makedirs(DIRECTORY, exist_ok=True)
    become_another_machine(link, LINK, address, "hactl-reader", gateway)
    options += ",nolock" if "vers=3" in options else ""  # It takes no locks, and so needs no rpc.statd.
    mount = ["mount", "-t", "nfs", "-o", f"{options},noac,lookupcache=none", source, DIRECTORY]
    subprocess.run(mount, check=True, timeout=60)
    reader = Reader(run, os.path.join(DIRECTORY, f"drill-{run}.rec"), log)
    report("started")
    threading.Thread(target=reader.work, daemon=True).start()
    served = source.rpartition(":/")[0].strip("[]")
    for line in sys.stdin:
        command = line.strip()
        if command == "pin":
            pin(served)
            report("pinned")
        if command == "free":
            # The next packet asks for the owner of the address.
            neighbour("del", served)
            report("freed")
        if command == "stop":
            reader.stop.set()
            until = time.monotonic() + 20
            while reader.pending and time.monotonic() < until:
                time.sleep(0.05)
            report("final")
            break
    # Lazily, and without a normal exit: reads that still hang would keep both from ending.
    subprocess.run(["umount", "-l", DIRECTORY], check=False, timeout=5)
    os._exit(0)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
