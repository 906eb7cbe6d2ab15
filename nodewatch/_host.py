"""What node watch needs of its host: the clock, the journal, the scheduler, systemd."""

from __future__ import annotations

import logging
import os
import re
import socket
import struct
import sys
import time
from contextlib import suppress
from functools import cache

from fs.shared import _libc

_log = logging.getLogger(__name__)

NOTICE = 25
"""The level for what an administrator may want to find later. docs/manual/monitoring.md lists all levels."""
FIELDS = ("volume", "node", "epoch", "event")
JOURNAL = "/run/systemd/journal/socket"
_PRIORITIES = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, NOTICE: 5}
_PRIORITY_INFO = 6
_PLACEHOLDER = re.compile(r"(?:(\w+)=)?%")
_FIELD_BYTES_MAX = 50_000
_PRIORITY = 10


def clock_ms() -> int:
    """This host's time since boot, suspension included: a host that slept must notice."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


def start_logging(identifier: str, package: str) -> None:
    """Logs everything from `package` and the warnings of all other code. Uses stderr if that is not the journal."""
    stderr = os.fstat(2)
    handler: logging.Handler
    if os.environ.get("JOURNAL_STREAM") == f"{stderr.st_dev}:{stderr.st_ino}":
        handler = JournalHandler(identifier, JOURNAL)
    else:
        handler = logging.StreamHandler(sys.stderr)
        handler.setFormatter(logging.Formatter(f"{identifier}: %(message)s"))
    logging.getLogger().addHandler(handler)
    logging.getLogger(package).setLevel(logging.INFO)


class JournalHandler(logging.Handler):
    """Sends records to journald, and drops what it cannot take at once: it may hang with the disk that it writes to.
    The handler of python-systemd would wait. The socket is opened once, so a lack of descriptors can still be logged.

    An entry gets its `FIELDS` from the record's `extra`, or from the arguments that the format string names, as in
    `"volume=%s is gone"`. Text inside an argument therefore never becomes a field.
    """

    def __init__(self, identifier: str, path: str) -> None:
        super().__init__()
        self._identifier = identifier
        self._path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._socket.sendto(self._entry(record), socket.MSG_DONTWAIT, self._path)
        except OSError:
            pass
        except Exception:
            self.handleError(record)

    def _entry(self, record: logging.LogRecord) -> bytes:
        arguments = record.args if isinstance(record.args, tuple) else ()
        names = _PLACEHOLDER.findall(str(record.msg).replace("%%", ""))
        known = dict(zip(names, arguments, strict=False)) | vars(record)
        fields = {
            "MESSAGE": self.format(record),
            "PRIORITY": _PRIORITIES.get(record.levelno, _PRIORITY_INFO),
            "SYSLOG_IDENTIFIER": self._identifier,
            **{name.upper(): known[name] for name in FIELDS if known.get(name) not in (None, "")},
        }
        entry = b""
        for name, value in fields.items():
            data = str(value).encode(errors="replace")[:_FIELD_BYTES_MAX]
            entry += name.encode() + b"\n" + struct.pack("<Q", len(data)) + data + b"\n"
        return entry


def enable_realtime() -> None:
    """Before other processes, and never waiting for a page of ours. Neither is needed for safety."""
    try:
        # The policy belongs to each thread. One without it could be starved while it has the interpreter lock.
        for thread in os.listdir("/proc/self/task"):
            with suppress(ProcessLookupError):
                os.sched_setscheduler(int(thread), os.SCHED_RR, os.sched_param(_PRIORITY))
    except OSError as error:
        _log.info("cannot enable real-time scheduling: %s", error.strerror)
    try:
        _libc.mlockall(_libc.MCL_CURRENT | _libc.MCL_ONFAULT)  # Without ONFAULT, it would allocate whole stacks.
    except OSError as error:
        _log.info("cannot lock memory: %s", error.strerror)
    lock_code()


def lock_code() -> None:
    """Reads and locks all files that are mapped now. Otherwise code that has not run yet would wait for the system
    disk, with the interpreter lock held. Processes share these pages."""
    with open("/proc/self/maps", errors="replace") as maps:
        mappings = [line.split(maxsplit=5) for line in maps]
    try:
        for addresses, access, _, _, inode, *_ in mappings:
            start, end = (int(address, 16) for address in addresses.split("-"))
            if inode != "0" and access.startswith("r") and access.endswith("p"):
                _libc.mlock(start, end - start)
    except OSError as error:
        _log.info("cannot lock the code in memory: %s", error.strerror)


@cache
def _notify_socket() -> str:
    """Programs that inherit the variable would report to systemd too, which logs a warning for each."""
    return os.environ.pop("NOTIFY_SOCKET", "")


def notify_systemd(state: str) -> None:
    if not (path := _notify_socket()):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
        try:
            notify.sendto(state.encode(), "\0" + path[1:] if path.startswith("@") else path)
        except OSError as error:
            _log.info("cannot notify systemd of %s: %s", state, error.strerror)
