"""Runs on a lab's client: one NFS client saturates the volume while others open files. Prints one JSON object.

Arguments: interface, floating IP, seconds, writers, connections of the writing client, bytes of a write.
Each client is a process with its own address and NFS identity. The opens are timed from the start of the load.
"""

import ctypes
import fcntl
import itertools
import json
import mmap
import multiprocessing
import os
import re
import struct
import subprocess
import sys
import time
from pathlib import Path

from hwlab.scripts.netns_client import become_another_machine

LINK, SERVER = sys.argv[1:3]
SECONDS, WRITERS, CONNECTIONS, WRITE_BYTES = map(int, sys.argv[3:])
POINT = Path("/mnt/competing")
FILES = 16
IO_SETUP, IO_DESTROY, IO_GETEVENTS, IO_SUBMIT, PWRITE = 206, 207, 208, 209, 1  # x86-64; linux/aio_abi.h
IOCB, EVENT = struct.Struct("=16xH2xIQQ24x"), struct.Struct("=8xQq8x")
OPENERS = {"active": (0.05, False), "rare": (2.0, False), "active-create": (0.05, True), "rare-create": (2.0, True)}
"""The pause between two opens, and whether they create the file."""


def opens_sent() -> int:
    mine = Path("/proc/self/mountstats").read_text().partition(f" mounted on {POINT} ")[2]
    return sum(int(re.findall(rf"\s{name}: (\d+)", mine)[0]) for name in ("OPEN", "OPEN_NOATTR"))


def opener(folder: Path, pause_s: float, creates: bool) -> dict[str, object]:
    for number in range(0 if creates else FILES):
        (folder / str(number)).touch()
    ready.wait()
    before, times_ms, end_s = opens_sent(), [], time.monotonic() + SECONDS
    for number in itertools.count():
        time.sleep(pause_s)
        if (start_s := time.monotonic()) > end_s:
            break
        name, flags = (number, os.O_CREAT | os.O_EXCL) if creates else (number % FILES, 0)
        descriptor = os.open(f"{folder}/{name}", os.O_RDWR | flags)
        times_ms.append((time.monotonic() - start_s) * 1000)
        os.close(descriptor)
    return {"ms": times_ms, "sent": opens_sent() - before}


def holder(folder: Path) -> dict[str, object]:
    """Sends nothing but renewals. The last write fails with EIO if the lock was lost."""
    with open(folder / "locked", "wb", buffering=0) as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        ready.wait()
        time.sleep(SECONDS)
        file.write(b"still locked")
        os.fsync(file.fileno())
    return {}


def writer(folder: Path) -> dict[str, object]:
    """Keeps one synchronous write to each of its files in flight. It uses Linux AIO, because a thread for each file
    would saturate this guest's CPU instead of the disk."""
    syscall, context, block = ctypes.CDLL(None).syscall, ctypes.c_ulong(), mmap.mmap(-1, WRITE_BYTES)
    files = [os.open(folder / str(n), os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_DSYNC) for n in range(WRITERS)]
    address = ctypes.addressof(ctypes.c_char.from_buffer(block))
    requests = [ctypes.create_string_buffer(IOCB.pack(PWRITE, each, address, WRITE_BYTES)) for each in files]
    pending, events = [ctypes.addressof(each) for each in requests], ctypes.create_string_buffer(EVENT.size * WRITERS)
    assert syscall(IO_SETUP, WRITERS, ctypes.byref(context)) == 0
    ready.wait()
    writes, end_s = 0, time.monotonic() + SECONDS
    while time.monotonic() < end_s:
        assert syscall(IO_SUBMIT, context, len(pending), (ctypes.c_ulong * len(pending))(*pending)) == len(pending)
        count = syscall(IO_GETEVENTS, context, 1, WRITERS, events, None)
        done = list(EVENT.iter_unpack(events.raw[: EVENT.size * count]))
        assert {written for _, written in done} == {WRITE_BYTES}
        pending, writes = [request for request, _ in done], writes + count
    syscall(IO_DESTROY, context)
    for descriptor in files:
        os.close(descriptor)
    return {"writes": writes}


def client(number: int, name: str) -> None:
    become_another_machine(LINK, f"compete{number}", f"{SERVER.rpartition('.')[0]}.{200 + number}/24", name)
    options = f"vers=4.2,hard,nconnect={CONNECTIONS if name == 'writer' else 1}"
    subprocess.run(["mount", "-t", "nfs4", "-o", options, f"{SERVER}:/", POINT], check=True)
    folder = POINT / f"{name}-{os.getpid()}"
    folder.mkdir()
    result = opener(folder, *OPENERS[name]) if name in OPENERS else {"holder": holder, "writer": writer}[name](folder)
    done.wait()
    subprocess.run(["umount", POINT], check=True)
    results.put((name, result))


def begin() -> None:
    """All clients are ready. The test slows the disk down now, and answers with a line."""
    os.write(1, b"ready\n")
    os.read(commands, 1)


def end() -> None:
    """Nobody unmounts before the next line, because the test would take that for an expired lease."""
    os.read(commands, 1)


POINT.mkdir(exist_ok=True)
names, commands = ["writer", "holder", *OPENERS], os.dup(0)
ready, results = multiprocessing.Barrier(len(names), begin, timeout=120), multiprocessing.Queue()  # type: ignore[var-annotated]
done = multiprocessing.Barrier(len(names), end, timeout=120)
for numbered in enumerate(names):
    multiprocessing.Process(target=client, args=numbered).start()
print(json.dumps(dict(results.get(timeout=SECONDS + 150) for _ in names)))
