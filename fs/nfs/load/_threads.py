"""Finds the kernel threads of one NFS server, and reads what they are doing.

Linux does not show which server an nfsd thread belongs to. The threads that a write to `threads` starts have the
process IDs that were given out during that write, so those IDs are noted, in a file that outlives hactld.
"""

from __future__ import annotations

import contextlib
import re
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from fs.nfs.load.hangs import BusyThread
from fs.shared import _libc

PROC = Path("/proc")
_SWITCHES = re.compile(r"ctxt_switches:\s+(\d+)")
_UPCALL = re.compile(r"cld_pipe|nfsd4_cld_|gssp_|rpc_wait_bit")
"""In the kernel stack of a thread that waits for the recorder, or for an RPC to gssproxy or a status monitor."""
_starting = threading.Lock()
"""Keeps the IDs of two volumes apart. It delays nothing, since the kernel changes one server at a time anyway."""


class NfsdThreads:
    """May be used by any thread."""

    def __init__(self, record: Path) -> None:
        self._record = record
        self._lock = threading.Lock()
        self._pids: set[int] | None = None
        self._idle_state = "S"

    @contextlib.contextmanager
    def starting(self, *, first: bool) -> Iterator[None]:
        """Surrounds a write that starts threads. `first`: the server has none yet."""
        with _starting:
            before = _last_pid()
            try:
                yield
            finally:
                started = _between(before, _last_pid())
                with self._lock:
                    self._pids = started if first else self._known() | started
                    self._save()

    def states(self) -> tuple[int, int, int]:
        """How many of the known threads are idle, how many are blocked, and how many are otherwise busy."""
        states = Counter(self._states().values())
        idle, blocked = states[self._idle_state], states["D"]
        return idle, blocked, states.total() - idle - blocked

    def busy(self) -> dict[int, BusyThread]:
        return {pid: _busy(pid, state) for pid, state in self._states().items() if state != self._idle_state}

    def _states(self) -> dict[int, str]:
        with self._lock:
            known = set(self._known())
        found = {pid: state for pid in known if (state := _state(pid))}
        if ended := known - found.keys():
            with self._lock:
                self._pids = self._known() - ended
                self._save()
        if "I" in found.values():  # Older kernels show an idle thread as S. In newer ones, S is a wait for an upcall.
            self._idle_state = "I"
        return found

    def _known(self) -> set[int]:
        if self._pids is None:
            try:
                self._pids = {int(word) for word in _libc.read_text(self._record).split()}
            except (OSError, ValueError):
                self._pids = set()
        return self._pids

    def _save(self) -> None:
        with contextlib.suppress(OSError):  # A full /run must not keep nfsd from starting.
            self._record.write_bytes(" ".join(map(str, self._known())).encode())


def _last_pid() -> int:
    return int(_libc.read_text(PROC / "loadavg").split()[-1])


def _between(before: int, after: int) -> set[int]:
    if after >= before:
        return set(range(before + 1, after + 1))
    # The IDs have wrapped around.
    return {pid for entry in PROC.iterdir() if entry.name.isdigit() and not after < (pid := int(entry.name)) <= before}


def _busy(pid: int, state: str) -> BusyThread:
    switches = sum(map(int, _SWITCHES.findall(_libc.try_read_text(f"{PROC}/{pid}/status"))))
    upcall = state == "D" and bool(_UPCALL.search(_libc.try_read_text(f"{PROC}/{pid}/stack")))
    return BusyThread(blocked=state == "D", switches=switches, upcall=upcall)


def _state(pid: int) -> str | None:
    """None if the process has ended, or is not an nfsd thread."""
    _, found, rest = _libc.try_read_text(f"{PROC}/{pid}/stat").partition(" (nfsd) ")
    return rest[0] if found else None
