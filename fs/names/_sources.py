"""Asks the sources of nsswitch.conf one by one, to tell an outage from a name that does not exist.

The C library reports only the status of the last source that it tried. With `hosts: dns files` or `passwd: ldap files`,
an outage therefore looks like an unknown name, and getgrouplist(3) reports no failure at all. The functions called here
are the interface of every module ("NSS Module Internals" in the glibc manual). Only their status is used.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import ipaddress
import re
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from fs.shared._libc import LIBC

_CONFIG = Path("/etc/nsswitch.conf")
_REMOTE = frozenset(("dns", "hesiod", "ldap", "nis", "nisplus", "compat", "sss", "winbind", "resolve"))
"""Other sources, such as mdns4_minimal, call themselves unavailable in normal operation."""
_TRY_AGAIN, _UNAVAILABLE, _NOT_FOUND, _SUCCESS = -2, -1, 0, 1
_HOST_TRY_AGAIN = 2
"""nss_dns reports a timeout only in h_errno."""
_RESULT_WORDS, _BUFFER_BYTES = 32, 64 << 10
_NO_GROUP = 2**32 - 1

LIBC.malloc.restype = ctypes.c_void_p
LIBC.__errno_location.restype = ctypes.c_void_p
LIBC.__h_errno_location.restype = ctypes.c_void_p


def host_failure(name: str, *, found: bool) -> str:
    """Returns why the result of a lookup, which has `found` something or not, cannot be trusted, or ""."""

    def ask(function: Any) -> int:
        first = _status(function, name.encode(), socket.AF_INET, hosts=True)
        return _status(function, name.encode(), socket.AF_INET6, hosts=True) if first == _NOT_FOUND else first

    return _failure("hosts", "gethostbyname2_r", ask, found)


def address_failure(address: str, *, found: bool) -> str:
    packed = ipaddress.ip_address(address).packed
    key = packed, len(packed), socket.AF_INET if len(packed) == 4 else socket.AF_INET6
    return _failure("hosts", "gethostbyaddr_r", lambda function: _status(function, *key, hosts=True), found)


def identity_failure(key: bytes | int, *, group: bool) -> str:
    names = ("getgrnam_r", "getgrgid_r") if group else ("getpwnam_r", "getpwuid_r")
    name, argument = (names[0], key) if isinstance(key, bytes) else (names[1], ctypes.c_uint(key))
    return _failure("group" if group else "passwd", name, lambda function: _status(function, argument), found=False)


def group_list_failure(user: bytes) -> str:
    """Every source contributes to the groups of a user."""
    for source, function in _functions("group", "initgroups_dyn"):
        if source in _REMOTE:
            used, size = ctypes.c_long(0), ctypes.c_long(_BUFFER_BYTES // ctypes.sizeof(ctypes.c_uint))
            groups = ctypes.c_void_p(LIBC.malloc(_BUFFER_BYTES))  # The module may reallocate it.
            output = ctypes.byref(used), ctypes.byref(size), ctypes.byref(groups)
            status = function(user, ctypes.c_uint(_NO_GROUP), *output, ctypes.c_long(-1), ctypes.byref(ctypes.c_int()))
            LIBC.free(groups)
            if status < _NOT_FOUND:
                return _down(source, "group")
    return ""


def _failure(database: str, name: str, ask: Callable[[Any], int], found: bool) -> str:
    functions = list(_functions(database, name))
    for source, function in functions[:-1] if found else functions:  # If no other source knows it, the last one did.
        status = ask(function)
        if status == _SUCCESS:
            return _down(source, database) if source in _REMOTE and not found else ""  # It has only just returned.
        # systemd-resolved is unavailable when it is switched off, and the next source then stands in for it.
        if source in _REMOTE and status != _NOT_FOUND and (source, status) != ("resolve", _UNAVAILABLE):
            return _down(source, database)
    return ""


def _down(source: str, database: str) -> str:
    return f"the source '{source}' of '{database}' in {_CONFIG} does not answer"


def _functions(database: str, name: str) -> Iterator[tuple[str, Any]]:
    """Like the C library, this skips a source that is not installed or lacks the function."""
    lines = []
    with contextlib.suppress(FileNotFoundError):
        lines = re.findall(rf"^\s*{database}\s*:([^#\n]*)", _CONFIG.read_text(errors="replace"), re.MULTILINE)
    for source in re.sub(r"\[.*?\]", " ", lines[-1] if lines else "").split():
        try:
            function = ctypes.CDLL(f"libnss_{source}.so.2")[f"_nss_{source}_{name}"]
        except (OSError, AttributeError):
            continue
        yield source, function


def _status(function: Any, *key: object, hosts: bool = False) -> int:
    """The modules expect pointers to the thread's own errno and h_errno, as the C library passes them."""
    error, host_error = (ctypes.c_int.from_address(at()) for at in (LIBC.__errno_location, LIBC.__h_errno_location))
    result, buffer = (ctypes.c_void_p * _RESULT_WORDS)(), ctypes.create_string_buffer(_BUFFER_BYTES)
    errors = map(ctypes.byref, (error, host_error) if hosts else (error,))
    error.value = host_error.value = 0
    status = int(function(*key, result, buffer, ctypes.c_size_t(_BUFFER_BYTES), *errors))
    if status == _TRY_AGAIN and error.value == errno.ERANGE:  # The entry exists, and is larger than the buffer.
        return _SUCCESS
    return _TRY_AGAIN if hosts and status == _NOT_FOUND and host_error.value == _HOST_TRY_AGAIN else status
