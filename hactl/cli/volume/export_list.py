"""`hactl export`, and its list of the exported directories."""

from __future__ import annotations

import shlex
from collections.abc import Collection
from dataclasses import dataclass

import click

from fs.model import DEFAULT_VERSIONS, interfaces
from fs.rules import syntax
from fs.rules.table import Export
from hactl.cli import render
from hactl.cli.client import CommandGroup, named
from hactl.cli.options import VOLUME, json_option
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, VolumeStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportedTo:
    client: str
    options: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportRow:
    volume: str
    path: str
    directory: str | None
    fsid: str | None
    inherit: bool
    quota_bytes: int | None
    snapshots: str
    clients: tuple[ExportedTo, ...]
    line: str
    mount_command: str


@click.group(cls=CommandGroup, modules={"hactl.cli.volume.exports": "add set remove import"})
def export() -> None:
    """Manage the exported directories of volumes.

    A change takes effect at once and moves no volume. Clients are written as in exports(5), where a client without
    options may only read. See /usr/share/doc/hactl/manual/exports.md.
    """


@export.command("list")
@click.argument("volume", type=VOLUME, required=False)
@json_option
def export_list(volume: str | None, json_wanted: bool) -> None:
    """List the exports of one volume or of all volumes.

    The output for one volume is a file that `hactl export import` accepts.

    Example: hactl export list v1
    """
    volumes = call(GetStatus()).volumes
    render.show(*listing(volumes if volume is None else [named("volume", volume, volumes)]), json_wanted)


def listing(volumes: Collection[VolumeStatus]) -> tuple[list[ExportRow], str]:
    rows, lines = [], []
    for each in volumes:
        found = [_row(each, one) for one in syntax.table_of(each.clients, each.exports).exports]
        rows += found
        lines += [f"# volume {each.name} at {each.address}", *(row.line for row in found)]
    return rows, "\n".join(lines)


def _row(volume: VolumeStatus, one: Export) -> ExportRow:
    return ExportRow(
        volume=volume.name,
        path=one.path,
        directory=one.directory,
        fsid=one.fsid or None,
        inherit=one.inherit,
        quota_bytes=one.quota or None,
        snapshots=one.snapshots,
        clients=tuple(ExportedTo(client=rule.client, options=rule.spelled_out) for rule in one.access),
        line=syntax.line_of(one),
        mount_command=mount_command(volume.address, one.path, volume.nfs_versions) if volume.address else "",
    )


def mount_command(address: str, path: str = "/", versions: Collection[str] = DEFAULT_VERSIONS) -> str:
    """Returns the command that mounts an export on a client, quoted for a shell. Empty `versions` mean the default."""
    ip, version = interfaces(address)[0].ip, max(versions or DEFAULT_VERSIONS)
    source = shlex.quote(f"[{ip}]:{path}" if ip.version == 6 else f"{ip}:{path}")
    return f"mount -t {'nfs' if version == '3' else 'nfs4'} -o vers={version},hard {source} /mnt"
