"""Many NFS clients on one host, each with files open, locks, and something that it makes durable again and again.

Each is a process in network, mount and UTS namespaces of its own, with an address and an NFS client identifier: for the
server another machine, with the kernel's own NFS client. On stdin, `check` has each one try a lock of its neighbour,
which must be refused, and report the longest time that one of its writes took; `stop` ends them all.
"""

import ctypes
import fcntl
import json
import os
import signal
import sys
import time

from hwlab.scripts.events import report
from hwlab.scripts.netns_client import become_another_machine

PAUSE_S = 1.5
AT_ONCE = 8
"""So many begin at the same time."""


class ManyClient:
    """One of them, in its own process."""

    def __init__(self, number: int, *, server: str, link: str, address: str, opens: int, locks: int, of: int) -> None:
        self._number, self._of, self._locks = number, of, locks
        become_another_machine(link, f"many{number}", address, f"many{number}")
        mount = f"/run/many/{number}"
        os.makedirs(mount, exist_ok=True)
        options = f"vers=4.2,hard,addr={server},clientaddr={address.partition('/')[0]}"
        if ctypes.CDLL(None, use_errno=True).mount(
            f"{server}:/".encode(), mount.encode(), b"nfs4", 0, options.encode()
        ):
            raise OSError(ctypes.get_errno(), f"mount: {os.strerror(ctypes.get_errno())}")
        self._base = f"{mount}/many"
        self._files = [os.open(f"{self._base}/{number}.{each}", os.O_RDWR) for each in range(opens)]
        for fd in self._files[:locks]:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.longest_ns, self.back_ns, self.errors = 0, 0, 0

    def write(self) -> None:
        """To a file that is locked: with a lost lock that fails."""
        began_ns = time.monotonic_ns()
        fd = self._files[began_ns % self._locks]
        try:
            os.pwrite(fd, b"%d" % began_ns, 0)
            os.fsync(fd)
        except OSError:
            self.errors += 1
        now_ns = time.monotonic_ns()
        if now_ns - began_ns > self.longest_ns:
            self.longest_ns, self.back_ns = now_ns - began_ns, now_ns

    def neighbours_locks(self) -> int:
        """How many of them it could take."""
        taken = 0
        for each in range(self._locks):
            fd = os.open(f"{self._base}/{(self._number + 1) % self._of}.{each}", os.O_RDWR)
            try:
                fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                taken += 1
            except OSError:
                pass
            os.close(fd)
        return taken


def live(number: int, out: int, settings: dict[str, object]) -> None:
    orders: list[int] = []
    signal.signal(signal.SIGUSR1, lambda *_: orders.append(1))
    client = ManyClient(number, **settings)  # type: ignore[arg-type]
    os.write(out, b'{"ready": true}\n')
    time.sleep(PAUSE_S * (number % 10) / 10)
    while True:
        client.write()
        if orders:
            orders.clear()
            result = {"number": number, "stall_ms": client.longest_ns // 10**6, "back_ns": client.back_ns}
            result |= {"errors": client.errors, "stolen": client.neighbours_locks()}
            os.write(out, json.dumps(result).encode() + b"\n")
            client.longest_ns = 0
        time.sleep(PAUSE_S)


def main(*, count: int, network: str, first: int, prefix: int, **settings: object) -> None:
    """Addresses are `network` (as 10.77.1.) with the numbers from `first` on. There is `many/CLIENT.FILE`."""
    out, into = os.pipe()
    children = []
    answers = os.fdopen(out, "rb")
    for number in range(count):
        address = f"{network}{first + number}/{prefix}"
        if not (pid := os.fork()):
            try:
                live(number, into, {**settings, "address": address, "of": count})
            finally:
                os._exit(1)
        children.append(pid)
        if number >= AT_ONCE:
            answers.readline()
    for _ in children[:AT_ONCE]:
        answers.readline()
    report("ready", clients=count)
    for line in sys.stdin:
        if line.strip() != "check":
            break
        for pid in children:
            os.kill(pid, signal.SIGUSR1)
        report("checked", rows=[json.loads(answers.readline()) for _ in children])
    for pid in children:
        os.kill(pid, signal.SIGKILL)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
