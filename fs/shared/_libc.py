"""System calls that Python 3.11 lacks, or wraps in many others. Failure raises OSError.

Python defines some calls, such as `os.pidfd_open`, only if its build host had them. Those are here too.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import socket
import struct
from io import FileIO

CLONE_FS, CLONE_NEWUTS, CLONE_NEWNET = 0x00000200, 0x04000000, 0x40000000
MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_SYNCHRONOUS, MS_REMOUNT = 1, 2, 4, 8, 16, 32
MS_NOSYMFOLLOW, MS_NOATIME, MS_BIND, MS_REC, MS_PRIVATE = 256, 1024, 4096, 1 << 14, 1 << 18
MNT_DETACH, MNT_EXPIRE, UMOUNT_NOFOLLOW = 2, 4, 8
IMMUTABLE, PROJECT_INHERIT = 0x8, 0x200
_GET_ATTRIBUTES, _SET_ATTRIBUTES, _ATTRIBUTES = 0x801C581F, 0x401C5820, struct.Struct("=I8sI12s")
"""These are from ioctl_xfs_fsgetxattr(2), which ext4 has too."""
_GET_VERSION = 0x80007601 | struct.calcsize("l") << 16
_WAIT_BEFORE_WRITE_WAIT_AFTER = 7
_PIDFD_SEND_SIGNAL, _FSOPEN, _FSCONFIG, _PIDFD_OPEN, _PIDFD_GETFD, _QUOTACTL_FD = 424, 430, 431, 434, 438, 443
"""These system calls have the same numbers on all architectures."""
_FSOPEN_CLOEXEC = _MFD_CLOEXEC = 1
_SET_FLAG, _SET_STRING, _CREATE = 0, 1, 6
_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159, "ppc64le": 81, "s390x": 206, "i686": 206, "armv7l": 206}
_READ_BYTES = 16 << 10
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_CAPBSET_READ, _PR_CAPBSET_DROP, _PR_SET_NO_NEW_PRIVS = 1, 4, 23, 24, 38
_CAPABILITY_VERSION = 0x20080522
_SO_ATTACH_FILTER, SO_ATTACH_REUSEPORT_CBPF = 26, 51
_AT_EMPTY_PATH, _HANDLE_BYTES_MAX = 0x1000, 128
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2
MCL_CURRENT, MCL_ONFAULT = 1, 4

LIBC = ctypes.CDLL(None, use_errno=True)
"""The only handle of the C library in the product."""
LIBC.mount.argtypes = [ctypes.c_char_p, ctypes.c_char_p, ctypes.c_char_p, ctypes.c_ulong, ctypes.c_char_p]
LIBC.umount2.argtypes = [ctypes.c_char_p, ctypes.c_int]
LIBC.setns.argtypes = [ctypes.c_int, ctypes.c_int]
LIBC.sync_file_range.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]
LIBC.open_by_handle_at.argtypes = [ctypes.c_int, ctypes.c_char_p, ctypes.c_int]
LIBC.unshare.argtypes = [ctypes.c_int]
LIBC.prctl.argtypes = [ctypes.c_int, *[ctypes.c_ulong] * 4]


def _check(result: int, path: str | None = None) -> int:
    """Returns the result of a call that has succeeded."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), path)
    return result


def syscall(*arguments: int | bytes | ctypes.Array[ctypes.c_char] | None) -> int:
    return _check(LIBC.syscall(*(ctypes.c_long(each) if isinstance(each, int) else each for each in arguments)))


def mount(source: str, target: str, fstype: str, flags: int = 0, data: str = "") -> None:
    _check(LIBC.mount(source.encode(), target.encode(), fstype.encode(), flags, data.encode()), target)


def umount(target: str, flags: int = 0) -> None:
    _check(LIBC.umount2(target.encode(), flags), target)


def setns(fd: int, kind: int) -> None:
    """Moves the calling *thread* into a namespace."""
    _check(LIBC.setns(fd, kind))


def unshare(flags: int) -> None:
    """Gives the calling *thread* new namespaces."""
    _check(LIBC.unshare(flags))


