"""The block device of a volume: its number, whether it is free, and which processes use it."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import select
import stat
import threading
import time
from collections.abc import Callable, Iterable
from functools import cache
from io import FileIO
from pathlib import Path
from typing import TypeVar

from fs.errors import Busy
from fs.kernel import mountinfo
from fs.shared import _libc

T = TypeVar("T")

_BUSY_WITHIN_S = 0.6
_BUSY_POLL_S = 0.02
_MOUNTS = "/proc/self/mountinfo"
_BLKRRPART = 0x125F


def open_exclusive(device: str) -> FileIO:
    """Fails with EBUSY while anything on this node has it mounted or opened it so."""
    return FileIO(device, opener=lambda path, flags: os.open(path, flags | os.O_EXCL))


def is_free(device: str) -> bool | None:
    """None: the device does not answer, or is not there."""
    try:
        open_exclusive(device).close()
        return True
    except OSError as error:
        return False if error.errno == errno.EBUSY else None


def retry_busy(
    action: Callable[[], T], within_s: float = _BUSY_WITHIN_S, poll_s: float = _BUSY_POLL_S, number: int = errno.EBUSY
) -> T:
    """Tries again for a moment after this error: the kernel drops its last references (of nfsd's file cache, of a
    process that just ended) a little after the call that caused it returned."""
    deadline = time.monotonic() + within_s
    while True:
        try:
            return action()
        except OSError as error:
            if error.errno != number or time.monotonic() > deadline:
                raise
        time.sleep(poll_s)


def kernel_name(device: str) -> str:
    """The name under which sysfs and /proc list the device."""
    return os.path.basename(os.path.realpath(device))


def has_write_cache(device: str) -> bool:
    """The kernel drops every flush for a whole disk or mapping for which this returns False."""
    return _libc.read_text(f"/sys/block/{kernel_name(device)}/queue/write_cache").strip() == "write back"


def mirror(device: str, sysfs: Path = Path("/sys")) -> tuple[int, int]:
    """How many disks of an md array are up to date, and how many are not; (0, 0) for any other device."""
    array = sysfs / "class/block" / kernel_name(device) / "md"
    try:
        disks, lost = (int(_libc.read_text(array / name)) for name in ("raid_disks", "degraded"))
    except (OSError, ValueError):
        return 0, 0
    return disks - lost, lost


def device_number(device: str) -> str | None:
    """MAJOR:MINOR as in mountinfo."""
    try:
        return _number(os.stat(device).st_rdev)
    except OSError:
        return None


def _number(device: int) -> str:
    return f"{os.major(device)}:{os.minor(device)}"


def mapped(prefix: str) -> dict[str, bool]:
    """Device-mapper's devices whose names begin so: is each suspended?"""
    found = {}
    for device in Path("/sys/class/block").glob("dm-*/dm"):
        with contextlib.suppress(OSError):  # it was removed meanwhile
            if (name := (device / "name").read_text().strip()).startswith(prefix):
                found[name] = (device / "suspended").read_text().strip() == "1"
    return found


def whole_disk(partition: str) -> str | None:
    """/dev/sda2 -> /dev/sda, /dev/nvme0n1p2 -> /dev/nvme0n1, .../wwn-1-part2 -> .../wwn-1."""
    for pattern in (r"(.+)-part\d+", r"(.+\d)p\d+", r"(.*[a-z])\d+"):
        if found := re.fullmatch(pattern, partition):
            return found.group(1)
    return None


def ensure_partition(device: str) -> None:
    """Has the kernel read the partition table again if the partition is not there yet."""
    if (whole := whole_disk(device)) and not os.path.exists(device):
        try_ioctl(whole, _BLKRRPART)  # fails on a busy disk, whose partitions are known


def ioctl(path: Path | str, request: int, argument: bytes = b"") -> bytes:
    with _libc.Descriptor(os.open(path, os.O_RDONLY | os.O_CLOEXEC)) as fd:
        return fcntl.ioctl(fd, request, argument)


def try_ioctl(path: Path | str, request: int, argument: bytes = b"") -> None:
    with contextlib.suppress(OSError):
        ioctl(path, request, argument)


