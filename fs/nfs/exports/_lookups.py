"""Finds the facts for rules with host names, wildcards and netgroups (`fs/rules/table.py`).

A name server may never answer, so each lookup has a thread of its own. A lookup that fails leaves the last fact in
force, and the facts move with the volume in its record of peers.
"""

from __future__ import annotations

import contextlib
import ctypes
import ipaddress
import logging
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterable

from fs.kernel import _libc
from fs.rules.table import ExportTable, client_address

WAIT_S, WAIT_IF_FAILING_S = 2.0, 0.3
"""How long after its start a lookup may keep a request waiting. Such a request occupies a thread of nfsd."""
_THREADS_MAX = 32
_FACTS_MAX = 8192
_NAME_BYTES_MAX = 1025
_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)

_log = logging.getLogger(__name__)


class NameLookups:
    """Its state belongs to one thread, on which `soon` runs a callback. Any thread may read `facts`."""

    def __init__(self, volume: str, soon: Callable[[Callable[[], None]], None], ended: Callable[[bool], None]) -> None:
        """`ended` is called after each lookup, and learns whether a fact has changed."""
        self.facts: dict[str, tuple[str, ...]] = {}
        self._volume = volume
        self._soon = soon
        self._ended = ended
        self._began_s: dict[str, float] = {}
        self._ended_s: dict[str, float] = {}
        self._queued: list[str] = []
        self._failed: set[str] = set()
        self._failing = False

    def follow(self, table: ExportTable) -> None:
        """Forgets the facts that the table cannot need."""
        needed = (subject for subject in self.facts if subject in table.hosts or (table.has_names and " " in subject))
        self.facts = {subject: self.facts[subject] for subject in needed}
        self._failed &= self.facts.keys()
        self._ended_s = {subject: at_s for subject, at_s in self._ended_s.items() if subject in self.facts}

    def refresh(self, subjects: Iterable[str], older_than_s: float) -> None:
        now_s = time.monotonic()
        for subject in subjects:
            if subject not in self._began_s and now_s >= self._ended_s.get(subject, -older_than_s) + older_than_s:
                self._began_s[subject] = now_s
                self._queued.append(subject)
        while self._queued and len(self._began_s) - len(self._queued) < _THREADS_MAX:
            name = f"names-{self._volume}"
            threading.Thread(target=self._run, args=(self._queued[0],), name=name, daemon=True).start()
            del self._queued[0]

    def wait_s(self, subjects: Iterable[str]) -> float:
        """How much longer it is worth waiting for these lookups."""
        now_s = time.monotonic()
        failing = self._failing or now_s > min(self._began_s.values(), default=now_s) + WAIT_S
        limit_s = WAIT_IF_FAILING_S if failing else WAIT_S
        return max([0, *(self._began_s[each] + limit_s - now_s for each in subjects if each in self._began_s)])

    def assume_nothing(self, subjects: Iterable[str]) -> None:
        """Must be called if a reply was given without these facts, so that finding them counts as a change."""
        for subject in subjects:
            self.facts.setdefault(subject, ())

    def _run(self, subject: str) -> None:
        result: tuple[str, ...] | Exception
        try:
            _enter_host_network()
            result = look_up(subject)
        except Exception as error:
            result = error
        with contextlib.suppress(RuntimeError):  # The service was closed meanwhile.
            self._soon(lambda: self._finish(subject, result))

    def _finish(self, subject: str, result: tuple[str, ...] | Exception) -> None:
        del self._began_s[subject]
        self._ended_s[subject] = time.monotonic()
        old = self.facts.get(subject)
        self._failing = isinstance(result, Exception)
        if isinstance(result, Exception):
            if subject not in self._failed:
                _log.warning(
                    "volume=%s cannot look up %r, and keeps the last result: %s", self._volume, subject, result
                )
            self._failed.add(subject)
            self.facts[subject] = old or ()
        else:
            self._failed.discard(subject)
            self.facts[subject] = result
        changed = old is not None and old != self.facts[subject]
        if len(self.facts) > _FACTS_MAX:
            useless = min(self.facts, key=lambda each: (" " not in each, bool(self.facts[each])))
            del self.facts[useless]
            self._ended_s.pop(useless, None)
            self._failed.discard(useless)
        self._ended(changed)
        self.refresh((), 0)


def _enter_host_network() -> None:
    """A new thread may inherit the volume's namespace, from which no name server can be reached."""
    with open("/proc/self/ns/net") as host:
        _libc.setns(host.fileno(), _libc.CLONE_NEWNET)


def look_up(subject: str) -> tuple[str, ...]:
    """Blocks. Raises OSError if the answer is unknown, which is not the same as an empty one."""
    kind, _, address = subject.partition(" ")
    if not address:
        return _addresses(kind)
    return _names(address) if kind == "*" else _membership(kind.removeprefix("@"), address)


def _addresses(name: str) -> tuple[str, ...]:
    try:
        found = socket.getaddrinfo(name.encode(), None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        if error.errno in _NO_SUCH_NAME:
            return ()
        raise
    return tuple(sorted({str(client_address(str(each[4][0]))) for each in found}))


def _names(address: str) -> tuple[str, ...]:
    """The owner of an address can give it any name, so a name counts only if it leads back to the address."""
    if not _has_name(address):
        return ()
    name, aliases, _ = socket.gethostbyaddr(address)
    return tuple(sorted(each.lower() for each in {name, *aliases} if address in _addresses(each)))


def _has_name(address: str) -> bool:
    """Only getnameinfo(3) reports a temporary failure reliably. Python 3.11 would hold the interpreter's lock during
    that call, and so stop all of hactld."""
    packed = ipaddress.ip_address(address).packed
    layout, family = ("=H2x4s8x", socket.AF_INET) if len(packed) == 4 else ("=H6x16s4x", socket.AF_INET6)
    raw = struct.pack(layout, family, packed)
    name = ctypes.create_string_buffer(_NAME_BYTES_MAX)
    error = ctypes.CDLL(None).getnameinfo(raw, len(raw), name, len(name), None, 0, socket.NI_NAMEREQD)
    if error and error not in _NO_SUCH_NAME:
        raise socket.gaierror(error, "no name server answers")
    return not error


def _membership(netgroup: str, address: str) -> tuple[str, ...]:
    """innetgr(3) does not report failures, so a netgroup that cannot be opened counts as one."""
    libc, group = ctypes.CDLL(None), netgroup.encode()
    if libc.innetgr(group, address.encode(), None, None):
        return (address,)
    for name in _names(address):
        for each in (name, name.partition(".")[0]):
            if libc.innetgr(group, each.encode(), None, None):
                return (each,)
    opened = libc.setnetgrent(group)
    libc.endnetgrent()
    if not opened:
        raise OSError(f"the netgroup {netgroup} does not exist, or its database does not answer")
    return ()
