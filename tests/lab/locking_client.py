"""Runs on a lab's client as a separate NFS client, and answers each line of its input with one line.

Arguments: interface, floating IP, number of this client. Commands: `read FILE` and `write FILE` try to take a lock and
keep it; `cut FILE` takes a write lock and disconnects at once; `connect` undoes that.
"""

import fcntl
import os
import re
import subprocess
import sys
from pathlib import Path

from hwlab.scripts.netns_client import become_another_machine

LINK, SERVER, NUMBER = sys.argv[1:]
POINT, OWN = Path("/mnt/locking"), f"locking{NUMBER}"


def locks_sent() -> int:
    mine = Path("/proc/self/mountstats").read_text().partition(f" mounted on {POINT} ")[2]
    return int(re.findall(r"\sLOCK: (\d+)", mine)[0])


def lock(name: str, *, write: bool) -> str:
    before = locks_sent()
    descriptor = os.open(POINT / name, os.O_RDWR if write else os.O_RDONLY)
    try:
        fcntl.lockf(descriptor, (fcntl.LOCK_EX if write else fcntl.LOCK_SH) | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return "refused"
    held.append(descriptor)
    return "granted" if locks_sent() > before else "cached"


held: list[int] = []
POINT.mkdir(exist_ok=True)
become_another_machine(LINK, OWN, f"{SERVER.rpartition('.')[0]}.{200 + int(NUMBER)}/24", OWN)
subprocess.run(["mount", "-t", "nfs4", "-o", "vers=4.2,hard", f"{SERVER}:/", POINT], check=True)
for line in sys.stdin:
    command, _, name = line.strip().partition(" ")
    answer = lock(name, write=command != "read") if name else "done"
    if command in ("cut", "connect"):
        subprocess.run(["ip", "link", "set", OWN, "down" if command == "cut" else "up"], check=True)
    print(answer, flush=True)
for descriptor in held:
    os.close(descriptor)
subprocess.run(["umount", POINT], check=True)
