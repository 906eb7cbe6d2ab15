"""Recalls the NFSv4 delegations that nfsd granted while `fs.leases-enable` was not 0.

A client with a delegation grants itself locks without asking the server, so no other server can protect them:

- If the next server grants no delegation, a Linux client does not reclaim such locks, and reports no error.
- If it does grant them, the first client to reclaim a shared file gets one, and can take a lock that another client is
  about to reclaim.

nfsd has no command for a recall, but each delegation is a lease on the file. A local open for writing breaks read and
write leases alike. With O_NONBLOCK it fails with EWOULDBLOCK for as long as a lease remains, and it changes nothing in
the file. The client sends its locks to the server before it returns the delegation.
"""

from __future__ import annotations

import contextlib
import logging
import os
import stat
import time
from collections.abc import Callable, Collection

from fs.model import Exportable, Mounted
from fs.nfs._inodes import open_inode
from fs.nfs.clients import Client
from fs.shared._libc import Descriptor

_POLL_S = 0.05
_CLIENTS_NAMED = 3
_RISK = (
    "a failover could lose locks until clients return their NFS delegations: {}; see docs/reference/host-settings.md"
)

_log = logging.getLogger(__name__)


class Delegations:
    """Only the volume's worker thread may recall. Any thread may read `risk`."""

    def __init__(self, mount: Exportable) -> None:
        self._mount = mount
        self.risk = ""
        """Describes the delegations that remained at the last recall."""

    def recall(self, clients: Collection[Client]) -> set[int]:
        """Asks these clients to return their delegations, and does not wait. Returns the inodes that still have one.

        `clients` may be outdated, and a file name can forge an entry in it. Only the file's leases decide."""
        held = self._break_leases({inode for client in clients for inode in client.delegated})
        before, self.risk = self.risk, _RISK.format(_holders(held, clients)) if held else ""
        if self.risk and not before:
            _log.warning("volume=%s %s", self._mount.spec.name, self.risk)
        elif before and not self.risk:
            _log.warning("volume=%s all NFS delegations are gone", self._mount.spec.name)
        return held

    def recall_and_wait(self, list_clients: Callable[[], Collection[Client]], within_s: float) -> str:
        """Returns a note on the outcome, or "" if there were no delegations."""
        deadline_s, clients = time.monotonic() + within_s, list_clients()
        found = left = self.recall(clients)
        while left and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
            # Listing the clients delays nfsd, so it is repeated only when the known delegations are gone.
            left = self.recall(clients) or self.recall(clients := list_clients())
        if left:
            note = f"NOT ALL RETURNED, so locks may be lost: {_holders(left, clients)}"
            _log.error("volume=%s delegations: %s", self._mount.spec.name, note)
            return note
        return f"recalled for {_files(found)}" if found else ""

    def forget(self) -> None:
        """Must be called when nfsd has stopped."""
        self.risk = ""

    def _break_leases(self, inodes: set[int]) -> set[int]:
        """Returns the inodes that have a lease, or that could not be checked."""
        with contextlib.suppress(OSError):
            if inodes and self._mount.mounted() is Mounted.OURS:
                with self._mount.open_root() as top:
                    return {inode for inode in inodes if not _is_free(top, self._mount.spec.fstype, inode)}
        return inodes


def _is_free(top: int, fstype: str, inode: int) -> bool:
    """Starts the recall if the file is delegated. The delegation of a directory (Linux 6.19) covers no locks."""
    try:
        if (found := open_inode(top, fstype, inode)) is not None:
            with Descriptor(found):
                if stat.S_ISREG(os.fstat(found).st_mode):
                    os.close(os.open(f"/proc/self/fd/{found}", os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except OSError:  # EWOULDBLOCK is the usual one. An immutable file gives EPERM, and keeps its delegation.
        return False
    return True


def _holders(held: set[int], clients: Collection[Client]) -> str:
    names = sorted(client.title for client in clients if client.delegated & held)
    more = f" and {len(names) - _CLIENTS_NAMED} more" if len(names) > _CLIENTS_NAMED else ""
    return f"{_files(held)} delegated to {', '.join(names[:_CLIENTS_NAMED])}{more}"


def _files(inodes: set[int]) -> str:
    return "1 file" if len(inodes) == 1 else f"{len(inodes)} files"
