"""Checks and repairs a file system that is not mounted. The caller holds the reservations of its disks.

A file system whose journal has not been replayed looks damaged to a read-only check, and xfs_repair refuses it. So the
journal is replayed first, as the next mount would have done.
"""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from fs.errors import FsError
from fs.mount import superblock
from fs.mount.superblock import CheckOutcome
from fs.shared import _libc

_BLKFLSBUF = 0x1261
_DAMAGE = (errno.EUCLEAN, errno.EBADMSG, errno.EINVAL, errno.EIO)
"""The errors with which a mount reports a damaged file system or log. Any other one is a fault of this node."""


class ToolFailed(FsError):
    """The tool did not reach a verdict, or left errors behind."""

    code = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Checker:
    """The tools write to this process's output. `say` gets hactl's own remarks."""

    volume: str
    fstype: str
    device: str
    say: Callable[[str], None]

    @property
    def _tools(self) -> superblock.FileSystemTools:
        return superblock.FILE_SYSTEMS[self.fstype]

    def check(self, before_write: Callable[[], None]) -> CheckOutcome:
        """Changes nothing, except that it replays the journal. `before_write` is called before that."""
        if self._needs_replay():
            before_write()
            if not self._replay():
                return CheckOutcome.LOG_UNUSABLE
        status = self._run(self._tools.check)
        if status not in (0, self._tools.damaged):
            raise self._failed(f"{self._tools.check[0]} failed with status {status}")
        return CheckOutcome.DAMAGED if status else CheckOutcome.CLEAN

    def repair(self, *, discard_log: bool) -> CheckOutcome:
        """The tool itself reports whether the log is in its way, also when it had to restore the superblock first."""
        tools = self._tools
        status = self._run(tools.repair) if not (tools.discard_log and self._needs_replay()) else tools.log_in_the_way
        if status == tools.log_in_the_way:
            self._replay()
            status = self._run(tools.repair)
        if status == tools.log_in_the_way:
            if not discard_log:
                return CheckOutcome.LOG_UNUSABLE
            self.say("discarding the log, as requested")
            status = self._run(tools.discard_log)
        if status not in tools.repaired:
            raise self._failed(f"{tools.repair[0]} failed with status {status}")
        if errors := self.recorded_errors():
            raise self._failed(f"its superblock still counts {errors} errors after {tools.repair[0]}")
        return CheckOutcome.CLEAN

    def enable(self, features: frozenset[str], before_write: Callable[[], None]) -> None:
        """Makes an ext4 file system count these quotas, and those of users and groups, which would otherwise need
        another stop. It can be repeated after an interruption."""
        if not (missing := self._missing(features)):
            return
        before_write()
        if self._needs_replay() and not self._replay():
            raise self._failed("its journal could not be replayed")
        self.say("counting the usage of all files for the quotas")
        status = self._run(("tune2fs", "-Q", ",".join(sorted(self._missing(missing | {"usrquota", "grpquota"})))))
        if status or self._missing(features):
            what = f"tune2fs did not enable {' and '.join(sorted(missing))}"
            raise ToolFailed(f"volume {self.volume}", what, "see the output above. Its settings were not changed")

    def _missing(self, features: frozenset[str]) -> frozenset[str]:
        found = self._superblock()
        return features - found.quotas if found is not None else features

    def recorded_errors(self) -> int:
        """How many errors the kernel has recorded in the superblock since the last repair."""
        found = self._superblock()
        return found.errors if found is not None else 0

    def _superblock(self) -> superblock.SuperBlock | None:
        with open(self.device, "rb", buffering=0) as disk:
            if not os.path.isfile(self.device):
                fcntl.ioctl(disk, _BLKFLSBUF)  # Another node has written the disk since this one cached it.
            return superblock.parse(disk.read(superblock.BYTES_NEEDED))

    def _needs_replay(self) -> bool:
        found = self._superblock()
        if found is None or found.fstype != self.fstype:
            return False
        return not _xfs_log_is_clean(self.device) if found.dirty is None else found.dirty or found.orphans

    def _replay(self) -> bool:
        """Returns False if the journal or the file system is too damaged for that."""
        self.say("replaying the journal")
        if self._tools.replay:
            return self._run(self._tools.replay) in self._tools.repaired
        try:
            _libc.mount_briefly(self.device, self.fstype, self._tools.options.split(","))
        except OSError as error:
            what = f"the mount that replays the log failed: {error.strerror}"
            if error.errno not in _DAMAGE:
                raise FsError(self.volume, what, "see the kernel log (dmesg), or use another node") from error
            self.say(what)
            return False
        return True

    def _run(self, command: Sequence[str]) -> int:
        return subprocess.run([*command, self.device], check=False, env=_environment()).returncode

    def _failed(self, what: str) -> ToolFailed:
        return ToolFailed(f"volume {self.volume}", what, "see the output above. The volume may be damaged")


def _environment() -> dict[str, str]:
    return {**os.environ, "PATH": os.environ.get("PATH", "") + ":/usr/sbin:/sbin"}


def _xfs_log_is_clean(device: str) -> bool:
    """xfs_logprint prints the state first, and then every transaction of a log that may have gigabytes."""
    command = ("xfs_logprint", "-t", device)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=_environment()) as process:
        assert process.stdout is not None
        state = next((line for line in process.stdout if b"state: <" in line), b"")
        process.kill()
    return b"<CLEAN>" in state
