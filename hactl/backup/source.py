"""The snapshot that a run reads, from its creation to its removal."""

from __future__ import annotations

import fcntl
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from fs.kernel import mountinfo
from fs.mount import superblock
from fs.mount.snapshots import made_unix_s
from fs.shared import _libc
from hactl.backup.destination import SourceSnapshot
from hactl.backup.progress import RUN, SRV, BackupMarkers, Progress
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.snapshots.requests import ManageSnapshots, SnapshotReply

OWN = "-snapshot-"
_VOLUMES = RUN / "nfs"
_WAIT_S, _TURN_POLL_S = 610.0, 1.0
_KEEP_ALL = 10_000
_CLONE_NEWNS, _MS_SLAVE = 0x20000, 1 << 19
_READ_ONLY = _libc.MS_RDONLY | _libc.MS_NOSUID | _libc.MS_NODEV | _libc.MS_NOSYMFOLLOW


class TakenSnapshot(NamedTuple):
    name: str
    refusal: str | None = None
    """Why no new snapshot was created. `name` is then an earlier one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSource:
    """`classic_keep` is None for a volume with the snapshot layer. The methods raise HaError or OSError."""

    node: str
    volume: str
    classic_keep: int | None
    describe: Callable[[Path], bytes]
    exports: Callable[[], bytes]
    lineage: str | None
    progress: Progress = field(default_factory=Progress)

    @contextmanager
    def snapshot(self, last_unix_s: int) -> Iterator[SourceSnapshot]:
        """A process may call this once."""
        with self._turn():
            self.progress.advance("creating a snapshot")
            self.remove_own()
            try:
                name, refusal = self.take(last_unix_s)
                with self.mounted(name) as files:
                    yield SourceSnapshot(
                        name=name,
                        files=files,
                        description=self.describe(files),
                        exports=self.exports(),
                        lineage=self.lineage,
                        refusal=refusal,
                    )
                    if name not in self._names():  # Its files would otherwise count as unreadable.
                        raise HaError(f"snapshot {name} was lost while it was read; it may have run out of space")
                self.keep(name)
            finally:
                with suppress(HaError, OSError):  # The next run tries again.
                    self.remove_own()

    @contextmanager
    def _turn(self) -> Iterator[None]:
        """The copies of a volume take turns, so each may clean up after the others. The other one has a deadline."""
        with open(RUN / f"backup-{self.volume}.lock", "a") as turn:
            while True:
                with suppress(BlockingIOError):
                    fcntl.flock(turn, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                self.progress.advance("waiting for the other copy of this volume")
                time.sleep(_TURN_POLL_S)
            yield

    @property
    def _markers(self) -> BackupMarkers:
        return BackupMarkers(SRV / self.volume, "backup")

    def _ask(self, verb: str, name: str = "", keep: int = 0) -> SnapshotReply:
        return call(ManageSnapshots(node=self.node, volume=self.volume, verb=verb, name=name, keep=keep), _WAIT_S)

    def _names(self) -> list[str]:
        return [row.name for row in self._ask("list").snapshots if row.used_percent is not None and not row.discarded]

    def remove_own(self) -> None:
        """This includes the snapshots of interrupted runs. One that is held or being read stays until a later run."""
        listed = [row.name for row in self._ask("list").snapshots]  # It fails if the volume is leaving this node.
        for name in self._markers.listed(OWN):
            with suppress(RequestRefused):
                if name in listed:
                    self._ask("remove", name)
                self._markers.remove(OWN + name)

    def keep(self, name: str) -> None:
        """Classic snapshots stay after a success. A failed run must not displace them one by one."""
        if self.classic_keep:
            self._markers.remove(OWN + name)

    def take(self, last_unix_s: int) -> TakenSnapshot:
        """A pool at its limits may refuse a new snapshot. The newest one then takes its place if it is later than the
        last success."""
        try:
            name = self._ask("create", keep=self.classic_keep or _KEEP_ALL).name
        except RequestRefused as error:
            newest = self._names()[-1:]
            if not newest or not last_unix_s < made_unix_s(newest[0]) <= time.time():
                raise
            return TakenSnapshot(newest[0], str(error))
        with suppress(OSError):  # A volume without a free inode must get its backup too.
            self._markers.set(OWN + name, time.time())
        return TakenSnapshot(name)

    @contextmanager
    def mounted(self, name: str) -> Iterator[Path]:
        """Protects the snapshot from removal, and yields its path. That is the path of `hactl volume snapshot mount`,
        which existing repositories contain, but only this process and its children see the mount."""
        readers = _VOLUMES / self.volume / "snapshot-readers"
        readers.mkdir(mode=0o700, parents=True, exist_ok=True)
        with ExitStack() as stack:
            fcntl.flock(stack.enter_context((readers / name).open("a")), fcntl.LOCK_SH)
            if name not in self._names():
                raise HaError(f"snapshot {name} was removed before it could be read")
            files = private_directory(f"{self.volume}.snapshot")
            stack.callback(_detach, files)
            self._mount(name, files)
            yield files

    def _mount(self, name: str, files: Path) -> None:
        source = _VOLUMES / self.volume / "snapshots" / name if self.classic_keep is None else SRV / self.volume
        found = mountinfo.at(mountinfo.parse(Path("/proc/self/mountinfo").read_text(errors="replace")), str(source))
        if found is None:
            raise HaError(f"{source} is not mounted; see `hactl status`")
        if self.classic_keep is None:
            _libc.mount(str(source), str(files), "none", _libc.MS_BIND)
            _libc.mount("none", str(files), "none", _libc.MS_PRIVATE)
            return
        device = found.source.removesuffix("data") + name
        with open(device, "rb") as disk:  # XFS refuses a read-only device unless the options name its quotas.
            head = superblock.parse(disk.read(superblock.BYTES_NEEDED))
        quotas = head.quotas if head and found.fstype == "xfs" else ()
        options = ",".join((superblock.FILE_SYSTEMS[found.fstype].snapshot_options, *quotas))
        _libc.mount(device, str(files), found.fstype, _READ_ONLY, options)


def _detach(files: Path) -> None:
    with suppress(OSError):  # The mount has failed.
        _libc.umount(str(files), _libc.MNT_DETACH)


def private_directory(name: str) -> Path:
    """Gives this process a mount namespace in which /srv has this empty directory.

    The host's /srv cannot have it, because its removal there would detach the mount here. The other entries remain
    reachable, and the host's unmounts propagate to them, so the namespace keeps no volume busy."""
    others, host = set(os.listdir(SRV)) - {name}, RUN / "backups" / "srv"
    host.mkdir(parents=True, exist_ok=True)
    _libc.unshare(_CLONE_NEWNS)
    _libc.mount("none", "/", "none", _libc.MS_REC | _MS_SLAVE)
    _libc.mount(str(SRV), str(host), "none", _libc.MS_REC | _libc.MS_BIND)
    _libc.mount("none", str(SRV), "tmpfs", 0, "mode=755")
    for other in others:
        (SRV / other).symlink_to(host / other)
    (SRV / name).mkdir()
    return SRV / name


def name_this_boot() -> None:
    """Gives this process a host name that changes with each boot. restic tests a lock of its own host by sending
    SIGHUP to the process number in it, and after a reboot another program has that number."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()[:8]
    name = f"{socket.gethostname()[:50]}-{boot}"
    _libc.unshare(_libc.CLONE_NEWUTS)
    socket.sethostname(name)
