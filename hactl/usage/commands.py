"""`hactl volume usage` and `hactl volume quota`."""

from __future__ import annotations

import pwd
import re
from contextlib import suppress
from dataclasses import replace

import click

from fs.rules.syntax import checked_quota
from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME, json_option, whole_seconds
from hactl.cli.volume.show import look
from hactl.config.notation import size_text
from hactl.protocol.client import call
from hactl.usage.requests import COUNT_MAX_S, FILES_MAX, UID_MAX, GetUsage, SetUserQuota, UsageRow, VolumeUsage


@click.command("usage")
@click.argument("name", type=VOLUME)
@click.option(
    "--count-for",
    "count_s",
    type=whole_seconds(0, COUNT_MAX_S),
    default=10,
    show_default=True,
    help="Most seconds to spend on counting the files of exports without a quota.",
)
@json_option
def volume_usage(name: str, count_s: int, json_wanted: bool) -> None:
    """List the space, files and limits of each export and user.

    Users are listed if the volume has the mount option usrquota. A figure with > is a lower bound, because not all
    files were counted.

    Example: hactl volume usage v1
    """
    look(name)
    found = call(GetUsage(volume=name, count_s=count_s))
    rows = sorted(map(_with_user_name, found.rows), key=lambda row: (row.kind, -row.used_bytes, row.name))
    usage = replace(found, rows=tuple(rows))
    render.show(usage, describe(usage), json_wanted)


def _with_user_name(row: UsageRow) -> UsageRow:
    with suppress(KeyError):
        return row if row.uid is None else replace(row, name=pwd.getpwuid(row.uid).pw_name)
    return row


def describe(usage: VolumeUsage) -> str:
    exports, users = ([_cells(row) for row in usage.rows if row.kind == kind] for kind in ("export", "user"))
    free = f"{size_text(usage.free_bytes)} of {size_text(usage.size_bytes)} and {usage.files_free} inodes are free"
    notes = [
        f"the quota of {row.name} takes effect when all its files are counted"
        for row in usage.rows
        if row.limit_bytes and not row.complete
    ]
    if any(not (row.complete or row.limit_bytes) for row in usage.rows):
        notes.append("the time did not suffice to count all files; raise --count-for")
    if not usage.limits_users:
        notes.append("users have no limits, because the volume lacks the mount option usrquota")
    parts = (
        f"volume {usage.volume}: {free}",
        render.table("export used quota full files", exports) if exports else "",
        render.table("user uid used quota full files file_quota", users) if users else "",
        "\n".join(notes),
    )
    return "\n\n".join(filter(None, parts))


def _cells(row: UsageRow) -> dict[str, object]:
    bound = "" if row.complete else ">"
    limited = ((row.used_bytes, row.limit_bytes), (row.files, row.limit_files))
    percent = max((100 * used // limit for used, limit in limited if limit), default=None)
    return {
        row.kind: row.name,
        "uid": row.uid,
        "used": bound + size_text(row.used_bytes),
        "quota": row.limit_bytes and size_text(row.limit_bytes),
        "full": None if percent is None else f"{bound}{percent} %",
        "files": f"{bound}{row.files}",
        "file_quota": row.limit_files,
    }


@click.command("quota")
@click.argument("name", type=VOLUME)
@click.argument("user")
@click.argument("size", required=False)
@click.option("--files", type=click.IntRange(0, FILES_MAX), help="Most files and directories; 0 removes this limit.")
@changing
def volume_quota(name: str, user: str, size: str | None, files: int | None) -> None:
    """Limit the space or the files of a user.

    USER is a name that this node knows, or a numeric user ID. SIZE is such as 500M or 20G, and `none` removes the
    limit. A limit that is not given stays. The volume needs the mount option usrquota.

    Example: hactl volume quota v1 alice 20G
    """
    if size is None and files is None:
        fail("give a size, or --files. Nothing was changed", Exit.USAGE)
    try:
        size_bytes = None if size is None else checked_quota(size)
    except ValueError as error:
        fail(f"{error}. Nothing was changed", Exit.USAGE)
    uid = _uid_of(user)
    look(name)
    limits = [] if size_bytes is None else [size_text(size_bytes) if size_bytes else "any amount of space"]
    limits += [] if files is None else [f"{files or 'any number of'} files"]
    result = f"user {user} may use {' and '.join(limits)} on volume {name}"
    if not call(SetUserQuota(volume=name, uid=uid, size_bytes=size_bytes, files=files)).changed:
        unchanged(result)
    click.echo(result)


def _uid_of(user: str) -> int:
    try:
        uid = int(user) if re.fullmatch(r"[0-9]{1,20}", user) else pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        fail(f"this node knows no user {user!r}; give the numeric ID. Nothing was changed", Exit.USAGE)
    if not 0 < uid <= UID_MAX:  # ext4 exempts root, and XFS takes root's limits as the default for all users.
        fail(f"only the user IDs from 1 to {UID_MAX} can have a quota. Nothing was changed", Exit.USAGE)
    return uid
