"""Converts between NFSv4 names and IDs with libnfsidmap, so that /etc/idmapd.conf applies as it does to rpc.idmapd."""

from __future__ import annotations

import ctypes
import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_NAME_BYTES_MAX = 128
"""IDMAP_NAMESZ of Linux, with the final NUL."""
_DOMAIN_BYTES_MAX = 512


class OtherDomain(Exception):
    """The name is not in the NFSv4 domain of this host, so no name service was asked."""


class IdMapper:
    """The library has global state, so a process needs only one of these. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._library: ctypes.CDLL | None = None

    @contextmanager
    def loaded(self, host_name_resolves: Callable[[], bool]) -> Iterator[ctypes.CDLL]:
        """Without a configured domain, the library derives one from the host's name, and would keep a wrong one that it
        chose during an outage. It is therefore unloaded after each use until that name could be looked up."""
        with self._lock:
            if self._library is None:
                library = ctypes.CDLL("libnfsidmap.so.1", ctypes.RTLD_GLOBAL)  # Its plugins need its symbols.
                library.nfsidmap_config_get.restype = ctypes.c_char_p
                _initialize(library)
                if not library.nfsidmap_config_get(b"General", b"Domain"):
                    try:
                        if not host_name_resolves():
                            yield library
                            return
                    finally:
                        library.nfs4_term_name_mapping()
                    _initialize(library)
                self._library = library
        yield self._library


def _initialize(library: ctypes.CDLL) -> None:
    if library.nfs4_init_name_mapping(None):
        raise OSError("libnfsidmap cannot use /etc/idmapd.conf")


def id_of(library: ctypes.CDLL, name: bytes, *, group: bool) -> int | None:
    number = ctypes.c_uint()
    status = (library.nfs4_name_to_gid if group else library.nfs4_name_to_uid)(name, ctypes.byref(number))
    if status == -errno.EINVAL:
        raise OtherDomain
    return number.value if _found(status) else None


def name_of(library: ctypes.CDLL, number: int, *, group: bool) -> str | None:
    """Raises OSError for a name that is too long for the kernel."""
    domain, name = ctypes.create_string_buffer(_DOMAIN_BYTES_MAX), ctypes.create_string_buffer(_NAME_BYTES_MAX)
    library.nfs4_get_default_domain(None, domain, ctypes.c_size_t(len(domain)))
    convert = library.nfs4_gid_to_name if group else library.nfs4_uid_to_name
    status = convert(ctypes.c_uint(number), domain, name, ctypes.c_size_t(len(name)))
    return os.fsdecode(name.value) if _found(status) else None


def _found(status: int) -> bool:
    if status not in (0, -errno.ENOENT):
        raise OSError(f"libnfsidmap reports: {os.strerror(abs(status))}")
    return status == 0
