"""Keeps the journal of a mounted file system short, and reports how much of it a failover would replay."""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import re
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from fs.kernel._device import ioctl, kernel_name
from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import XFS_INTERVAL
from fs.kernel.threads._periodic import JOBS
from fs.mount import superblock
from fs.mount.durability import _xfs_replay, journal
from fs.mount.durability._kernel_log import LOG
from fs.mount.durability.journal import Backlog, Commits
from fs.shared import _libc

JBD2 = Path("/proc/fs/jbd2")
EXT4 = Path("/proc/fs/ext4")
XFS = Path("/sys/fs/xfs")
_XFS_WORKER_WITHIN_S, _XFS_POLL_S = 1.5, 0.01
_XFS_SHORT_BYTES = 128 << 10
_CATCH_UP_S = 0.05
"""Writers that a checkpoint has stopped get this long to finish. Otherwise a planned move would add to their pause."""
_CHECKPOINT = 0x4004662B  # EXT4_IOC_CHECKPOINT, since Linux 5.13
_DISCARD, _ZERO_OUT = 1, 2
_XFS_GEOMETRY = 0x8100587E  # XFS_IOC_FSGEOMETRY

_log = logging.getLogger(__name__)


class Journal:
    def __init__(self, volume: str, device: str, mount_point: Path) -> None:
        self._volume = volume
        self._device = device
        self._mount_point = mount_point

    def stand_by(self) -> None:
        """Is called repeatedly on every node that could mount the volume. No disk I/O."""

    def prepare(self, options: str, *, expect_clean: bool) -> bool | None:
        """Is called before the mount, with its options. Returns whether it replayed the log, or None if it did not
        look at it."""

    def start(self) -> None:
        """Is called after the mount, and when a mount is adopted. It may be repeated."""

    def stop(self) -> None:
        """Is called before the unmount. Afterwards this object does not keep the mount busy."""

    def empty(self) -> None:
        """Leaves the unmount as little as possible to write."""

    @contextlib.contextmanager
    def left_out(self, *, zeroes: bool, has_room: bool) -> Iterator[None]:
        """Surrounds the creation of a thin snapshot. The pool `zeroes` new blocks, and `has_room` for a journal."""
        self.empty()
        yield

    def probe(self) -> None:
        """Raises OSError with EIO if the journal was aborted. It waits for the disk."""

    def was_aborted(self) -> bool:
        """Returns whether the kernel has given the journal up without stopping the file system. No disk I/O."""
        return False

    def backlog_bytes(self) -> int | None:
        """How much a mount would have to replay now, or None if that is unknown. No disk I/O. Any thread."""


