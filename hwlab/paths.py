"""Where a lab keeps its files: caches, state, sockets. XDG variables decide; nothing else is hard-coded."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from hwlab.errors import LabError

PACKAGE_DIR = Path(__file__).resolve().parent
MODULES_ROOT = PACKAGE_DIR.parent
PROJECT_DIR = Path(sys.prefix, "share/hactl") if MODULES_ROOT.name == "site-packages" else MODULES_ROOT
"""It has deploy, docs and records. A wheel installs them apart from the modules."""

LogFunction = Callable[[str], None]
"""Shows one line of progress."""

_LAB_NAME = re.compile(r"[a-z][a-z0-9-]{0,15}")


def cache_dir() -> Path:
    """Images, kernels and downloads: safe to delete while no lab is up."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "hactl"


def state_root() -> Path:
    """One directory per lab below it."""
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "hactl-lab"


def state_dir(lab: str) -> Path:
    """Disks, console logs and process records of one lab."""
    return state_root() / checked_lab_name(lab)


def runtime_dir(lab: str) -> Path:
    """Unix sockets of one lab. Short on purpose: a socket's path may have 108 bytes."""
    base = Path("/run") if os.geteuid() == 0 else Path(os.environ.get("XDG_RUNTIME_DIR") or "/tmp")
    return base / f"hwlab-{checked_lab_name(lab)}"


def checked_lab_name(lab: str) -> str:
    """The name itself, or LabError: it becomes part of paths and of a network namespace's name."""
    if not _LAB_NAME.fullmatch(lab):
        raise LabError(f"lab name {lab!r} is not usable: take 1 to 16 of a-z, 0-9 and '-', a letter first")
    return lab


@contextlib.contextmanager
def locked(path: Path, log: LogFunction) -> Iterator[int]:
    """Hold an exclusive lock; yields its descriptor. The file stays: removing it would let two holders in."""
    path.parent.mkdir(parents=True, exist_ok=True)
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            log(f"waiting for another process that holds {path}")
            fcntl.flock(fd, fcntl.LOCK_EX)
        yield fd
    finally:
        os.close(fd)
