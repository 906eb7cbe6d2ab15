"""Validates the description in a backup, as if its values were typed options. Pure."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

from fencing.label import VolumeSettings
from fs.model import PROTECT_DAYS_MAX
from fs.mount.durability import mount_options
from fs.mount.superblock import FILE_SYSTEMS
from fs.rules import syntax
from fs.rules.table import ExportTable
from fs.shared.decode import structure
from hactl.backup.description import FORMAT, FileSurvey, SavedSettings, VolumeDescription
from hactl.backup.metadata import KEPT_FLAGS
from hactl.backup.quotas import OWNER_MAX, QuotaTable
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.volume.settings import InvalidSetting, checked_schedule, checked_settings, exports_digest, with_settings

_ON_EXT4 = {"uquota": "usrquota", "gquota": "grpquota", "pquota": "prjquota"}


class InvalidDescription(HaError):
    def __init__(self, cause: object) -> None:
        text = str(cause).removesuffix(". Nothing was changed")
        remedy = "choose another backup, or restore only the files with --without-description"
        super().__init__(f"the description of the volume in this backup is invalid: {text:.500}; {remedy}")


def decoded(data: bytes) -> VolumeDescription:
    """Raises InvalidDescription."""
    try:
        plain = json.loads(data)
        if isinstance(plain, dict) and isinstance(plain.get("format"), int) and plain["format"] > FORMAT:
            raise ValueError("a newer release of hactl has written it")
        description = structure(VolumeDescription, plain)
        _check_settings(description.settings)
        _check_quotas(description.quotas)
        _check_files(description.files)
    except (ValueError, RecursionError, InvalidSetting) as error:
        raise InvalidDescription(error) from None
    return description


def with_exports_file(present: SavedSettings, data: bytes) -> SavedSettings:
    """An off-site copy of release 0.5.0 has only the exports. Raises InvalidDescription."""
    try:
        settings = replace(present, exports=syntax.decoded(data))
        exports_of(settings)
    except ValueError as error:
        raise InvalidDescription(error) from None
    return settings


def exports_of(settings: SavedSettings) -> ExportTable:
    return ExportTable(syntax.import_file(settings.exports).exports)


def _check_settings(settings: SavedSettings) -> None:
    if settings.fstype not in FILE_SYSTEMS:
        raise ValueError(f"the file system {settings.fstype!r} is unknown")
    if settings.weight > 1000 or not 1 <= settings.threads <= 1024 or (settings.protect_days or 0) > PROTECT_DAYS_MAX:
        raise ValueError("the weight, the number of threads or the protection is out of range")
    if problem := mount_options.problem(settings.fstype, settings.mount_options):
        raise ValueError(problem)
    checked_settings(ChangeSettings(volume="", address=settings.address), (), lease_s=0, grace_s=0)
    _serving(settings, "")
    if settings.snapshot_schedule:
        checked_schedule(settings.snapshot_schedule)
    exports_of(settings)


def _check_quotas(tables: tuple[QuotaTable, ...]) -> None:
    for table in tables:
        sizes = (n for one in table.limits for n in (one.hard_kib, one.soft_kib, one.hard_inodes, one.soft_inodes))
        numbers = table.space_grace_s, table.inode_grace_s, *(limit.owner for limit in table.limits)
        if max(sizes, default=0) >= 2**53 or max(numbers) > OWNER_MAX:
            raise ValueError(f"a {table.kind} quota is out of range")


def _check_files(files: FileSurvey) -> None:
    hollow = [path for file in files.hollow for path in file.paths]
    for path in (*files.attributes, *files.sparse, *files.link_targets, *files.too_long, *hollow):
        if {"", ".", ".."} & set(path.split("/")) or not _is_name(path):
            raise ValueError(f"{path!r} is not a path in a volume")
    if any(each.flags & ~KEPT_FLAGS or each.project > OWNER_MAX for each in files.attributes.values()):
        raise ValueError("a file has unknown flags, or its project is out of range")
    if not all(map(_is_name, files.link_targets.values())):
        raise ValueError("a symbolic link has an impossible target")
    for file in files.hollow:
        inode = file.inode
        if not file.paths or inode.mode >> 12 != 0o10 or max(inode.uid, inode.gid, inode.mtime_ns >> 31) > OWNER_MAX:
            raise ValueError("a sparse file has no path, or its mode, owner or time is out of range")
        if not all(_is_name(name) and bytes.fromhex(value).hex() == value for name, value in inode.extended.items()):
            raise ValueError("a sparse file has an impossible extended attribute")


def _is_name(text: str) -> bool:
    """Raises ValueError if no bytes stand for the text."""
    return bool(text) and b"\0" not in text.encode(errors="surrogateescape")


def _serving(saved: SavedSettings, volume: str) -> ChangeSettings:
    given = ChangeSettings(
        volume=volume,
        lease_s=saved.lease_s,
        grace_s=saved.grace_s,
        weight=saved.weight,
        threads=saved.threads,
        nfs_versions=saved.nfs_versions,
        keep_dormancy=saved.keep_dormancy,
    )
    return checked_settings(given, (), lease_s=saved.lease_s, grace_s=saved.grace_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingSteps:
    """The changes of the label, in their order. The files are restored after the first."""

    closing: ChangeSettings
    """It sets all that needs a new start of the volume, and removes the exports."""
    exports: ChangeSettings
    snapshots: ChangeSettings | None
    dropped_options: tuple[str, ...]
    """The volume has another file system, which lacks these mount options."""


def setting_steps(saved: SavedSettings, present: VolumeSettings, *, accept_risk: bool) -> SettingSteps:
    """Raises HaError if the settings do not fit the volume."""
    name, table = present.volume, exports_of(saved)
    options = [_ON_EXT4.get(each, each) if present.fstype == "ext4" else each for each in saved.mount_options]
    if table.quotas and not mount_options.enforces_projects(options):
        options.append("prjquota")
    dropped = tuple(option for option in options if mount_options.problem(present.fstype, [option]))
    kept = tuple(option for option in dict.fromkeys(options) if option not in dropped)
    serving, (clients, exports) = replace(_serving(saved, name), mount_options=kept), syntax.fields_of(table)
    with_settings(present, replace(serving, clients=clients, exports=exports, accept_risk=accept_risk))
    snapshots = None
    if present.thin and saved.snapshot_schedule is not None:
        snapshots = ChangeSettings(
            volume=name,
            snapshot_schedule=saved.snapshot_schedule and checked_schedule(saved.snapshot_schedule),
            protect_days=saved.protect_days,
            adaptive_protection=saved.adaptive_protection or None,
        )
    opening = ChangeSettings(volume=name, clients=clients, exports=exports, replaces=exports_digest((), ()))
    return SettingSteps(
        closing=replace(serving, clients=(), exports=()),
        exports=replace(opening, accept_risk=True, force=True),
        snapshots=snapshots,
        dropped_options=dropped,
    )
