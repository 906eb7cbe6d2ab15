"""A second NFS client that wants the lock: it must be refused for as long as the first one holds it.

Runs on the client host, in network, mount and UTS namespaces of its own with an interface, an address, a host name and
an NFS client identifier of its own: for the server this is another machine. Two mounts of one client would not do: they
lose their locks together.

On stdin: `read` reads all records back through this client's own mount (it has cached nothing) and reports what it
found, `stop` unmounts in order, so that the server forgets this client.
"""

import errno
import fcntl
import json
import os
import subprocess
import sys
import threading
import time

from hwlab.scripts.events import act_as, open_log, report
from hwlab.scripts.netns_client import become_another_machine, start_statd
from hwlab.scripts.records import record_number

REPORT_EVERY_NS = 500_000_000
DIRECTORY = "/run/hactl-drill/contender"


class LockContender:
    """Tries the lock without waiting, again and again."""

    def __init__(self, base: str, log: str, pause_s: float) -> None:
        self.stop = threading.Event()
        self._pause_s = pause_s
        self._log = open_log(log)
        self._reported_ns = 0
        self._fd = os.open(f"{base}.lock", os.O_RDWR)

    def work(self) -> None:
        while not self.stop.is_set():
            submit_ns = time.monotonic_ns()
            outcome = self.attempt()
            done_ns = time.monotonic_ns()
            self._log(submit_ns=submit_ns, done_ns=done_ns, outcome=outcome)
            slow = done_ns - submit_ns > REPORT_EVERY_NS
            if outcome != "refused" or slow or done_ns - self._reported_ns > REPORT_EVERY_NS:
                self._reported_ns = done_ns
                report("try", submit=submit_ns, done=done_ns, outcome=outcome)
            self.stop.wait(self._pause_s)

    def attempt(self) -> str:
        try:
            fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 64, 0, os.SEEK_SET)
        except OSError as error:
            if error.errno in (errno.EAGAIN, errno.EACCES):
                return "refused"
            return f"error: {os.strerror(error.errno or 0)}"
        fcntl.lockf(self._fd, fcntl.LOCK_UN, 64, 0, os.SEEK_SET)
        return "took"

    def close(self) -> None:
        os.close(self._fd)


def read_back(run: str, path: str) -> list[int]:
    """The numbers of all records in file order, 0 for what is none."""
    with open(path, "rb") as file:
        return [record_number(run, line.removesuffix(b"\n")) for line in file]


def main(
    source: str, options: str, link: str, gateway: str, address: str, run: str, log: str, pause_ms: float, user: str
) -> None:
    os.makedirs(DIRECTORY, exist_ok=True)
    # One identity for all runs: for the server a client that was killed has rebooted, and is not one more dead one.
    become_another_machine(link, "contender0", address, "hactl-contender", gateway)
    if "vers=3" in options:
        start_statd()
    subprocess.run(["mount", "-t", "nfs", "-o", options, source, DIRECTORY], check=True, timeout=60)
    act_as(user)
    base = os.path.join(DIRECTORY, f"drill-{run}")
    contender = LockContender(base, log, pause_ms / 1000)
    report("started")
    worker = threading.Thread(target=contender.work, daemon=True)
    worker.start()
    for line in sys.stdin:
        command = line.strip()
        if command == "read":
            report("found", numbers=read_back(run, f"{base}.rec"))
        if command == "stop":
            contender.stop.set()
            worker.join(20)
            contender.close()
            act_as("")
            subprocess.run(["umount", DIRECTORY], check=False, timeout=30)
            report("final")
            return
    act_as("")
    subprocess.run(["umount", "-l", DIRECTORY], check=False, timeout=5)
    os._exit(1)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