class XfsLog(Journal):
    """XFS has no call that empties one file system's log, short of freezing it. Its log worker does so periodically,
    at an interval that applies to the whole host. The worker writes nothing while a file system is idle."""

    def __init__(self, volume: str, device: str, mount_point: Path) -> None:
        super().__init__(volume, device, mount_point)
        self._log_bytes = 0
        self._stands_by = False

    def stand_by(self) -> None:
        if not self._stands_by:
            self._stands_by = True
            _xfs_replay.prepare(self._volume)

    def prepare(self, options: str, *, expect_clean: bool) -> bool | None:
        # The mount schedules the worker's first run with the interval that it finds. The module may not be loaded yet.
        with contextlib.suppress(OSError):  # `start` tries again, and reports a failure.
            HOST.set(XFS_INTERVAL)
        if expect_clean:
            return None
        try:
            return _xfs_replay.replay(self._device, options)
        except (OSError, struct.error, IndexError) as error:  # The latter two mean a damaged superblock.
            _log.warning("volume=%s the fast replay failed, so the mount replays the log: %s", self._volume, error)
            return None

    def start(self) -> None:
        HOST.watch(XFS_INTERVAL, self._volume)
        with contextlib.suppress(OSError):  # The file system may have shut itself down.
            self._log_bytes = journal.xfs_log_bytes(ioctl(self._mount_point, _XFS_GEOMETRY, bytes(256)))

    def stop(self) -> None:
        HOST.release(XFS_INTERVAL, self._volume)
        self._log_bytes = 0

    def empty(self) -> None:
        """Waits, while clients are still served, until the log worker has just run."""
        deadline_s, largest = time.monotonic() + _XFS_WORKER_WITHIN_S, 0
        while time.monotonic() < deadline_s and (backlog := self.backlog_bytes()) is not None:
            largest = max(largest, backlog)
            if backlog <= max(_XFS_SHORT_BYTES, largest // 2):
                return
            time.sleep(_XFS_POLL_S)

    def probe(self) -> None:
        """XFS shuts down as soon as a write to its log fails."""

    def backlog_bytes(self) -> int | None:
        log = XFS / kernel_name(self._device) / "log"
        try:
            tail, head = _libc.read_text(log / "log_tail_lsn"), _libc.read_text(log / "log_head_lsn")
            return journal.xfs_backlog_bytes(head, tail, self._log_bytes) if self._log_bytes else None
        except (OSError, ValueError):
            return None


_backlog_bytes: dict[str, int] = {}
"""The last finding of each volume's job, which an earlier `Ext4Journal` may have started."""


class Ext4Journal(Journal):
    """A periodic job makes the checkpoints, because they wait for the disk. Between them it has nothing open."""

    _statistics: Path | None = None
    _backlog = Backlog()
    _commits_at_snapshot = 0
    _is_failing = _is_stopping = _has_fast_commits = False

    def prepare(self, options: str, *, expect_clean: bool) -> None:
        LOG.forget_journal(kernel_name(self._device))

    def start(self) -> None:
        self._is_stopping = False
        JOBS.start(f"journal-{self._volume}", self._step, journal.BUSY_POLL_S)

    def stop(self) -> None:
        self._is_stopping = True
        JOBS.stop(f"journal-{self._volume}")
        self._statistics, self._backlog, self._is_failing = None, Backlog(), False
        self._commits_at_snapshot = 0
        _backlog_bytes.pop(self._volume, None)

    def empty(self, erase: int = 0) -> None:
        """The unmount would flush the disk's cache twice for each transaction in the journal."""
        with contextlib.suppress(OSError):
            self.checkpoint(erase)
            time.sleep(_CATCH_UP_S)

    @contextlib.contextmanager
    def left_out(self, *, zeroes: bool, has_room: bool) -> Iterator[None]:
        """The journal's blocks return to the pool first, so the snapshot gets none. A pool that does not zero could
        later hand out a block with old transactions instead."""
        self.empty(_DISCARD if zeroes else 0)
        yield
        with contextlib.suppress(OSError, ValueError):  # Each commit then gets its blocks itself.
            commits, found = Commits.parse(_libc.read_text(self.find_statistics())), self._superblock()
            written_bytes = (commits.count - self._commits_at_snapshot) * commits.average_bytes
            self._commits_at_snapshot = commits.count
            if has_room and found and journal.is_worth_filling(found.journal_bytes, written_bytes):
                time.sleep(_CATCH_UP_S)
                self.checkpoint(_ZERO_OUT)

    def probe(self) -> None:
        """ext4 notices an aborted journal only at the next change, which it then records as an error of the file
        system. A checkpoint fails without that record (`jbd2_journal_flush`)."""
        self.checkpoint()

    def was_aborted(self) -> bool:
        aborted = LOG.aborted_journals()
        return bool(aborted) and kernel_name(self._device) in aborted

    def backlog_bytes(self) -> int | None:
        return None if self._has_fast_commits else _backlog_bytes.get(self._volume)

    def find_statistics(self) -> Path:
        """jbd2 names a journal after its device and its inode."""
        for found in JBD2.glob(f"{kernel_name(self._device)}-*/info"):
            return found
        raise FileNotFoundError(errno.ENOENT, f"{JBD2} lists no journal of {self._device}")

    def write_metadata(self) -> None:
        """Writes the committed blocks to their place while writers continue. ext4 keeps them in the device's cache."""
        with _libc.Descriptor(os.open(self._device, os.O_RDONLY | os.O_CLOEXEC)) as fd:
            _libc.write_back(fd)

    def checkpoint(self, erase: int = 0) -> None:
        """Stops all writers until the journal is empty. It does nothing with fast commits, where it can deadlock.

        The ioctl holds `j_barrier` while it waits for a commit. That commit waits for a fast commit that has begun,
        and `jbd2_fc_begin_commit` waits for `j_barrier` (seen on Linux 6.12.113)."""
        self._has_fast_commits = self.uses_fast_commits()
        if not self._has_fast_commits:
            ioctl(self._mount_point, _CHECKPOINT, struct.pack("=I", erase))

    def uses_fast_commits(self) -> bool:
        """A mount keeps using them after tune2fs has removed the feature, which only its statistics show."""
        statistics = _libc.try_read_text(EXT4 / kernel_name(self._device) / "fc_info")
        if re.search(r"^[1-9]\d* (commits|ineligible)$", statistics, re.MULTILINE):
            return True
        return (found := self._superblock()) is not None and found.fast_commit

    def _superblock(self) -> superblock.SuperBlock | None:
        with open(self._device, "rb", buffering=0) as device:  # The mount keeps its superblock in the cache.
            return superblock.parse(device.read(superblock.BYTES_NEEDED))

    def _step(self) -> float:
        try:
            self._statistics = statistics = self._statistics or self.find_statistics()
            self._backlog = self._backlog.observe(Commits.parse(_libc.read_text(statistics)), time.monotonic())
            _backlog_bytes[self._volume] = self._backlog.size_bytes
            wait_s = self._backlog.poll_s(time.monotonic())
            if self._backlog.is_due(time.monotonic()):
                self._backlog, self._is_failing = self._count_and_checkpoint(statistics), False
            return wait_s
        except (OSError, ValueError) as error:
            if not self._is_failing and not self._is_stopping:
                _log.warning("volume=%s cannot limit the replay of its journal: %s", self._volume, error)
            self._is_failing = True
            return journal.IDLE_POLL_S

    def _count_and_checkpoint(self, statistics: Path) -> Backlog:
        self.write_metadata()
        # A transaction that is committed after this count may or may not be covered, so it counts as pending.
        covered = Commits.parse(_libc.read_text(statistics)).count
        self.checkpoint()
        return Backlog(checkpointed=covered)
