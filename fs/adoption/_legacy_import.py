"""Moves the client records of release e040837 from the mounted file system to their place beside the label."""

from __future__ import annotations

import contextlib
import logging
from dataclasses import dataclass

from fs.address._floating_ip import FloatingAddress
from fs.adoption import _legacy_records
from fs.mount._file_system import FileSystem
from fs.nfs._server import NfsServer
from fs.nfs.tracking.recorded import NOBODY

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LegacyImport:
    files: FileSystem
    nfs: NfsServer
    address: FloatingAddress

    def copy(self) -> str:
        """nfsd must be stopped. The source is not changed, so the import can be repeated. Returns a note.

        Unusable records are only reported; an exception means that this node or its disk failed."""
        tracker = self.nfs.tracker
        self.nfs.stop_tracking()
        try:
            found = _legacy_records.read_clients(self.files.path, self.nfs.nfsd.run / "import")
        except _legacy_records.UnusableDatabase as error:
            tracker.write(NOBODY)
            loss: str | None = f"clients cannot reclaim their locks, because nfsdcld's database is unusable: {error}"
        else:
            if found is None:  # The volume is new, or was imported already.
                if tracker.read() is None:
                    tracker.write(NOBODY)
                return "nothing to import"
            dropped = len(found) - tracker.admit(found)
            loss = f"{dropped} of {len(found)} clients do not fit, and cannot reclaim their locks" if dropped else None
        with contextlib.suppress(OSError):  # The list only serves to wake clients sooner, and may be too long.
            self.address.peer_file.save(_legacy_records.read_peers(self.files.path))
        if loss is None:
            return "moved off the file system"
        _log.warning("volume=%s import of the client records: %s", self.files.spec.name, loss)
        return f"NOT ALL IMPORTED: {loss}"

    def remove_source(self) -> None:
        """May be called only after the label says that the records were imported."""
        _legacy_records.remove(self.files.home)
