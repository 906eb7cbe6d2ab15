"""Makes, removes and mounts the snapshots of a volume on LVM, on the node that serves it."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from fs.errors import FsError, NotConfirmed, NotPossible, Tolerated
from fs.kernel import _device, mountinfo
from fs.kernel._mode_loans import without_loans
from fs.kernel._tools import run
from fs.model import VolumeSpec
from fs.mount import snapshots, superblock
from fs.mount._mount import SRV, read_superblock
from fs.mount.durability import mount_options
from fs.mount.snapshots import Group, Snapshot
from fs.shared import _dm, _libc
from fs.stack import Stack, is_lower

MAKE_WITHIN_S = 30.0
"""The volume's clients may wait for as long."""
_FLUSH_WITHIN_S = 300.0
_KILL_WITHIN_S = 5.0
_POLL_S = 0.1


class Snapshots:
    """Those of one volume. One at a time can be mounted, at `path`."""

    def __init__(self, spec: VolumeSpec, stack: Stack) -> None:
        self.path = SRV / f"{spec.name}.snapshot"
        self._spec = spec
        self._stack = stack
        self._prefix = f"{stack.name}-"

    def look(self) -> Group:
        """Reads the disks. They are this node's while the volume is mounted, and the same thread unmounts it."""
        if not self._stack.lvm:
            raise self._no_lvm()
        if mountinfo.at(_device.mounts(), str(SRV / self._spec.name)) is None:
            raise NotPossible(self._spec.name, "it is no longer mounted on this node", "see `hactl status`")
        return snapshots.parse(run(self._spec.name, *self._stack.list_volumes()))

    def listed(self) -> tuple[Snapshot, ...]:
        return self.look().snapshots

    def mounted(self) -> str:
        """Which one is, or "": what somebody else mounted there is none of ours."""
        found = mountinfo.at(_device.mounts(), str(self.path))
        if found is None:
            return ""
        each = (name for name in self._mapped() if _device.device_number(self._device(name)) == found.device)
        return next(each, "")

    def _device(self, name: str) -> str:
        return f"/dev/mapper/{self._prefix}{name}"

    def flush(self) -> None:
        """Before one is made, so that clients need not wait for that. May take long. Any thread."""
        run(self._spec.name, "sync", "--file-system", str(SRV / self._spec.name), within_s=_FLUSH_WITHIN_S)

    def make(self, name: str, keep: int, *, spare: bool = False) -> tuple[str, tuple[str, ...]]:
        """Removes older ones, so that `keep` are left with this one. Returns its name and theirs. `spare` keeps the
        protected ones, which classic snapshots never are."""
        gone, extents = (group := self.look()).make_room(keep)
        if not extents:
            raise NotPossible(self._spec.name, *_no_space(group, keep))
        self._remove(gone)
        with self._true_modes():
            self._change(self._stack.make_snapshot(name, extents))
        return name, gone

    @contextlib.contextmanager
    def _true_modes(self) -> Iterator[None]:
        """No snapshot may record a permission that is lent for a reclaim."""
        with _libc.Descriptor(os.open(SRV / self._spec.name, os.O_RDONLY | os.O_CLOEXEC)) as root, without_loans(root):
            yield

    def remove(self, name: str) -> int:
        """Returns how many are left."""
        names = [each.name for each in self.listed()]
        if name not in names:
            raise self._unknown(name)
        self._remove((name,))
        return len(names) - 1

    def hold(self, name: str, tag: str, *, held: bool) -> None:
        raise NotPossible(self._spec.name, "a hold needs the snapshot layer", "see docs/manual/snapshots.md")

    def _remove(self, names: tuple[str, ...]) -> None:
        if (mounted := self.mounted()) in names:
            raise self._in_use(mounted)
        if names:
            self._delete(names)

    def _delete(self, names: tuple[str, ...]) -> None:
        self._change(self._stack.remove_snapshots(names))

    def _no_lvm(self) -> NotPossible:
        to_do = f"stop it, and run `hactl volume snapshot enable {self._spec.name}`. Nothing was changed"
        return NotPossible(self._spec.name, "snapshots need LVM or the snapshot layer, and it has neither", to_do)

    def _unknown(self, name: str) -> NotPossible:
        what = f"there is no snapshot {name}" if name else "there is no snapshot of this volume"
        return NotPossible(self._spec.name, what, f"see `hactl volume snapshot list {self._spec.name}`")

    def _in_use(self, name: str) -> NotPossible:
        what = f"{name} is mounted on {self.path}"
        return NotPossible(self._spec.name, what, f"run `hactl volume snapshot unmount {self._spec.name}` first")

    def _change(self, command: tuple[str, ...]) -> None:
        """A command that fails, or takes too long and is killed, may leave devices suspended: nobody could write to the
        volume any more."""
        try:
            run(self._spec.name, *command, within_s=MAKE_WITHIN_S)
        except FsError:
            suspended = [name for name, so in _device.mapped(self._prefix).items() if so]
            for name in sorted(suspended, key=is_lower, reverse=True):
                with Tolerated(errno.ENXIO):
                    _dm.resume(name)
            raise

    def mount(self, name: str) -> str:
        """The newest one if none is named. Returns which."""
        good = [each.name for each in self.listed() if each.used_percent is not None]
        if not good or name not in ("", *good):
            raise self._unknown(name)
        name = name or good[-1]
        if (before := self.mounted()) == name:
            return name
        if before:
            raise self._in_use(before)
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        try:
            self._mount_at_path(name)
        except OSError as error:
            self._remove_mount_point()
            what = f"mount of snapshot {name} failed: {error.strerror}"
            raise FsError(self._spec.name, what, "see the kernel log (dmesg)") from error
        return name

    def _mount_at_path(self, name: str) -> None:
        self._mount_device(self._device(name), self.path)

    def _mount_device(self, device: str, path: Path) -> None:
        fstype, flags = self._spec.fstype, mount_options.flags(()) | _libc.MS_RDONLY | _libc.MS_NOSYMFOLLOW
        options = (superblock.FILE_SYSTEMS[fstype].snapshot_options, *_xfs_quotas(device, fstype))
        _libc.mount(device, str(path), fstype, flags, ",".join(options))

    def unmount(self) -> None:
        """Fails if it is in use."""
        while name := self.mounted():
            try:
                _device.retry_busy(lambda: _libc.umount(str(self.path)))
            except OSError as error:
                raise _device.busy(self._spec.name, self._device(name), self.path) from error
        self._remove_mount_point()

    def release(self, within_s: float) -> str:
        """Before the volume leaves this node: ends what still reads the mounted one, and kills what does not end within
        that time. Returns what was done, or ""."""
        kill_s = time.monotonic() + within_s
        ended: dict[int, str] = {}
        while name := self.mounted():
            with contextlib.suppress(OSError):
                _libc.umount(str(self.path))
                continue
            late_s = time.monotonic() - kill_s
            users = _device.users_of(self._device(name), self.path, mounts=False)
            if late_s > _KILL_WITHIN_S:
                who = ", ".join(users.values()) or "the kernel"
                raise NotConfirmed(self._spec.name, f"snapshot {name} is still in use by {who}", "reboot this node")
            for process in users if late_s >= 0 else users.keys() - ended:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL if late_s >= 0 else signal.SIGTERM)
            ended |= users
            time.sleep(_POLL_S)
        self._remove_mount_point()
        return f"ended {', '.join(ended.values())}" if ended else ""

    def _remove_mount_point(self) -> None:
        """Else a backup tool would find an empty directory there, and save that."""
        with contextlib.suppress(OSError):
            self.path.rmdir()

    def refuse_growth(self, kept_percent: int | None = None) -> None:
        """LVM cannot enlarge a volume that has snapshots, while it is used. `kept_percent` are wanted for them."""
        if kept_percent and not self._stack.lvm:
            raise self._no_lvm()
        if snapshots.sort_out(self._mapped())[0]:
            to_do = f"remove them first: see `hactl volume snapshot list {self._spec.name}`. Nothing was changed"
            raise NotPossible(self._spec.name, "it has snapshots, so it cannot grow", to_do)

    def watch(self) -> tuple[int, str]:
        """Called again and again while the volume is served: when the newest one that is of use was made (0: there is
        none), and what is wrong. Removes what another node left half made. Does not read the disks, but for that."""
        names, unfinished = snapshots.sort_out(self._mapped())
        try:
            for name in unfinished:
                self._change(self._stack.remove_unfinished(name))
            lost = [name for name in names if snapshots.is_lost(_dm.status(self._prefix + name))]
        except (FsError, OSError) as failed:
            return 0, str(failed)
        good = [name for name in names if name not in lost]
        trouble = (
            f"snapshot {', '.join(lost)} ran full and is unusable: remove it, or create the next one" if lost else ""
        )
        return (snapshots.made_unix_s(max(good)) if good else 0), trouble

    def _mapped(self) -> tuple[str, ...]:
        """What device-mapper has of the volume and its snapshots."""
        names = _device.mapped(self._prefix) if self._stack.lvm else ()
        return tuple(name.removeprefix(self._prefix) for name in names)


def _no_space(group: Group, keep: int) -> tuple[str, str]:
    """What is wrong, and what to do."""
    if group.spare_bytes < keep * group.extent_bytes:
        grow = "enlarge its LUNs on the storage, then run `hactl volume grow --snapshot-space 20`"
        return "it has no space reserved for snapshots", f"{grow}. Nothing was changed"
    what = f"its other snapshots leave too little space for one of {keep}"
    return what, "remove a snapshot, or use the same --keep as for the existing ones. Nothing was changed"


def _xfs_quotas(device: str, fstype: str) -> frozenset[str]:
    """XFS refuses a read-only device unless the options name the quotas that it counted (`xfs_qm_newmount`)."""
    if fstype != "xfs":
        return frozenset()
    found = read_superblock(device)
    return found.quotas if found is not None else frozenset()
