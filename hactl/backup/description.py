"""The description of a volume, which each backup stores beside the files.

It has the exports, the settings and the quota limits, and what restic or rsync would lose of the files. Paths are
relative to the root of the volume. `restore/checks.py` validates a description before anything follows it.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from fs.kernel import mountinfo
from fs.model import DEFAULT_VERSIONS, RESTORING
from fs.rules import syntax
from hactl.backup.metadata import FileAttributes, Inode, has_attributes, opened, user_entries, visit
from hactl.backup.progress import SRV
from hactl.backup.quotas import QuotaTable, read_quotas
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.codec import convert
from hactl.protocol.status import GetStatus, VolumeStatus

DESCRIPTION_NAME = ".hactl-description"
FORMAT = 1
LARGE_HOLES_BYTES = 64 << 20
_PATH_BYTES_MAX = 4030
"""restic restores a file by its absolute path, which adds up to 65 bytes and must not reach PATH_MAX."""
_ENTRIES_PER_STEP = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedSettings:
    """The nodes and interfaces of a volume are left out, because they belong to one cluster. `exports` is the text of
    an exports file. Without the snapshot layer, `snapshot_schedule` is None."""

    fstype: str
    address: str
    exports: str = ""
    lease_s: int = 10
    grace_s: int = 10
    weight: int = 1
    threads: int = 8
    nfs_versions: tuple[str, ...] = DEFAULT_VERSIONS
    mount_options: tuple[str, ...] = ()
    keep_dormancy: bool = False
    snapshot_schedule: str | None = None
    protect_days: int | None = None
    adaptive_protection: bool = False

    @classmethod
    def of(cls, volume: VolumeStatus, fstype: str) -> SavedSettings:
        exports = "\n".join(map(syntax.line_of, syntax.table_of(volume.clients, volume.exports).exports))
        return convert(
            cls,
            volume,
            fstype=fstype,
            address=volume.address.partition(",")[0],
            exports=exports,
            nfs_versions=volume.nfs_versions or DEFAULT_VERSIONS,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class HollowFile:
    """A file with large holes. restic 0.14 would fill them, so a restore creates the file itself."""

    paths: tuple[str, ...]
    inode: Inode


@dataclass(slots=True, kw_only=True)
class FileSurvey:
    count: int = 0
    """The number of entries that are not directories."""
    used_bytes: int = 0
    attributes: dict[str, FileAttributes] = field(default_factory=dict)
    """It has only the paths whose attributes differ from those that their directory passes on."""
    sparse: list[str] = field(default_factory=list)
    hollow: list[HollowFile] = field(default_factory=list)
    link_targets: dict[str, str] = field(default_factory=dict)
    """It has the symbolic links whose targets are not UTF-8. restic 0.14 saves those wrongly."""
    too_long: list[str] = field(default_factory=list)
    """restic cannot restore these paths, nor what is below them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeDescription:
    format: int = FORMAT
    settings: SavedSettings
    quotas: tuple[QuotaTable, ...] = ()
    files: FileSurvey

    def encode(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def describe(volume: str, files: Path, advance: Callable[[str], None] = lambda text: None) -> bytes:
    """Describes the snapshot that is mounted on `files`. Raises HaError or OSError."""
    if os.path.lexists(files / RESTORING):
        raise HaError(f"the restore of volume {volume} is unfinished; repeat `hactl volume backup restore {volume}`")
    found = next((each for each in call(GetStatus()).volumes if each.name == volume), None)
    live, mounts = (SRV / volume).resolve(), Path("/proc/self/mountinfo").read_text(errors="replace")
    if found is None or (mount := mountinfo.at(mountinfo.parse(mounts), str(live))) is None:
        raise HaError(f"volume {volume} has left this node")
    return description_of(SavedSettings.of(found, mount.fstype), files, live, advance).encode()


def description_of(
    settings: SavedSettings, files: Path, live: Path, advance: Callable[[str], None] = lambda text: None
) -> VolumeDescription:
    """The limits are read from the `live` volume, because the quotas of a read-only mount are off."""
    with opened(f"{live}/.") as served, opened(f"{files}/.") as root:
        return VolumeDescription(settings=settings, quotas=read_quotas(served), files=_survey(root, advance))


def _survey(root: int, advance: Callable[[str], None]) -> FileSurvey:
    survey, visited, device = FileSurvey(), 0, os.stat(root).st_dev
    hollow: dict[int, list[str]] = {}

    def examine(path: str, above: FileAttributes) -> tuple[FileAttributes, Iterable[str]]:
        if len(os.fsencode(path)) > _PATH_BYTES_MAX >= len(os.fsencode(os.path.dirname(path))):
            survey.too_long.append(path)
        status = os.lstat(path, dir_fd=root)
        is_directory, used_bytes = stat.S_ISDIR(status.st_mode), status.st_blocks * 512
        survey.count += not is_directory
        survey.used_bytes += used_bytes if is_directory else used_bytes // max(1, status.st_nlink)
        if stat.S_ISLNK(status.st_mode) and not _is_utf8(target := os.readlink(path, dir_fd=root)):
            survey.link_targets[path] = target
        if not has_attributes(status) or status.st_dev != device:
            return above, ()
        with opened(path, root) as file:
            own, names = FileAttributes.of(file), os.listdir(file) if is_directory else ()
        if own != above.passed_on(status):
            survey.attributes[path] = own
        if not is_directory and used_bytes < status.st_size:
            survey.sparse.append(path)
            if status.st_size - used_bytes >= LARGE_HOLES_BYTES and status.st_mtime_ns >= 0:
                hollow.setdefault(status.st_ino, []).append(path)
        return own, names

    def examine_if_readable(path: str, above: FileAttributes) -> tuple[FileAttributes, Iterable[str]]:
        nonlocal visited
        if not (visited := visited + 1) % _ENTRIES_PER_STEP:
            advance(f"examining the files: {visited:,} so far")
        try:
            return examine(path, above)
        except OSError:  # The copy reports that file.
            return above, ()

    visit(user_entries(root), FileAttributes(), examine_if_readable)
    for paths in hollow.values():
        with suppress(OSError), opened(paths[0], root) as file:
            survey.hollow.append(HollowFile(paths=tuple(paths), inode=Inode.of(file)))
    return survey


def _is_utf8(name: str) -> bool:
    return not any("\udc80" <= character <= "\udcff" for character in name)
