"""Runs LVM, mdadm, modprobe and systemctl."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

from fs.errors import FsError, NotConfirmed, NotPossible

_WITHIN_S = 60.0
_ERROR_CHARS_MAX = 300
_PATH = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"


def installed(tool: str) -> bool:
    return shutil.which(tool, path=_PATH) is not None


def run(
    volume: str,
    *command: str,
    next_action: str = "see also the kernel log (dmesg)",
    within_s: float = _WITHIN_S,
    progress: Callable[[], int] | None = None,
) -> str:
    """Returns what the tool prints. FsError with its error message if it fails; NotConfirmed if it does not end.

    If `progress` is given, the tool is killed only after that number has not changed for `within_s`.
    """
    shown = " ".join(command[:2])
    try:
        tool = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
            env={**os.environ, "PATH": _PATH, "LC_ALL": "C"},
        )
    except OSError as error:
        raise NotPossible(volume, f"{shown}: {error.strerror}", "install lvm2, mdadm and kmod") from error
    with tool:
        try:
            output, errors = _wait(tool, within_s, progress or (lambda: 0))
        except subprocess.TimeoutExpired as error:
            what = "made no progress for" if progress else "did not finish within"
            raise NotConfirmed(volume, f"{shown} {what} {within_s:.0f} s", next_action) from error
        finally:
            tool.kill()
    if tool.returncode:
        message = " ".join((errors or output).split())[-_ERROR_CHARS_MAX:]
        raise FsError(volume, f"{shown} failed ({tool.returncode}): {message}", next_action)
    return output


def _wait(tool: subprocess.Popen[str], within_s: float, progress: Callable[[], int]) -> tuple[str, str]:
    while True:
        before = progress()
        try:
            return tool.communicate(timeout=within_s)
        except subprocess.TimeoutExpired:
            if progress() == before:
                raise


def load_modules(volume: str, names: Iterable[str]) -> None:
    """Long before a takeover, since it takes time."""
    for name in names:
        if not Path(f"/sys/module/{name}").exists() and f"\t{name}\n" not in Path("/proc/filesystems").read_text():
            run(volume, "modprobe", name, next_action="install the module for this kernel")
