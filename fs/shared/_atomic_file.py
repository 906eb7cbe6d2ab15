"""Replaces a file atomically: readers, and a node that lost its power, find the old content or the new one."""

from __future__ import annotations

import contextlib
import os
import threading
from pathlib import Path

from fs.shared._libc import Descriptor

_NEW = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def write_atomic(path: Path, content: str | bytes, *, stable: bool, mode: int = 0o644, shared: bool = False) -> None:
    """With `stable`, it is on the disk before this returns. With `shared`, several threads or processes may write the
    file at once. Each then has a hidden draft of its own, which a crash would leave behind, so that is for /run."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f".{path.name}.{threading.get_native_id()}" if shared else f"{path.name}.new")
    with contextlib.suppress(FileNotFoundError):
        os.unlink(draft)
    with open(os.open(draft, _NEW, mode), "wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(content.encode() if isinstance(content, str) else content)
        file.flush()
        if stable:
            os.fsync(file.fileno())
    os.replace(draft, path)
    if stable:
        flush_directory(path.parent)


def flush_directory(path: Path) -> None:
    with Descriptor(os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as directory:
        os.fsync(directory)
