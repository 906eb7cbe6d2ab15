"""`hactl volume survey`, and what `hactl volume adopt` does with its result."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import click

from fs.adoption.old_exports import OldExports
from fs.adoption.old_settings import Cutover, ServerSettings
from fs.adoption.survey import SCRIPT, ServerSurvey
from fs.model import interfaces
from fs.mount.superblock import SuperBlock
from fs.rules import syntax
from hactl.cli.client import Exit, fail
from hactl.cli.options import say, warn
from hactl.cli.volume.exports import FILE_BYTES_MAX
from hactl.protocol.changes import ChangeSettings
from hactl.volume.offline.adopt import groups_on_this_node


@click.command("survey")
def volume_survey() -> None:
    """Print a script that describes an NFS server for adoption.

    Run the script as root on the old server while it still serves, and give its output to `hactl volume adopt
    --survey`. The script changes nothing, and does not need hactl there.

    The procedure: /usr/share/doc/hactl/manual/migrate.md
    """
    click.echo(SCRIPT, nl=False)


@contextmanager
def file_of(option: str, path: Path) -> Iterator[str]:
    """Yields the text of a file. A ValueError in the block ends the command."""
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    try:
        if len(data) > FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {FILE_BYTES_MAX >> 20} MiB")
        yield syntax.decoded(data)
    except ValueError as error:
        fail(f"{option}: {error}. Nothing was changed", Exit.USAGE)


def carry_over(
    path: Path, found: SuperBlock, given: ChangeSettings, *, scope: str | None, old_lease_s: int | None
) -> Cutover:
    """Takes from the survey whatever the command line has left open."""
    with file_of("--survey", path) as text:
        survey = ServerSurvey.parse(text)
        exports = OldExports(survey, found.uuid)
    warn(*exports.imported.warnings)
    old = ServerSettings.like(survey, exports, found.fstype)
    new = replace(
        old,
        scope=scope or old.scope,
        nfs_versions=given.nfs_versions or old.nfs_versions,
        mount_options=old.mount_options if given.mount_options is None else given.mount_options,
        threads=given.threads or old.threads,
        old_lease_s=old_lease_s or old.old_lease_s,
    )
    assert given.address is not None and given.lease_s is not None, "the command requires one, and has a default"
    return Cutover(
        survey=survey,
        exports=exports,
        new=new,
        addresses=[str(each.ip) for each in interfaces(given.address)],
        lease_s=given.lease_s,
        grace_s=given.grace_s or given.lease_s,
        groups_of=groups_on_this_node,
    )


def completed(given: ChangeSettings, cutover: Cutover) -> ChangeSettings:
    new, exports = cutover.new, cutover.exports.imported
    if "3" in new.nfs_versions and any(rule.kerberos or rule.tls for each in exports.exports for rule in each.access):
        what = "hactl cannot combine NFSv3 with Kerberos or TLS, which the exports have"
        fail(f"{what}: remount all NFSv3 clients, and give --nfs-versions without 3. Nothing was changed", Exit.USAGE)
    return replace(
        given,
        exports=exports.entries,
        nfs_versions=new.nfs_versions,
        mount_options=new.mount_options,
        threads=new.threads,
    )


def require_consent(cutover: Cutover, accepted: Collection[str]) -> None:
    """Prints what is kept and what differs. Ends the command if access would change without consent."""
    survey, new, differences = cutover.survey, cutover.new, cutover.differences()
    kept = [f"NFS {','.join(new.nfs_versions)}", f"{new.threads} threads", *["manage_gids"] * survey.manages_gids]
    kept += [f"the mount options {','.join(new.mount_options)}"] * bool(new.mount_options)
    say(f"{survey.name} was surveyed at {survey.date}; the volume gets {', '.join(kept)}")
    for text, change in differences:
        say(f"changes access ({change}): {text}" if change else f"differs: {text}")
    if refused := sorted({change for _, change in differences if change and change not in accepted}):
        flags = " ".join(f"--accept-change {change}" for change in refused)
        what = "the adoption would change what clients can access, as listed above"
        fail(f"{what}. Correct that and repeat the survey, or add {flags}. Nothing was changed", Exit.REFUSED)
