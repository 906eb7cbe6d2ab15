"""A second site that is a volume. It is changed in place, so that its snapshots share the unchanged blocks of large
files. Each copy becomes a snapshot, which the pool there removes when it needs the space, unless it is held."""

from __future__ import annotations

from hactl.backup.offsite.copies import LACKS, VolumeCopies, snapshot_command
from hactl.backup.offsite.site import SecondSite
from hactl.backup.programs import ProgramFailed
from hactl.errors import Exit

HOLD, HOLD_INCOMPLETE = "offsite", "offsite-incomplete"


class VolumeSite(SecondSite):
    _WORK = "."
    _has_made_room = False
    _holds_work = True

    def _begin(self) -> str:
        self._hold_newest()  # The run before may have ended before its hold.
        return "."

    def _fill(self) -> list[bytes]:
        scan = self._transfer.scan
        self._separate_links()
        self._send_tree("--inplace")
        lacked = len(scan.lacks)
        # With both --sparse and --inplace, rsync 3.2.7 can leave old data where a file now has zeros. This fixes it.
        _, repaired = self._compare("--inplace")
        if len(scan.lacks) > lacked:
            self._remove_extraneous()
        return repaired

    def _publishing(self, name: str, *, complete: bool) -> str:
        keep = self.shell.programs.settings.target_keep
        if not (complete or self._holds_work):
            self._spare_last_complete(keep := max(keep, 2))
        # The snapshot lacks the file that accepts copies, so nothing overwrites a restored one.
        hide = "mv $accepts .hactl-complete; trap 'mv .hactl-complete $accepts' EXIT"
        return f"{hide}; {snapshot_command(self.shell, 'create', '--keep', str(keep))}"

    def _spare_last_complete(self, keep: int) -> None:
        """Without a hold, the next snapshot would replace the oldest one."""
        copies = VolumeCopies.of(self.shell).copies
        spared = [copy for copy in copies if copy.complete][-1:]
        for copy in [copy for copy in copies if copy not in spared][: max(0, len(copies) + 1 - keep)]:
            self.shell.run(snapshot_command(self.shell, "remove", copy.name))

    def make_room(self) -> bool:
        if self._has_made_room or self._snapshot is None:
            return False
        self._has_made_room = True
        self.prune()
        self._remove_extraneous()
        return True

    def prune(self) -> str:
        found, wanted = self._hold_newest()
        if not self._holds_work:
            return "the second site cannot hold the newest copy; it needs all its nodes, with a current release"
        for row in found.rows:
            for tag in {HOLD, HOLD_INCOMPLETE}.intersection(row.holds) - {wanted.get(row.name)}:
                self.shell.run(snapshot_command(self.shell, "release", row.name, "--tag", tag))
        if gone := found.marked - {row.name for row in found.rows}:
            self._remove(f"{LACKS}-{name}".encode() for name in gone)
        return ""

    def _hold_newest(self) -> tuple[VolumeCopies, dict[str, str]]:
        """Holds the last complete copy, and a later incomplete one. Returns the copies, and the tags of those two."""
        found = VolumeCopies.of(self.shell)
        copies = found.copies
        wanted = {copy.name: HOLD for copy in [copy for copy in copies if copy.complete][-1:]}
        for newest in copies[-1:]:
            wanted.setdefault(newest.name, HOLD_INCOMPLETE)
            if not newest.complete and newest.name not in found.marked:
                self.shell.run(f"mv {LACKS} {LACKS}-{newest.name}; sync .")
        self._holds_work = True
        try:
            for row in found.rows:
                if row.name in wanted and wanted[row.name] not in row.holds:
                    self.shell.run(snapshot_command(self.shell, "hold", row.name, "--tag", wanted[row.name]))
        except ProgramFailed as error:
            if error.status != Exit.REFUSED:
                raise
            self._holds_work = False
        return found, wanted