class _MountTable:
    """Reads the table again only after the kernel has reported a change (proc_pid_mounts(5))."""

    def __init__(self) -> None:
        self._lock, self._file = threading.Lock(), FileIO(_MOUNTS)
        self._changes = select.poll()
        self._changes.register(self._file, select.POLLPRI)
        self._mounts: tuple[mountinfo.Mount, ...] = ()

    def read(self) -> tuple[mountinfo.Mount, ...]:
        with self._lock:
            if self._changes.poll(0):
                self._mounts = ()
            if not self._mounts:
                self._mounts = mountinfo.parse(_libc.read_text(_MOUNTS))
            return self._mounts


_mount_table = cache(_MountTable)
os.register_at_fork(after_in_child=_mount_table.cache_clear)


def mounts() -> tuple[mountinfo.Mount, ...]:
    """It may lack the options that a file system has set after an error, because the kernel does not report those."""
    return _mount_table().read()


def busy(volume: str, device: str, path: Path, last_seen: tuple[str, ...] = ()) -> Busy:
    """An error that names the processes that use the file system or the device."""
    users = ", ".join(sorted(users_of(device, path).values()) or last_seen)
    kernel = "look for another export, swap file, loop or dm device on it (lsblk); otherwise reboot this node"
    return Busy(volume, f"{device} is in use by {users or 'the kernel'}", "stop these processes" if users else kernel)


def programs(proc: Path = Path("/proc")) -> list[Path]:
    """Returns the directories of all processes but the kernel's threads, of which each volume adds dozens."""
    numbers = sorted(int(name) for name in os.listdir(proc) if name.isdecimal())
    return [proc / str(number) for number in numbers if _has_program(f"{proc}/{number}/exe")]


def _has_program(link: str) -> bool:
    """Unlike a stat, this does not wait for the file system that has the program."""
    with contextlib.suppress(OSError):
        return bool(os.readlink(link))
    return False


def users_of(device: str, path: Path, *, mounts: bool = True, among: Iterable[Path] | None = None) -> dict[int, str]:
    """Every process with a file, directory or (if `mounts`) mount of the device: its number -> `command[pid] (why)`."""
    number = device_number(device)
    if number is None:
        return {}
    search, found = _Search(number, str(path)), {}
    for process in programs() if among is None else among:
        with contextlib.suppress(OSError):  # it ended meanwhile
            if why := search.why_open(process) or (search.why_mounted(process) if mounts else ""):
                found[int(process.name)] = f"{(process / 'comm').read_text().strip()}[{process.name}] ({why})"
    return found


class _Search:
    """Looks for uses of one device in the processes of this node."""

    def __init__(self, number: str, path: str) -> None:
        self._number = number
        self._path = path
        # A stat of a file on an NFS server that does not answer never returns: such paths are skipped.
        self._remote = tuple(each.path for each in mounts() if each.fstype.startswith(("nfs", "cifs", "fuse")))
        self._own_namespace = os.stat("/proc/thread-self/ns/mnt").st_ino
        self._namespaces: set[int] = set()

    def why_open(self, process: Path) -> str:
        for link in (process / "cwd", process / "root"):
            if target := self._uses(link):
                return f"has its {link.name} in {target}"
        for link in (process / "fd").iterdir():
            if target := self._uses(link):
                return f"has {target} open"
        return ""

    def why_mounted(self, process: Path) -> str:
        """Another mount of the device: elsewhere, or in a private mount namespace (each looked at once)."""
        namespace = (process / "ns/mnt").stat().st_ino
        if namespace in self._namespaces:
            return ""
        self._namespaces.add(namespace)
        own = namespace == self._own_namespace
        for mount in mountinfo.parse((process / "mountinfo").read_text(errors="surrogateescape")):
            if mount.device == self._number and not (own and mount.path == self._path):
                return f"has it mounted on {mount.path}" + ("" if own else " in its private mount namespace")
        return ""

    def _uses(self, link: Path) -> str:
        try:
            target = os.readlink(link)
            if not target.startswith("/") or target.startswith(self._remote):
                return ""
            if target == self._path or target.startswith(self._path + "/"):
                return target
            found = link.stat()
        except OSError:
            return ""
        numbers = [found.st_dev] + ([found.st_rdev] if stat.S_ISBLK(found.st_mode) else [])
        return target if any(self._number == _number(each) for each in numbers) else ""
