"""The jobs of the drill `programs`. Each builds a tree in a new directory, and gives the same result every time.

A job in `COMMANDS` runs from start to end. A job in `HOLDS` is a generator that keeps a file open at its `yield`, while
the drill injects a fault. It gets its directory twice: through its own client, and through another one.
"""

import fcntl
import hashlib
import mmap
import os
import random
import stat
import subprocess
import time
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

LOCAL = Path("/run/programs")
SOURCE = LOCAL / "source"
WHEEL = LOCAL / "sample-1-py3-none-any.whl"
BLOCK = bytes(range(256)) * 256
ENVIRONMENT = {
    "HOME": "/nonexistent",
    "LC_ALL": "C",
    **{f"GIT_{role}_NAME": "drill" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "drill@example.org" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_DATE": "2020-01-01T00:00:00Z" for role in ("AUTHOR", "COMMITTER")},
}
MAKEFILE = """
all: one.out two.out three.out four.out
\tcat $^ >all.new && mv all.new all
%.out: %.part
\tsort $< >$@ && chmod 444 $@
%.part:
\tmkdir $*.d && seq 3000 >$*.d/numbers && ln $*.d/numbers $@
"""
COMMANDS = {
    "tar": f"tar -xf {LOCAL}/source.tar",
    "cp": f"cp -a {SOURCE} first; cp -a first/a second",
    "rsync": f"rsync -aH {SOURCE}/ copy; rsync -a --delete {SOURCE}/a/ copy",
    "make": f"make -s -j4 -f {LOCAL}/Makefile",
    # The index contains inode numbers and times.
    "git": f"""git init -q --template= -b main .; cp -r {SOURCE}/a .; git add .; git commit -qm one
        git mv a/0 moved; git commit -qm two; git fsck --strict; git status --short; rm .git/index
        git init -q --template= --bare -b main bare; git -c core.fsync=all push -q bare main""",
    "pip": f"""TMPDIR=$PWD python3 -m pip install --quiet --no-index --no-cache-dir --disable-pip-version-check \
        --no-compile --target site {WHEEL}""",
}
"""These scripts run with `sh -e`."""


def create_inputs() -> None:
    rng = random.Random(0)
    for parent in (SOURCE / "a", SOURCE / "b/c"):
        parent.mkdir(parents=True)
        for number, (mode, size) in enumerate(((0o644, 100), (0o444, 70_000), (0o555, 5000))):
            (parent / str(number)).write_bytes(rng.randbytes(size))
            (parent / str(number)).chmod(mode)
    (SOURCE / "symbolic").symlink_to("a/0")
    (SOURCE / "hard").hardlink_to(SOURCE / "b/c/1")
    (LOCAL / "Makefile").write_text(MAKEFILE)
    (LOCAL / "read-only").write_bytes(4 * BLOCK)
    (LOCAL / "read-only").chmod(0o444)
    for name in ("source", "read-only"):
        subprocess.run(["tar", "-cf", f"{name}.tar", "--mtime=2020-01-01", name], cwd=LOCAL, check=True)
    files = {
        "sample/__init__.py": "ANSWER = 42\n",
        "sample-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: sample\nVersion: 1\n",
        "sample-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "sample-1.dist-info/RECORD": "",
    }
    with zipfile.ZipFile(WHEEL, "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)


def listing(tree: Path) -> "dict[str, str]":
    """Returns the type, the mode, the number of links and the contents of everything in a directory."""
    found: dict[str, str] = {}
    for path in tree.iterdir():
        status = path.lstat()
        if stat.S_ISDIR(status.st_mode):
            found |= {f"{path.name}/{name}": entry for name, entry in listing(path).items()}
            contents = ""
        elif stat.S_ISLNK(status.st_mode):
            contents = os.readlink(path)
        else:
            data = path.read_bytes()
            contents = f"{status.st_nlink} links, {len(data)} bytes, {hashlib.sha256(data).hexdigest()[:12]}"
        found[path.name] = f"{stat.filemode(status.st_mode)} {contents}"
    return found


def read_only(tree: Path, seen_by_rival: Path) -> Iterator[None]:
    """tar waits in the middle of a file that it has created without write permission."""
    archive, pipe = (LOCAL / "read-only.tar").read_bytes(), subprocess.PIPE
    with subprocess.Popen(["tar", "-x"], cwd=tree, stdin=pipe, stderr=pipe) as tar:
        assert tar.stdin is not None
        tar.stdin.write(archive[: len(archive) // 2])
        tar.stdin.flush()
        while tar.poll() is None and not (tree / "read-only").exists():
            time.sleep(0.02)
        yield
        complaint = tar.communicate(archive[len(archive) // 2 :])[1].decode()
    if tar.returncode or complaint:
        raise OSError(f"tar exited with {tar.returncode}: {complaint}")


def mapped(tree: Path, seen_by_rival: Path) -> Iterator[None]:
    """One block is stored before the fault, one is only in memory during it, and one is written afterwards."""
    with open(tree / "mapped", "w+b", buffering=0) as file:
        file.truncate(3 * len(BLOCK))
        with mmap.mmap(file.fileno(), 0) as memory:
            memory.write(BLOCK)
            memory.flush()
            memory.write(BLOCK)
            yield
            memory.write(BLOCK)
            memory.flush()


def deleted(tree: Path, seen_by_rival: Path) -> Iterator[None]:
    """The file is outside the tree, because the client removes its hidden name in the background."""
    path = tree.with_suffix(".deleted")
    with open(path, "w+b", buffering=0) as file:
        store(file.fileno())
        path.unlink()
        yield
        store(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        file.seek(0)
        (tree / "copy").write_bytes(file.read())


def locked(tree: Path, seen_by_rival: Path) -> Iterator[None]:
    """Linux fails a write with EIO if the lock was lost."""
    with open(tree / "locked", "wb", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        store(file.fileno())
        yield
        if is_free(seen_by_rival / "locked"):
            raise OSError("another client got the lock")
        store(file.fileno())


def store(descriptor: int) -> None:
    os.write(descriptor, BLOCK)
    os.fsync(descriptor)


def is_free(path: Path) -> bool:
    with open(path, "r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


HOLDS: "dict[str, Callable[[Path, Path], Iterator[None]]]" = {
    "read-only": read_only,
    "mapped": mapped,
    "deleted": deleted,
    "locked": locked,
}