def become_for_files(uid: int, gid: int, groups: tuple[int, ...]) -> None:
    """Gives the calling *thread* this identity in permission checks. The C library's setgroups changes all threads.

    If the number of that system call is unknown, the thread goes without the supplementary groups."""
    if (number := _SETGROUPS.get(os.uname().machine)) is not None:
        listed = (ctypes.c_uint * len(groups))(*groups)
        _check(LIBC.syscall(ctypes.c_long(number), ctypes.c_long(len(groups)), listed))
    elif not set(os.getgroups()) <= {gid, *groups}:
        raise PermissionError(errno.EPERM, "cannot leave the supplementary groups of hactld on this architecture")
    for change, wanted in ((LIBC.setfsgid, gid), (LIBC.setfsuid, uid)):
        change(ctypes.c_uint(wanted))
        if change(ctypes.c_uint(wanted)) % 2**32 != wanted:  # They report no errors, and return the previous value.
            raise PermissionError(errno.EPERM, f"cannot take the identity {uid}:{gid}")


def become_unprivileged(user: int) -> None:
    """Gives a process with one thread this user ID and group ID, no capabilities, and no way to regain any."""
    capability = 0
    while LIBC.prctl(_PR_CAPBSET_READ, capability, 0, 0, 0) >= 0:
        _check(LIBC.prctl(_PR_CAPBSET_DROP, capability, 0, 0, 0))
        capability += 1
    os.setgroups([])
    os.setresgid(user, user, user)
    os.setresuid(user, user, user)
    # A change of the user keeps the inheritable set, and with some securebits also the others.
    _check(LIBC.capset((ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)()))
    _check(LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
    _check(LIBC.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0))


def signal_at_parents_end(number: int) -> None:
    """Asks for a signal when the *thread* that started this process ends. A change of the user cancels that."""
    _check(LIBC.prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0))


def mlockall(flags: int) -> None:
    _check(LIBC.mlockall(flags))


def mlock(address: int, length: int) -> None:
    _check(LIBC.mlock(ctypes.c_void_p(address), ctypes.c_size_t(length)))


def exchange(first: os.PathLike[str], second: os.PathLike[str]) -> None:
    """Swaps the names of two files atomically."""
    _check(LIBC.renameat2(_AT_FDCWD, os.fsencode(first), _AT_FDCWD, os.fsencode(second), _RENAME_EXCHANGE), str(second))


def mount_briefly(source: str, fstype: str, flags: list[str]) -> None:
    """Mounts and unmounts without a mount point (fsopen(2)), so nothing stays mounted if the process is killed."""
    with Descriptor(syscall(_FSOPEN, fstype.encode(), _FSOPEN_CLOEXEC)) as context:
        syscall(_FSCONFIG, context, _SET_STRING, b"source", os.fsencode(source), 0)
        for flag in flags:
            syscall(_FSCONFIG, context, _SET_FLAG, flag.encode(), None, 0)
        syscall(_FSCONFIG, context, _CREATE, None, None, 0)


def open_by_handle(mount_fd: int, kind: int, handle: bytes, flags: int) -> int:
    return _check(LIBC.open_by_handle_at(mount_fd, struct.pack("=Ii", len(handle), kind) + handle, flags))


def handle_of(file: int) -> tuple[int, bytes]:
    """Returns what `open_by_handle` needs."""
    found = ctypes.create_string_buffer(struct.pack("=I", _HANDLE_BYTES_MAX), 8 + _HANDLE_BYTES_MAX)
    _check(LIBC.name_to_handle_at(file, b"", found, ctypes.byref(ctypes.c_int()), _AT_EMPTY_PATH))
    length, kind = struct.unpack_from("=Ii", found)
    return kind, found.raw[8 : 8 + length]


def inotify_init() -> int:
    return _check(LIBC.inotify_init1(os.O_CLOEXEC))


def inotify_add_watch(fd: int, path: str, mask: int) -> int:
    return _check(LIBC.inotify_add_watch(fd, os.fsencode(path), ctypes.c_uint32(mask)), path)


def pidfd_open(pid: int) -> FileIO:
    return FileIO(syscall(_PIDFD_OPEN, pid, 0))


def pidfd_send_signal(process: FileIO, number: int) -> None:
    syscall(_PIDFD_SEND_SIGNAL, process.fileno(), number, None, 0)


