"""Runs on the client, and prints the rate of each load. Standard library only.

Arguments: the directories on NFS in one word, and the loads. Each load runs in all directories, in a random order,
before the next one begins. The load `prepare` must have run there before.
"""

import io
import json
import os
import random
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MIB = 1 << 20
STREAM_MIB, TABLE_MIB, FILE_BYTES = 128, 128, 6000
WINDOW_S, STEADY_S = 1.5, 8
REPOSITORY = Path("/var/tmp/loads.git")
_CHUNK = os.urandom(MIB)


def in_parallel(workers: int, work: Callable[[int], float]) -> float:
    with ThreadPoolExecutor(workers) as threads:
        return sum(threads.map(work, range(workers)))


def repeat(path: str, write: Callable[[int], object], seconds: float = WINDOW_S) -> int:
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_DSYNC)
    count, end_s = 0, time.monotonic() + seconds
    while time.monotonic() < end_s:
        write(descriptor)
        count += 1
    os.close(descriptor)
    return count


def append(writers: int) -> float:
    return in_parallel(writers, lambda number: repeat(f"log{writers}-{number}", lambda fd: os.write(fd, _CHUNK[:4096])))


def overwrite() -> float:
    return repeat("../table", lambda fd: os.pwrite(fd, _CHUNK[:8192], random.randrange(TABLE_MIB * MIB >> 13) << 13))


def archive(files: int) -> bytes:
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
        for number in range(files):
            member = tarfile.TarInfo(f"{number // 20}/{number}")
            member.size = FILE_BYTES
            tar.addfile(member, io.BytesIO(_CHUNK[number : number + FILE_BYTES]))
    return packed.getvalue()


def unpack(processes: int, files: int) -> float:
    packed = archive(files)

    def run(_: int) -> int:
        subprocess.run(["tar", "-x", "--no-same-owner", "-C", tempfile.mkdtemp(dir=".")], input=packed, check=True)
        return files

    return in_parallel(processes, run)


def fill(path: str, size_mib: int) -> float:
    with open(path, "wb", buffering=0) as file:
        for _ in range(size_mib):
            file.write(_CHUNK)
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return size_mib


def read() -> float:
    """The caller has emptied the cache of the server."""
    with open("../cold", "rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return sum(map(len, iter(lambda: file.read(MIB), b""))) / MIB


def clone() -> float:
    """The rate counts clones per minute."""
    subprocess.run(["git", "clone", "--quiet", "--template=", f"file://{REPOSITORY}", "clone"], check=True)
    return 60


def prepare() -> float:
    if not REPOSITORY.exists():
        REPOSITORY.mkdir()
        subprocess.run(["tar", "-x", "--no-same-owner"], input=archive(100), cwd=REPOSITORY, check=True)
        commit = "git init -q && git add . && git -c user.name=lab -c user.email=lab@example.com commit -qm files"
        subprocess.run(commit, shell=True, cwd=REPOSITORY, check=True)
    return fill("../table", TABLE_MIB) + fill("../cold", STREAM_MIB)


LOADS: dict[str, Callable[[], float]] = {
    "prepare": prepare,
    "append": lambda: append(1),
    "append16": lambda: append(16),
    "steady": lambda: repeat("steady", lambda fd: os.write(fd, _CHUNK[:4096]), STEADY_S),
    "overwrite": overwrite,
    "unpack": lambda: unpack(1, 100),
    "unpack8": lambda: unpack(8, 40),
    "stream": lambda: fill("stream", STREAM_MIB),
    "read": read,
    "clone": clone,
}


def rate(load: str) -> float:
    began_s = time.monotonic()
    return LOADS[load]() / (time.monotonic() - began_s)


if __name__ == "__main__":
    rates: dict[str, dict[str, float]] = {point: {} for point in sys.argv[1].split()}
    directories = {point: tempfile.mkdtemp(dir=point) for point in rates}
    for name in sys.argv[2:]:
        for point in random.sample(sorted(rates), len(rates)):
            os.chdir(directories[point])
            rates[point][name] = rate(name)
            Path("stream").unlink(missing_ok=True)
    print(json.dumps(rates))
