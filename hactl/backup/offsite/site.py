"""The steps of a copy that both kinds of second site share.

rsync alone would leave wrong contents in two ways. It skips a changed file whose size and time are the same, so the
checksums of all files that the record does not vouch for are compared afterwards. It never separates names that are
hard links at the destination, so such names are deleted there if they are different files in the snapshot.

The record is stored at the second site, so it follows neither a restore of the first site nor another destination. A
run removes it before its first change, so the run after an interrupted one compares all files.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable
from typing import ClassVar

from fs.mount.snapshots import made_unix_s
from hactl.backup.destination import Copied, SourceSnapshot
from hactl.backup.offsite.copies import DESCRIPTION, EXPORTS, LACKS, encode_lacks
from hactl.backup.offsite.record import Baseline
from hactl.backup.offsite.scan import SnapshotScan
from hactl.backup.offsite.shell import SiteShell
from hactl.backup.offsite.transfer import Item, Transfer
from hactl.errors import HaError

_RECORD, _NEW_RECORD = ".hactl-record", ".hactl-record-new"
_STAMP = f"stat --printf '%.9Y ' $accepts {{}}/{EXPORTS}"
"""A record applies only while these times stay. A run of release 0.5.0 leaves the record, but writes the exports."""
_LINKED = r"""find . -xdev ! -type d -links +1 -printf '%20i%P\0' | sort -z | uniq -zD -w20"""
_INODE_CHARS = 20


class SecondSite(ABC):
    """A `Destination`. The methods raise HaError or OSError."""

    _WORK: ClassVar[str]
    """The directory in which a copy is made."""

    def __init__(self, shell: SiteShell) -> None:
        self.shell = shell
        self._snapshot: SourceSnapshot | None = None
        self._transfer: Transfer
        self._rewritten: set[bytes] = set()
        """The files that existed at the second site, and have got other contents."""

    def open(self) -> None:
        self.shell.open_for_writing()

    def copy(self, snapshot: SourceSnapshot) -> Copied:
        previous = self._begin()
        if snapshot is not self._snapshot:  # An attempt after `make_room` continues the first one.
            baseline = self._baseline(snapshot, previous)
            scan = SnapshotScan(snapshot.files, baseline, self.shell.programs.progress.advance)
            self._snapshot, self._transfer = snapshot, Transfer(shell=self.shell, scan=scan, below=self._WORK)
        work, scan = self._WORK, self._transfer.scan
        prepare = f"rm -f {_RECORD} {_NEW_RECORD} {work}/{LACKS}; sync .; mkdir -p {work}"
        store = f"head -c {len(snapshot.exports)} >{work}/{EXPORTS}; cat >{work}/{DESCRIPTION}"
        self.shell.run(f"{prepare}; {store}", given=snapshot.exports + snapshot.description)
        repaired = self._fill()
        self._read_back()
        self.shell.run(f"{{ {_STAMP.format(work)}; echo; cat; }} >{_NEW_RECORD}", given=scan.record())
        if scan.lacks:
            self.shell.run(f"cat >{work}/{LACKS}", given=encode_lacks(scan.lacks))
        self.shell.run(f"{self._publishing(snapshot.name, complete=not scan.lacks)}; mv {_NEW_RECORD} {_RECORD}")
        return Copied(unreadable=tuple(map(os.fsdecode, sorted(scan.lacks))), warning=_damage_warning(repaired))

    def check(self, turn: int | None) -> None:  # noqa: B027
        """Only the snapshot tells what a file should contain, so `copy` does the verification."""

    @abstractmethod
    def _begin(self) -> str | None:
        """Cleans up after an earlier run. Returns the directory that has the newest copy unless it is in doubt."""

    @abstractmethod
    def _fill(self) -> list[bytes]:
        """Makes `_WORK` equal to the snapshot. Returns the files that differed although they are unchanged."""

    @abstractmethod
    def _publishing(self, name: str, *, complete: bool) -> str:
        """Returns the script that makes a copy of `_WORK`."""

    def _baseline(self, snapshot: SourceSnapshot, previous: str | None) -> Baseline:
        stored = b""
        if previous:
            is_valid = f'[ -e {_RECORD} ] && [ "$(head -n 1 {_RECORD})" = "$({_STAMP.format(previous)})" ]'
            stored = self.shell.run(f"if {is_valid}; then tail -n +2 {_RECORD}; fi")
        every_s = self.shell.programs.settings.every_s
        return Baseline(stored, lineage=snapshot.lineage, snapshot_unix_s=made_unix_s(snapshot.name), every_s=every_s)

    def _send_tree(self, *options: str) -> None:
        def note(item: Item) -> None:
            if item.is_sent and not item.is_new:
                self._rewritten.add(item.path)

        self._transfer.tree(*options, doing="sending the changes", on_item=note)

    def _compare(self, *options: str) -> tuple[list[bytes], list[bytes]]:
        """Sends each file again whose checksum differs. Returns those among the changed files, and among the others."""
        scan, done = self._transfer.scan, 0
        rest = set(self._rewritten)

        def differing(batches: Iterable[list[bytes]]) -> list[bytes]:
            nonlocal done
            sent = []
            for batch in batches:
                doing = f"comparing checksums, {done} of {scan.changed.count + scan.due.count} files done"
                items = self._transfer.files(batch, "--checksum", *options, doing=doing)
                sent += [item.path for item in items if item.is_sent and scan.has(item.path)]
                rest.difference_update(batch)
                done += len(batch)
            return sent

        changed, unchanged = differing(scan.changed.batches()), differing(scan.due.batches())
        return changed + differing([sorted(rest)]), unchanged

    def _read_back(self) -> None:
        """Compares the names, sizes and hard links. rsync has been seen to omit files and to exit with 0."""

        def refuse(item: Item) -> None:
            if not item.change.startswith("."):
                shown = self.shell.programs.log(f"{item.change} {os.fsdecode(item.path)}")
                raise HaError(f"the copy differs from the snapshot after rsync: {shown}")

        self._transfer.tree("--dry-run", "--size-only", doing="reading the copy back", on_item=refuse)

    def _separate_links(self) -> bool:
        """Deletes all names of each file that stands for several files of the snapshot. Returns whether it did."""
        groups, scan = defaultdict(list), self._transfer.scan
        for row in filter(None, self.shell.run(f"cd {self._WORK}; {_LINKED}").split(b"\0")):
            groups[row[:_INODE_CHARS]].append(row[_INODE_CHARS:])
        wrong = [
            names
            for names in groups.values()
            if len({found.st_ino for name in names if (found := scan.status(name))}) > 1
        ]
        self._remove([name for names in wrong for name in names])
        return bool(wrong)

    def _remove(self, paths: Iterable[bytes]) -> None:
        if given := b"".join(path + b"\0" for path in paths):
            self.shell.run(f"cd {self._WORK}; xargs -0 rm -f --", given=given)

    def _remove_extraneous(self) -> None:
        """A copy deletes files only as it reaches them, so their space may come too late."""
        self._transfer.tree("--existing", "--ignore-existing", doing="making room")


def _damage_warning(repaired: list[bytes]) -> str:
    if not repaired:
        return ""
    which = f"{len(repaired)} unchanged files, such as {os.fsdecode(min(repaired))!r},"
    return f"{which} differed at the second site and were sent again; check its disks, and distrust its older copies"
