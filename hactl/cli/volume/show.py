"""`hactl volume list` and `show`. The latter has one field of the JSON on each line, with nested objects in words."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta

import click

from fs.rules.access import as_chosen
from hactl.cli import render
from hactl.cli.client import harmless, named
from hactl.cli.options import VOLUME, json_option
from hactl.protocol.client import call
from hactl.protocol.codec import encode
from hactl.protocol.status import (
    ClusterStatus,
    ComparisonStatus,
    CopyStatus,
    GetStatus,
    LunChangeStatus,
    NfsStatus,
    SpaceStatus,
    VolumeStatus,
)


@click.command("list")
@json_option
def volume_list(json_wanted: bool) -> None:
    """List the volumes with their primaries and next nodes."""
    each = call(GetStatus()).volumes
    render.show(each, render.volumes(each), json_wanted)


@click.command("show")
@click.argument("name", type=VOLUME)
@json_option
def volume_show(name: str, json_wanted: bool) -> None:
    """Show all settings and the state of one volume."""
    one = look(name)[1]
    render.show(one, describe(one), json_wanted)


def look(name: str) -> tuple[ClusterStatus, VolumeStatus]:
    """The whole cluster, and this volume."""
    state = call(GetStatus())
    return state, named("volume", name, state.volumes)


def describe(volume: VolumeStatus) -> str:
    """A field with several statements continues on further lines."""
    in_words = {
        "clients": [render.plain([as_chosen(rule) for rule in volume.clients])],
        "exports": [*volume.exports],
        "nfs": [*_clients(volume.nfs)] if volume.nfs else [],
        "mirror": [f"{wwid}: {state}" for wwid, state in volume.mirror.items()],
        "hosts": [f"{wwid}: {node}" for wwid, node in volume.hosts.items()],
        "disks": [f"{disk.node or disk.wwid}: {disk.state}" for disk in volume.disks],
        "space": [_space(volume.space)] if volume.space else [],
        "copy": [_copy(volume.copy)] if volume.copy else [],
        "sick_legs": [f"{leg.node or leg.wwid}: {leg.reason} ({leg.action})" for leg in volume.sick_legs],
        "unreadable": [block.owner for block in volume.unreadable],
        "comparison": [*_comparison(volume.comparison)] if volume.comparison else [],
        "snapshots": [render.snapshot_summary(volume)],
        "backups": [f"{kind}: {render.utc(unix_s) if unix_s else 'never'}" for kind, unix_s in volume.backups.items()],
        "devices": _on_nodes(volume.devices),
        "change": [*_change(volume.change)] if volume.change else [],
        "phases": ["; ".join(_on_nodes(volume.phases))],
        "problems": [*volume.problems],
    }
    values = dict.fromkeys(("name", "state", "server")) | encode(volume)
    fields = {key: in_words.get(key, [render.plain(value)]) for key, value in values.items()}
    width = max(map(len, fields))
    return "\n".join(
        f"{'' if number else key:{width}}  {harmless(line, keep='')}"
        for key, lines in fields.items()
        for number, line in enumerate(lines or ["-"])
    )


def _on_nodes(values: Mapping[str, str]) -> list[str]:
    """Names all nodes with the same value together."""
    nodes: dict[str, list[str]] = {}
    for node, value in values.items():
        nodes.setdefault(value, []).append(node)
    return [f"{value} on {', '.join(names)}" for value, names in nodes.items()]


def _clients(nfs: NfsStatus) -> Iterator[str]:
    states = "1 open or lock" if nfs.states == 1 else f"{nfs.states} opens and locks"
    if nfs.grace_left_s or nfs.back < nfs.known:
        before = f" ({nfs.states_before} before the failover)" if nfs.states_before else ""
        yield f"{nfs.back} of {nfs.known} clients are back, with {states}{before}"
    elif nfs.known:
        yield f"{'1 client is' if nfs.known == 1 else f'{nfs.known} clients are'} connected, with {states}"
    else:
        yield "no NFSv4 client is connected"
    if nfs.grace_left_s:
        yield f"the grace period ends within {nfs.grace_left_s} s"
    if nfs.awaited:
        more = ", ..." if nfs.known - nfs.back > len(nfs.awaited) else ""
        yield f"the server waits for {', '.join(nfs.awaited)}{more}"
    if nfs.lock_grace_left_s:
        yield f"NFSv3 clients may reclaim their locks for about {nfs.lock_grace_left_s} s more"
    if nfs.unnotified:
        yield f"these NFSv3 hosts have not answered the request to reclaim: {', '.join(nfs.unnotified)}"
    for reason in nfs.delaying:
        yield f"a failover may take several seconds longer, because {reason}"


def _space(space: SpaceStatus) -> str:
    parts = {"files": space.files_bytes, "snapshots": space.snapshots_bytes, "free": space.free_bytes}
    listed = ", ".join(f"{name} {amount / 2**30:.2f}" for name, amount in parts.items())
    return f"{space.size_bytes / 2**30:.2f} GiB: {listed}"


def _copy(copy: CopyStatus) -> str:
    left = "" if copy.left_s is None else f", which takes about {timedelta(seconds=copy.left_s)}"
    speed = f"{copy.bytes_per_s / 1e6:.1f} MB/s"
    return f"{copy.percent}% is copied; {copy.left_bytes / 1e6:.0f} MB remain at {speed}{left}"


def _comparison(comparison: ComparisonStatus) -> Iterator[str]:
    if comparison.equalizing:
        yield f"the unused blocks of the new legs are being made equal: {comparison.percent or 0}%"
    elif comparison.percent is not None:
        yield f"{comparison.percent}% is compared"
    if comparison.ended_unix_s:
        found = "different" if comparison.differing_bytes else "identical"
        yield f"the legs were {found} on {datetime.fromtimestamp(comparison.ended_unix_s, UTC):%Y-%m-%d}"
    days = comparison.every_days
    yield f"the legs are compared every {days} days" if days else "there is no schedule"


def _change(change: LunChangeStatus) -> Iterator[str]:
    yield change.what
    if change.next is not None:
        yield f"it continues with a move{f' to {change.next[0]}' if change.next else ', for which no node is ready'}"
