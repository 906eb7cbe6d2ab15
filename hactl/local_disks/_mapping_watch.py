"""Makes a disk read-only as soon as another tool deletes the mapped LUN of its reservation's holder.

LIO drops the reservation with that link (`core_disable_device_list_for_node`), and then accepts a fenced node's writes.
Write protection takes effect without waiting for a session or a disk. It also refuses PERSISTENT RESERVE OUT, so the
saved reservation stays intact until the next look rebuilds the target.
"""

from __future__ import annotations

import logging
import os
import struct
import threading
from contextlib import suppress
from pathlib import Path

from fs.shared._libc import inotify_add_watch, inotify_init
from hactl.local_disks.plan import wwid_of

_log = logging.getLogger(__name__)

_IN_DELETE, _IN_ONESHOT = 0x200, 0x80000000
_EVENT = struct.Struct("=iIII")
_READ_BYTES = 4096
_UNRESERVED = "No SPC-3 Reservation holder"


class MappingWatch:
    """It has a thread of its own, because the event loop and the thread that exports disks may be busy."""

    def __init__(self) -> None:
        self._inotify: int | None = None
        self._mappings: dict[int, Path] = {}
        self._lock = threading.Lock()

    def add(self, mapping: Path) -> None:
        """A failure is only logged, because the disk is still needed, and the regular looks still repair it."""
        try:
            with self._lock:
                if self._inotify is None:
                    self._inotify = inotify_init()
                    threading.Thread(target=self._run, args=[self._inotify], name="mapping-watch", daemon=True).start()
                self._mappings[inotify_add_watch(self._inotify, str(mapping), _IN_DELETE | _IN_ONESHOT)] = mapping
        except OSError as error:
            _log.warning("cannot watch %s with inotify, so its deletion would be noticed late: %s", mapping, error)

    def forget(self, acl: Path) -> None:
        """Call this before hactld itself deletes the ACL."""
        with self._lock:
            self._mappings = {watch: mapping for watch, mapping in self._mappings.items() if mapping.parent != acl}

    def _run(self, inotify: int) -> None:
        while True:
            for mapping in self._deleted(os.read(inotify, _READ_BYTES)):
                try:
                    protect_if_unreserved(mapping)
                except Exception:
                    _log.exception("cannot protect the disk after the deletion of %s", mapping)

    def _deleted(self, events: bytes) -> list[Path]:
        deleted = []
        while events:
            watch, _, _, name_bytes = _EVENT.unpack_from(events)
            events = events[_EVENT.size + name_bytes :]
            with self._lock:
                if mapping := self._mappings.pop(watch, None):
                    deleted.append(mapping)
        return deleted


def protect_if_unreserved(deleted: Path) -> None:
    """A disabled target needs no protection. rtslib disables a target before it deletes the whole of it."""
    group = deleted.parents[2]
    try:
        if (group / "enable").read_text().strip() != "1":
            return
        if not any(_UNRESERVED in holder.read_text() for holder in group.glob("lun/lun_0/*/pr/res_holder")):
            return
        initiators = os.listdir(group / "acls")
    except FileNotFoundError:  # The target or its LUN is gone too.
        return
    for initiator in initiators:
        with suppress(FileNotFoundError), open(group / "acls" / initiator / "lun_0/write_protect", "r+b", 0) as flag:
            flag.write(b"1")
    _log.warning(
        "local disk %s: made it read-only, because the mapped LUN of %s was deleted and the disk has no reservation",
        wwid_of(group.parent.name),
        deleted.parent.name,
    )
