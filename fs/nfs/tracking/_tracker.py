"""Runs the process that records which clients may reclaim, for a volume's nfsd.

It survives restarts of hactld, which then finds it by its arguments.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import logging
import os
import signal
import time
from collections.abc import Iterator, Mapping
from io import FileIO
from pathlib import Path

from fs.errors import Tolerated
from fs.kernel._processes import VolumeProcess
from fs.kernel._record import Record
from fs.kernel.record import COPIES, Room
from fs.kernel.words import quote
from fs.model import Tracking
from fs.nfs import _recorder
from fs.nfs.relay.hosts import RETURNING, Returning
from fs.nfs.tracking import recorded as clients
from fs.nfs.tracking._kernel import ADMITTING, ALLOWED, ENTRANCE, IDLE_CLIENTS
from fs.nfs.tracking.keeper import IdleClients
from fs.nfs.tracking.recorded import NOBODY, Recorded
from fs.shared._libc import read_text

_log = logging.getLogger(__name__)


class Tracker(VolumeProcess):
    """That process of one volume. Worker thread only."""

    def __init__(
        self,
        volume: str,
        pipefs: Path,
        run: Path,
        room: Room,
        export: str = "",
        *,
        has_views: bool = False,
        mount: str = "",
        root: int = 0,
    ) -> None:
        """`export` is the exported path, whose barriers the process keeps. `mount` is for `MOUNT_OPTION`, and `root`
        for `ROOT_OPTION`."""
        self.pipefs = pipefs
        self._run, self._admitting = run, f"{run}/{ADMITTING}"
        option = _recorder.VIEWS_OPTION if has_views else _recorder.EXPORT_OPTION
        numbered = (f"{_recorder.ROOT_OPTION}{root}",) if root else ()
        self._options = (*numbered, f"{_recorder.MOUNT_OPTION}{mount}", f"{option}{quote(export)}")
        self._record = Record(room)
        place = (str(room.offset), str(room.size), *room.partitions)
        super().__init__(volume, _recorder.NAME, run, _recorder.__name__, pipefs, *place, *self._options)

    def secure(self) -> None:
        """Replaces a lost record by an empty one. OSError: the disk does not answer, and the record is kept."""
        with Tolerated(errno.ENODATA), contextlib.suppress(*clients.NOT_DECODED):
            clients.decode(self._record.read())
            return
        _log.warning("volume=%s the client records are lost, so clients cannot reclaim their locks", self.volume)
        self.write(NOBODY)

    def read(self) -> Recorded | None:
        """None if the record cannot be read now, which says nothing about the clients."""
        try:
            return clients.decode(self._record.read())
        except (OSError, *clients.NOT_DECODED):
            return None

    def write(self, recorded: Recorded) -> None:
        """Replaces the record. The process must not be running."""
        for _ in range(COPIES):  # nothing older is left
            self._record.write(clients.encode(recorded))

    def admit(self, may_reclaim: Mapping[bytes, bytes]) -> int:
        """Replaces the record by as many of these clients as fit, and returns their number.

        During a grace period, the record names a client that has reclaimed twice."""
        kept = dict(may_reclaim)
        while kept and not self._record.fits(clients.encode(Recorded(done=kept, before=kept))):
            kept = dict(itertools.islice(kept.items(), len(kept) * 19 // 20))
        self.write(Recorded(done=kept))
        return len(kept)

    def state(self) -> Tracking:
        pid = self.pid()
        if pid is None:
            return Tracking.ABSENT
        files = _open_files(pid)
        if str(self.pipefs / "nfsd/cld") in files:
            return Tracking.ATTACHED
        return Tracking.READY if str(self.pipefs / "nfsd") in files else Tracking.STARTING

    def is_idle(self) -> bool:
        """Whether it has closed the pipe of a stopped nfsd. It then writes nothing until another nfsd starts."""
        pid, pipe = self.pid(), str(self.pipefs / "nfsd/cld")
        files = _open_files(pid) if pid is not None else set()
        return str(self.pipefs / "nfsd") in files and files.isdisjoint((pipe, f"{pipe} (deleted)"))

    def outdated(self) -> bool:
        """Whether the running process lacks one of the options, as one of 0.5.0 does, which has no relay."""
        pid = self.pid()
        return pid is not None and not self._is_ours(pid, *self._options)

    def allow_dormancy(self, allowed: bool) -> None:
        """Without it, the process puts all dormant clients back on the record."""
        if allowed:
            (self._run / ALLOWED).touch()
        else:
            (self._run / ALLOWED).unlink(missing_ok=True)

    def expect(self, returning: Returning | None) -> None:
        """Says whom the process is to relay when nfsd starts. A full /run must not keep nfsd from starting."""
        with contextlib.suppress(OSError):
            (self._run / RETURNING).unlink(missing_ok=True)
            if returning is not None:
                (self._run / RETURNING).write_bytes(returning.encode())

    def note_admitting(self) -> None:
        """Tells the process that clients get through (`keeper.py`). May be called by any thread."""
        now_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        with contextlib.suppress(OSError):
            try:
                os.utime(self._admitting, ns=(now_ns, now_ns))
            except FileNotFoundError:
                with FileIO(self._admitting, "a") as file:
                    os.utime(file.fileno(), ns=(now_ns, now_ns))

    def idle_clients(self) -> IdleClients:
        try:
            return IdleClients.decode(read_text(self._run / IDLE_CLIENTS).encode())
        except (OSError, ValueError):
            return IdleClients()

    def start(self) -> None:
        """Does not wait until the process is ready."""
        if self.pid() is None:
            self.standby.load()
            self.secure()
            (self._run / ENTRANCE).mkdir(mode=0, exist_ok=True)
            self._child = self.standby.begin()

    def wait_ready(self, wanted: Tracking = Tracking.READY) -> None:
        """Returns when it looks for the kernel's pipe, or has it open. ATTACHED: only then."""
        self._wait_until(lambda: self.state() in (wanted, Tracking.ATTACHED))

    @contextlib.contextmanager
    def first_in_line(self) -> Iterator[None]:
        """For the start of nfsd. The kernel makes its pipe, looks at once whether somebody has it open, and sleeps for
        100 ms if not. A real-time process on the same processor gets its turn in between."""
        self.wait_ready()
        pid, allowed = self.pid() or -1, os.sched_getaffinity(0)

        def schedule(processors: set[int], policy: int) -> None:
            with contextlib.suppress(OSError):  # that costs only the time
                for each in (0, pid):
                    os.sched_setaffinity(each, processors)
                os.sched_setscheduler(pid, policy, os.sched_param(os.sched_get_priority_min(policy)))

        schedule({min(allowed)}, os.SCHED_FIFO)
        try:
            yield
        finally:
            schedule(allowed, os.SCHED_OTHER)

    def stop(self) -> None:
        """Returns when the process has ended, because it keeps the disk busy."""
        self._terminate(signal.SIGTERM)
        (self._run / IDLE_CLIENTS).unlink(missing_ok=True)


def _open_files(pid: int) -> set[str]:
    found = set()
    with contextlib.suppress(OSError):
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                found.add(os.readlink(f"/proc/{pid}/fd/{fd}"))
    return found
