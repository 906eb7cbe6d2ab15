"""Resets iSCSI connections. Their commands fail at once, and iscsid keeps trying to reconnect the same sessions.

open-iscsi has no command for this, and not every kernel can destroy sockets, so iscsid's descriptors are used.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from fs.shared._libc import disconnect, pidfd_getfd, pidfd_open, try_read_text

SESSIONS = Path("/sys/class/iscsi_session")
ISCSID_PROCESSES = "/sys/fs/cgroup/system.slice/iscsid.service/cgroup.procs"


def reset_sessions(directories: Iterable[Path]) -> None:
    """Resets the sessions with these directories in sysfs, which may lead to any target."""
    ends = set()
    for found in (each for session in directories for each in session.glob("device/connection*/iscsi_connection/*")):
        with suppress(OSError, ValueError):  # It is not connected.
            ends.add((int((found / "local_port").read_text()), ip_address((found / "address").read_text().strip())))
    reset_connections(lambda sock: (sock.getsockname()[1], ip_address(sock.getpeername()[0])) in ends)


def reset_connections(is_chosen: Callable[[socket.socket], bool]) -> None:
    for connection in _sockets_of_iscsid():
        with connection, suppress(OSError):  # It is not connected.
            if connection.family in (socket.AF_INET, socket.AF_INET6) and is_chosen(connection):
                connection.shutdown(socket.SHUT_RDWR)  # This wakes a sender that waits for buffer space.
                disconnect(connection)
                connection.shutdown(socket.SHUT_RDWR)  # It fails, but makes iscsi_tcp look at the new state.


def _sockets_of_iscsid() -> Iterator[socket.socket]:
    for pid in _iscsid_pids():
        with suppress(FileNotFoundError, ProcessLookupError), pidfd_open(pid) as process:
            for name in os.listdir(f"/proc/{pid}/fd"):
                try:
                    copy = pidfd_getfd(process, int(name))
                except OSError as error:
                    if error.errno == errno.EBADF:
                        continue
                    raise OSError(error.errno, f"the sockets of iscsid cannot be used: {error.strerror}") from error
                try:
                    found = socket.socket(fileno=copy)
                except OSError:  # It is not a socket.
                    os.close(copy)
                else:
                    yield found


def _iscsid_pids() -> list[int]:
    """A failover waits for this, so all processes are searched only if iscsid runs outside its usual unit."""
    return _iscsids_among(try_read_text(ISCSID_PROCESSES).split()) or _iscsids_among(os.listdir("/proc"))


def _iscsids_among(pids: Iterable[str]) -> list[int]:
    found = []
    for name in filter(str.isdecimal, pids):
        with suppress(OSError), open(f"/proc/{name}/comm", "rb", buffering=0) as comm:
            if comm.read() == b"iscsid\n" and os.fstat(comm.fileno()).st_uid == 0:
                found.append(int(name))
    return found
