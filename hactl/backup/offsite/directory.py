"""A second site that is a directory. Each copy is a directory in it, whose unchanged files are hard links into the one
before. A run works in `.hactl-incomplete`, and only ever adds and removes names of files that a finished copy has."""

from __future__ import annotations

import os
from pathlib import PurePath

from fs.mount.snapshots import made_unix_s, name_at
from hactl.backup.offsite.copies import SiteCopy, in_listing
from hactl.backup.offsite.site import SecondSite
from hactl.backup.offsite.transfer import Item, listed

_LATEST, _LATEST_INCOMPLETE, _OLD = "latest", "latest-incomplete", ".hactl-old"
"""The first leads to the last complete copy. The second exists while there is a later one that lacks files."""


class DirectorySite(SecondSite):
    _WORK = ".hactl-incomplete"
    _names: set[str]
    _previous: str | None = None
    _link_dest: tuple[str, ...] = ()
    _has_made_room = False

    def _begin(self) -> str | None:
        work = self._WORK
        # Debian's rsync 3.2.7 cannot read the files of a --link-dest that is a relative path, and may not report that.
        home, *leftover = os.fsdecode(self.shell.run(f"pwd -P; [ ! -e {work} ] || echo {work}")).splitlines()
        older, linked = self._survey()
        self._names, newest = {copy.name for copy in older + linked}, linked[-1:]
        self._previous = newest[0].directory if newest else None
        self._link_dest = tuple(f"--link-dest={home}/{copy.directory}" for copy in newest)
        if leftover:  # It has links into finished copies, whose attributes rsync would change.
            self.shell.run(f"exec find {work} ! -type d -links +1 -delete")
        return None if leftover else self._previous

    def _survey(self) -> tuple[list[SiteCopy], list[SiteCopy]]:
        """Returns the copies that may be removed, and those that the links lead to. Both begin with the oldest."""
        script = rf"readlink {_LATEST} {_LATEST_INCOMPLETE} || true; printf '\0'; ls"
        targets, _, listing = self.shell.run(script).partition(b"\0")
        copies = {copy.directory: copy for copy in in_listing(listing)}
        names = (PurePath(target).name for target in os.fsdecode(targets).splitlines())
        linked = [copies.pop(name) for name in names if name in copies]
        complete = [name for name, copy in copies.items() if copy.complete]
        if complete and not any(copy.complete for copy in linked):  # The link is gone, or a run ended before it.
            linked.insert(0, copies.pop(complete[-1]))
        return list(copies.values()), linked

    def _fill(self) -> list[bytes]:
        scan = self._transfer.scan
        self._keep_holes()
        self._send_tree("--partial", *self._link_dest)
        lacked = len(scan.lacks)
        # From here on, --link-dest would replace a corrected file by the wrong one with the same size and time.
        changed, repaired = self._compare("--sparse")
        self._remove(scan.other_names(changed + repaired))  # rsync has given only one name a new file.
        if self._separate_links() or changed or repaired or len(scan.lacks) > lacked:
            self._send_tree()
        return repaired

    def _keep_holes(self) -> None:
        """If only the attributes of a file have changed, rsync copies it from the previous copy and fills its holes. It
        does not if the file exists, so such a file is copied first."""
        sparse = self._transfer.scan.sparse if self._previous else []
        # With --link-dest, even a dry run tries to set the extended attributes of a directory that does not exist.
        options = "--dry-run", "--no-implied-dirs", *self._link_dest
        items = self._transfer.files(sparse, *options, doing="looking for sparse files")
        if paths := [item.path for item in items if item.is_copied_there]:
            copy = f"exec rsync --times --sparse --force --from0 --files-from=- {self._previous}/ {self._WORK}/"
            self.shell.run(copy, given=listed(paths))

    def _publishing(self, name: str, *, complete: bool) -> str:
        while name in self._names:  # The clock was set back, or the snapshot is copied for the second time.
            name = name_at(made_unix_s(name) + 1)
        directory, link = SiteCopy(name, complete).directory, _LATEST if complete else _LATEST_INCOMPLETE
        publish = f"ln -sfT {directory} .hactl-latest; mv -T {self._WORK} {directory}"
        publish += f"; rm -f {_LATEST_INCOMPLETE}" * complete + f"; mv -T .hactl-latest {link}"
        return f"sync -f .; {publish}; sync -f ."

    def make_room(self) -> bool:
        """Removes the oldest copies until the new one fits. None is removed if it would not fit without all of them."""
        older, linked = self._survey()
        is_first, self._has_made_room = not self._has_made_room, True
        needed_bytes = self._clear_work()
        if is_first and (free_bytes := self._free_bytes()) <= needed_bytes:
            if not older or free_bytes + self._used_only_by(older, linked) < needed_bytes:
                return False
        elif is_first:
            return True
        for copy in older:
            self.shell.programs.log(f"the second site is full, so its copy {copy.directory} is removed")
            self._remove_copy(copy)
            if self._free_bytes() > needed_bytes:
                break
        return bool(older)

    def _clear_work(self) -> int:
        """Removes what the copy has no use for. Returns how many bytes it still needs."""
        work, transfer = self._WORK, self._transfer

        def allocated(path: bytes) -> int:
            return status.st_blocks * 512 if (status := transfer.scan.status(path)) else 0

        needed_bytes, failed_bytes = 0, allocated(transfer.last_sent)

        def count(item: Item) -> None:
            nonlocal needed_bytes
            needed_bytes += allocated(item.path) if item.is_sent or item.is_copied_there else 0

        self.shell.run(f"exec rm -rf {_OLD}")
        if not self.shell.run(f"[ ! -d {work} ] || echo exists"):
            return 0
        # rsync gives a partial file the time 0, and would write the whole one beside it.
        self.shell.run(f"exec find {work} -type f ! -newermt @1 -delete")
        self._remove_extraneous()
        transfer.tree("--dry-run", "--no-xattrs", *self._link_dest, doing="making room", on_item=count)
        return max(needed_bytes, failed_bytes)

    def _free_bytes(self) -> int:
        blocks, block_bytes = self.shell.run("stat -f -c '%f %S' .").split()
        return int(blocks) * int(block_bytes)

    def _used_only_by(self, older: list[SiteCopy], linked: list[SiteCopy]) -> int:
        """du counts a file for the first directory that has it."""
        names = " ".join(copy.directory for copy in linked + older)
        sizes = self.shell.run(f"exec du -sxB1 {names}", doing="making room").splitlines()
        return sum(int(line.split()[0]) for line in sizes[len(linked) :])

    def prune(self) -> str:
        """The last complete copy does not count while there are later ones."""
        older, _ = self._survey()
        for copy in older[::-1][self.shell.programs.settings.target_keep - 1 :]:
            self._remove_copy(copy)
        return ""

    def _remove_copy(self, copy: SiteCopy) -> None:
        """A copy loses its name before its files, so every directory that has a date is whole."""
        script = f"rm -rf {_OLD}; mv -T {copy.directory} {_OLD}; sync .; exec rm -rf {_OLD}"
        self.shell.run(script, doing=f"removing the copy {copy.directory}")
