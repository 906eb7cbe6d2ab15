"""Decides whether a client may repeat a REMOVE or RENAME that the previous server may have executed (pure).

Such a request is *doubtful*, and identifies itself: the client first sends it with its old session. If its name still
leads to the file that was there before, it has not been executed, so it may be repeated at any later time. Otherwise
a repeat could only destroy a newer file, and the client is told at once that the name does not exist.

A name counts as newer if

  R1  it and its directory have changed since this server started, or
  R2  both have changed since the client last received a segment from the previous server (`echoes.py`), or
  R3  a doubtful request of another client has created it, which may have happened just after the removal. If that
      request leaves no proof, the file's owner decides, or else whether it changed in the last moment.

Creating, linking and renaming all set the ctime of both the file and the directory.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from fs.nfs.relay.calls import Entry, ExclusiveCreation, NameChange, Removal

_VERIFIER_MASK = 0x7FFFFFFF
_COMMIT_NS = 50 * 10**6
"""A client can get other replies for about this long while its removal waits for the journal."""


class EntryTimes(NamedTuple):
    """What a directory entry leads to. The times are in nanoseconds since 1970."""

    inode: int
    ctime: int
    mtime: int
    atime: int
    directory_ctime: int
    uid: int


class Entries(Protocol):
    def find(self, entry: Entry) -> EntryTimes | None:
        """Returns None if the directory has no such name. Raises OSError if that is not known."""

    def now_ns(self) -> int: ...


class Doubt(NamedTuple):
    """When a name may have been created again. `heard_ns` is by the previous server's clock."""

    started_ns: int
    heard_ns: int | None = None

    def covers(self, time_ns: int, now_ns: int) -> bool:
        """A time in the future is that of a previous server whose clock is ahead."""
        return self.started_ns <= time_ns <= now_ns or (self.heard_ns is not None and self.heard_ns <= time_ns)


def may_repeat(removal: Removal, doubt: Doubt, others: Iterable[NameChange], entries: Entries) -> bool:
    """`others` are the doubtful requests of all other connections."""
    found, now_ns = entries.find(removal.entry), entries.now_ns()
    if found is None or (doubt.covers(found.ctime, now_ns) and doubt.covers(found.directory_ctime, now_ns)):
        return False

    def has_created(other: NameChange) -> bool:
        created = other.target if isinstance(other, Removal) else other.entry
        same = entries.find(created) if created and created.name == removal.entry.name else None
        if same is None or same.inode != found.inode:
            return False
        if isinstance(other, Removal):
            return entries.find(other.entry) is None
        if isinstance(other, ExclusiveCreation):
            # nfsd keeps the verifier in the times until the client sets them (`nfsd4_create_file` in nfs4proc.c).
            seconds = (word & _VERIFIER_MASK for word in struct.unpack("=II", other.verifier))
            return (found.mtime, found.atime) == tuple(each * 10**9 for each in seconds)
        if other.uid != removal.uid and found.uid in (other.uid, removal.uid):
            return found.uid == other.uid
        return doubt.heard_ns is not None and found.ctime >= doubt.heard_ns - _COMMIT_NS

    return not any(map(has_created, others))