def pidfd_getfd(process: FileIO, fd: int) -> int:
    """Returns a duplicate of another process's descriptor."""
    return syscall(_PIDFD_GETFD, process.fileno(), fd, 0)


def memfd_create(name: str, *, inheritable: bool = False) -> int:
    return _check(LIBC.memfd_create(name.encode(), 0 if inheritable else _MFD_CLOEXEC))


def disconnect(connection: socket.socket) -> None:
    """Resets a TCP connection for all processes that share the socket, by connecting it to AF_UNSPEC."""
    LIBC.connect(connection.fileno(), bytes(16), 16)


def ioctl_in_place(fd: int, request: int, buffer: bytearray) -> None:
    """With a buffer of more than 1 KiB, `fcntl.ioctl` keeps the GIL, so a call that waits would stop all threads."""
    _check(LIBC.ioctl(fd, ctypes.c_ulong(request), ctypes.byref(ctypes.c_char.from_buffer(buffer))))


def file_identity(file: int) -> tuple[int, bytes]:
    """Returns the inode's number and generation. A later file can get the same number, but has another generation."""
    return os.fstat(file).st_ino, fcntl.ioctl(file, _GET_VERSION, bytes(8))


def project_of(file: int) -> int:
    return int(_ATTRIBUTES.unpack(fcntl.ioctl(file, _GET_ATTRIBUTES, bytes(_ATTRIBUTES.size)))[2])


def set_attributes(file: int, *, flags: int = 0, without: int = 0, project: int | None = None) -> None:
    old = fcntl.ioctl(file, _GET_ATTRIBUTES, bytes(_ATTRIBUTES.size))
    old_flags, extents, old_project, rest = _ATTRIBUTES.unpack(old)
    new = _ATTRIBUTES.pack(old_flags & ~without | flags, extents, old_project if project is None else project, rest)
    if new != old:
        fcntl.ioctl(file, _SET_ATTRIBUTES, new)


def quotactl(command: int, device: str, owner: int, argument: bytes) -> bytes:
    buffer = ctypes.create_string_buffer(argument, len(argument))
    _check(LIBC.quotactl(ctypes.c_uint(command), os.fsencode(device), owner, buffer), device)
    return buffer.raw


def quotactl_fd(command: int, file: int, owner: int, argument: bytes) -> bytes:
    """Is like `quotactl`, for the file system that has this open file."""
    buffer = ctypes.create_string_buffer(argument, len(argument))
    syscall(_QUOTACTL_FD, file, command, owner, buffer)
    return buffer.raw


def syncfs(fd: int) -> None:
    _check(LIBC.syncfs(fd))


def write_back(fd: int) -> None:
    """Writes the dirty pages of a file and waits for them, but does not flush the disk's cache."""
    _check(LIBC.sync_file_range(fd, 0, 0, _WAIT_BEFORE_WRITE_WAIT_AFTER))


def read_text(path: str | os.PathLike[str]) -> str:
    """A takeover reads dozens of the kernel's files: 4 system calls where `Path.read_text` makes 12."""
    with Descriptor(os.open(path, os.O_RDONLY)) as fd:
        return os.fsdecode(b"".join(iter(lambda: os.read(fd, _READ_BYTES), b"")))


def try_read_text(path: str | os.PathLike[str]) -> str:
    """Returns "" if the file cannot be read, for example because its process has ended."""
    try:
        return read_text(path)
    except OSError:
        return ""


def reread_text(file: FileIO) -> str:
    """Reads a short file of the kernel that is kept open, with one system call. Raises ValueError if it is closed."""
    return os.fsdecode(os.pread(file.fileno(), _READ_BYTES, 0))


def attach_filter(
    receiver: socket.socket, program: list[tuple[int, int, int, int]], option: int = _SO_ATTACH_FILTER
) -> None:
    """Replaces the socket's filter by these instructions of classic BPF."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    receiver.setsockopt(socket.SOL_SOCKET, option, struct.pack("HP", len(program), ctypes.addressof(code)))


class Descriptor:
    """Closes a file descriptor at the end of a `with` block. `open` would refuse that of a directory."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def __enter__(self) -> int:
        return self._fd

    def __exit__(self, *raised: object) -> None:
        os.close(self._fd)
