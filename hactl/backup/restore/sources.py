"""Lists and reads the backups at a destination. Nothing there is changed, and no lock is taken."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from posixpath import basename, dirname
from typing import Protocol

from fs.kernel._directory import open_below
from fs.rules.table import ancestry, within
from hactl.backup import catalog
from hactl.backup.description import DESCRIPTION_NAME, FileSurvey, HollowFile
from hactl.backup.metadata import keeping_times, opened, path_of
from hactl.backup.offsite.copies import EXPORTS, SiteCopy
from hactl.backup.offsite.reader import CopyFiles, DirectoryReader, VolumeReader, open_copies
from hactl.backup.programs import BackupPrograms
from hactl.backup.requests import OFFSITE, RESTIC

_HOLLOW_MAX = 1000
"""Each of these files is an argument of restic."""
_NEW = os.O_WRONLY | os.O_CREAT | os.O_EXCL


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredBackup:
    kind: str
    id: str
    unix_s: int
    complete: bool


@dataclass(frozen=True, slots=True)
class MissingFiles:
    """Only some of the `count` paths may be known."""

    paths: Sequence[str]
    count: int


class BackupContents(Protocol):
    """One backup. Paths are relative to the root of the volume. The methods raise HaError or OSError."""

    keeps_holes: bool
    """The last `fetch` has left a hole wherever a file has a block of zeros."""

    def description(self) -> bytes | None:
        """A backup of release 0.5.0 has none."""

    def exports_file(self) -> bytes | None: ...

    def lacks(self, survey: FileSurvey) -> MissingFiles: ...

    def fetch(self, path: str, tree: Path, survey: FileSurvey) -> None:
        """Creates the directory `tree` as the root of the volume, with this path and the directories that lead to it.
        The empty path stands for all files. It may use other names beside `tree`."""


class BackupStore(Protocol):
    programs: BackupPrograms

    def backups(self) -> list[StoredBackup]: ...

    def opened(self, backup: StoredBackup) -> AbstractContextManager[BackupContents]: ...


@dataclass(slots=True)
class ResticStore:
    programs: BackupPrograms
    volume: str
    _listed: dict[str, catalog.ResticBackup] = field(default_factory=dict)

    def backups(self) -> list[StoredBackup]:
        listed = catalog.backups(self.programs.run(_restic(self.programs, "snapshots", "--json"), capture=True))
        own = (each for each in listed if each.volume == self.volume and f"/srv/{self.volume}.snapshot" in each.paths)
        self._listed = {each.id[:8]: each for each in own}
        return [
            StoredBackup(kind=RESTIC, id=short, unix_s=int(each.unix_s), complete=each.complete)
            for short, each in self._listed.items()
        ]

    def opened(self, backup: StoredBackup) -> AbstractContextManager[BackupContents]:
        return nullcontext(_ResticContents(self.programs, self._listed[backup.id]))


def _restic(programs: BackupPrograms, *words: str) -> list[str]:
    """The lock of a lost primary, or a read-only repository, must not prevent a restore."""
    return [*programs.restic(), "--no-lock", "--quiet", *words]


@dataclass(slots=True)
class _ResticContents:
    programs: BackupPrograms
    backup: catalog.ResticBackup
    keeps_holes: bool = False

    @property
    def _root(self) -> str:
        return f"/srv/{self.backup.volume}.snapshot"

    def description(self) -> bytes | None:
        if (path := f"/srv/{self.backup.volume}.description") not in self.backup.paths:
            return None
        return self.programs.run(_restic(self.programs, "dump", self.backup.id, path), capture=True)

    def exports_file(self) -> None:
        return None

    def lacks(self, survey: FileSurvey) -> MissingFiles:
        return MissingFiles([*self.backup.lacks, *survey.too_long], self.backup.lacks_count + len(survey.too_long))

    def fetch(self, path: str, tree: Path, survey: FileSurvey) -> None:
        """restic got `--sparse` in release 0.15. It does not combine `--include` with `--exclude`."""
        has_sparse = b"--sparse" in self.programs.run(["restic", "restore", "--help"], capture=True)
        hollow = [] if has_sparse else survey.hollow[:_HOLLOW_MAX]
        patterns = []
        for step in ancestry(f"{self._root}/{path}".rstrip("/"))[1:]:
            patterns += [f"{_literal(dirname(step)).rstrip('/')}/*", f"!{_literal(step)}"]
        left_out = *survey.too_long, *(name for file in hollow for name in file.paths)
        patterns += (_literal(f"{self._root}/{name}") for name in left_out)
        options = [*["--sparse"] * has_sparse, *(f"--exclude={pattern}" for pattern in patterns)]
        (target := tree.with_name("r")).mkdir()
        with opened(str(target.parent)) as work:
            options.append(f"--target={path_of(work)}/r")
            self.programs.run(_restic(self.programs, "restore", self.backup.id, *options), on_line=_is_progress)
        with open_below(target, self._root):  # Neither of its two parts may be a symbolic link.
            os.rename(target / self._root[1:], tree)
        for file in hollow:
            if names := [name for name in file.paths if self._has(name) and within(f"/{name}", f"/{path}")]:
                self._fetch_hollow(file, names, tree)

    def _fetch_hollow(self, file: HollowFile, names: Sequence[str], tree: Path) -> None:
        with open_below(tree, dirname(names[0])) as parent, keeping_times(parent):
            with open(os.open(basename(names[0]), _NEW, 0o600, dir_fd=parent), "wb") as new:
                dump = _restic(self.programs, "dump", self.backup.id, f"{self._root}/{names[0]}")
                copy = '"$@" | cp --sparse=always /dev/stdin "$0"'
                self.programs.run(["bash", "-o", "pipefail", "-c", copy, str(path_of(new.fileno())), *dump])
                file.inode.apply(new.fileno())
            for name in names[1:]:
                with open_below(tree, dirname(name)) as other, keeping_times(other):
                    os.link(basename(names[0]), basename(name), src_dir_fd=parent, dst_dir_fd=other)

    def _has(self, name: str) -> bool:
        return not any(within(f"/{name}", f"/{lacking}") for lacking in self.backup.lacks)


def _is_progress(line: str) -> bool:
    return bool(re.match(r"\[\d+:|Summary: ", line))


def _literal(path: str) -> str:
    """Returns the pattern of restic that matches only this path."""
    return re.sub(r"([\\*?\[])", r"\\\1", path)


@dataclass
class SiteStore:
    programs: BackupPrograms
    volume: str

    @cached_property
    def _site(self) -> DirectoryReader | VolumeReader:
        return open_copies(self.programs, self.volume)

    def backups(self) -> list[StoredBackup]:
        return [
            StoredBackup(kind=OFFSITE, id=copy.name, unix_s=int(copy.unix_s), complete=copy.complete)
            for copy in self._site.copies()
        ]

    @contextmanager
    def opened(self, backup: StoredBackup) -> Iterator[BackupContents]:
        with self._site.opened(SiteCopy(name=backup.id, complete=backup.complete)) as files:
            yield _SiteContents(files)


@dataclass(slots=True)
class _SiteContents:
    files: CopyFiles
    keeps_holes: bool = True

    def description(self) -> bytes | None:
        return self.files.read(DESCRIPTION_NAME)

    def exports_file(self) -> bytes | None:
        return self.files.read(EXPORTS)

    def lacks(self, survey: FileSurvey) -> MissingFiles:
        paths = sorted(map(os.fsdecode, self.files.lacks()))
        return MissingFiles(paths, len(paths))

    def fetch(self, path: str, tree: Path, survey: FileSurvey) -> None:
        tree.mkdir()
        options = ["--ignore-missing-args"]
        if "\\" in path:  # rsync 3.2.7 takes a name with a backslash and a wildcard for one that it has not requested.
            options.append("--trust-sender")
        # With --sparse, rsync writes 1 KiB at a time, and a volume with exports may be mounted `sync`.
        hollow = (name for file in survey.hollow for name in file.paths)
        self.keeps_holes = not (path and survey.count) or any(within(f"/{name}", f"/{path}") for name in hollow)
        options += ["--no-sparse"] * (not self.keeps_holes)
        self.files.fetch(os.fsencode(path), tree, *options)
        self.files.run("true")  # A copy that has expired meanwhile may have given only a part of its files.


def open_store(kind: str, programs: BackupPrograms, volume: str) -> BackupStore:
    return ResticStore(programs, volume) if kind == RESTIC else SiteStore(programs, volume)
