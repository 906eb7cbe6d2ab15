"""Finds the fact about one subject. Every call may block for long, so none may hold the interpreter's lock."""

from __future__ import annotations

import ctypes
import errno
import os
import pwd
import socket

from fs.names import _idmap, _sources
from fs.names.subjects import Fact, IdentityKind, LookupResult, about_host
from fs.rules.table import client_address
from fs.shared._libc import LIBC

_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA, errno.EBUSY)
"""getaddrinfo(3) reports EBUSY if it gets to a last source that is not installed."""
_NO_SUCH_ADDRESS = (1, 4)
"""HOST_NOT_FOUND and NO_DATA of h_errno."""
_GROUPS_MAX = 8192
"""The kernel refuses a longer list (`unix_gid_parse` in net/sunrpc/svcauth_unix.c)."""

_mapper = _idmap.IdMapper()


def look_up(subject: str) -> LookupResult:
    lookup = _Lookup()
    return LookupResult(lookup.fact(subject), lookup.failure)


class _Lookup:
    """A lookup continues after a failure, because the remaining sources may know enough for a guess."""

    def __init__(self) -> None:
        self.failure = ""

    def _fail(self, failure: str) -> None:
        self.failure = self.failure or failure

    def fact(self, subject: str) -> Fact:
        kind, _, key = subject.partition(" ")
        if about_host(subject):
            if not key:
                return self._addresses(kind)
            return self._names(key) if kind == "*" else self._membership(kind.removeprefix("@"), key)
        if kind == IdentityKind.GROUPS:
            return self._groups(int(key))
        if kind in (IdentityKind.UID, IdentityKind.GID):
            return self._id(os.fsencode(key), group=kind == IdentityKind.GID)
        return self._nfs4_name(int(key), group=kind == IdentityKind.GROUP)

    def _addresses(self, name: str) -> Fact:
        found = []
        try:
            found = socket.getaddrinfo(name.encode(), None, type=socket.SOCK_STREAM)
        except OSError as error:
            if error.errno not in _NO_SUCH_NAME:
                self._fail(error.strerror or str(error))
                return ()
        self._fail(_sources.host_failure(name, found=bool(found)))
        return tuple(sorted({str(client_address(str(each[4][0]))) for each in found}))

    def _names(self, address: str) -> Fact:
        """The owner of an address can give it any name, so a name counts only if it leads back to the address."""
        names = set()
        try:
            name, aliases, _ = socket.gethostbyaddr(address)
            names = {name, *aliases}
        except OSError as error:
            if error.errno not in _NO_SUCH_ADDRESS:
                self._fail(error.strerror or str(error))
                return ()
        self._fail(_sources.address_failure(address, found=bool(names)))
        return tuple(sorted(each.lower() for each in names if address in self._addresses(each)))

    def _membership(self, netgroup: str, address: str) -> Fact:
        """innetgr(3) does not report failures, so a netgroup that cannot be opened counts as one."""
        group = netgroup.encode()

        def listed(*hosts: str) -> Fact:
            return next(((host,) for host in hosts if LIBC.innetgr(group, host.encode(), None, None)), ())

        if found := listed(address):
            return found
        names = [each for name in self._names(address) for each in (name, name.partition(".")[0])]
        if found := listed(*names):
            return found
        opened = LIBC.setnetgrent(group)
        LIBC.endnetgrent()
        if opened:
            return listed(address, *names)  # An outage may have ended meanwhile.
        self._fail("the netgroup does not exist, or its database does not answer")
        return ()

    def _groups(self, uid: int) -> Fact:
        """`os.getgrouplist` would hold the interpreter's lock. The sources are asked first, because an outage may end
        while the C library waits."""
        try:
            user = pwd.getpwuid(uid)
        except KeyError:
            self._fail(_sources.identity_failure(uid, group=False))
            return ()
        name, groups, count = os.fsencode(user.pw_name), (ctypes.c_uint * _GROUPS_MAX)(), ctypes.c_int(_GROUPS_MAX)
        self._fail(_sources.group_list_failure(name))
        LIBC.getgrouplist(name, ctypes.c_uint(user.pw_gid), groups, ctypes.byref(count))
        return tuple(map(str, groups[: count.value]))

    def _id(self, name: bytes, *, group: bool) -> Fact:
        with _mapper.loaded(self._host_name_resolves) as library:
            try:
                number = _idmap.id_of(library, name, group=group)
            except _idmap.OtherDomain:
                return ()
        if number is None:
            self._fail(_sources.identity_failure(name.rpartition(b"@")[0], group=group))
        return () if number is None else (str(number),)

    def _nfs4_name(self, number: int, *, group: bool) -> Fact:
        with _mapper.loaded(self._host_name_resolves) as library:
            name = _idmap.name_of(library, number, group=group)
        if name is None:
            self._fail(_sources.identity_failure(number, group=group))
        return () if name is None else (name,)

    def _host_name_resolves(self) -> bool:
        if failure := look_up(socket.gethostname()).failure:
            self._fail(f"/etc/idmapd.conf sets no Domain, and this node's name cannot be looked up: {failure}")
        return not failure
