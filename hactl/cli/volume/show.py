"""`hactl volume list` and `show`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta

import click

from fs.rules.access import as_chosen
from hactl.cli import render
from hactl.cli.client import harmless, named
from hactl.cli.options import VOLUME, json_option
from hactl.config.notation import size_text
from hactl.local_disks.requests import GetDisks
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

_EXPORTS_NAMED = 6


@click.command("list")
@json_option
def volume_list(json_wanted: bool) -> None:
    """List the volumes with their primaries and next nodes."""
    each = call(GetStatus()).volumes
    render.show(each, render.volumes(each), json_wanted)


@click.command("show")
@click.argument("name", type=VOLUME)
@click.option("--verbose", "-v", is_flag=True, help="Show every field of the JSON, such as the UUID and the epoch.")
@json_option
def volume_show(name: str, verbose: bool, json_wanted: bool) -> None:
    """Show the state, space, disks and settings of one volume."""
    state, one = look(name)
    if verbose or json_wanted:
        render.show(one, describe(one), json_wanted)
        return
    disks = call(GetDisks()) if one.hosts else ()
    names = {disk.wwid: f"{disk.node}:{disk.device}" for disk in disks if disk.node and disk.device}
    render.show(one, summarize(one, state, names), json_wanted)


def look(name: str) -> tuple[ClusterStatus, VolumeStatus]:
    """The whole cluster, and this volume."""
    state = call(GetStatus())
    return state, named("volume", name, state.volumes)


def summarize(volume: VolumeStatus, state: ClusterStatus, names: Mapping[str, str]) -> str:
    """Leaves out what does not apply. `names` has the local disks as they are written in commands, by WWID."""
    problems = [each for each in state.problem_details if each.volume == volume.name]
    exports = ["/"] * bool(volume.clients) + [line.split()[0] for line in volume.exports]
    more = f"and {len(exports) - _EXPORTS_NAMED} more" if exports[_EXPORTS_NAMED:] else ""
    settings = (
        f"NFS {', '.join(volume.nfs_versions)}" if volume.nfs_versions else "",
        f"mount options {','.join(volume.mount_options)}" if volume.mount_options else "",
        f"only on {', '.join(volume.nodes)}" if volume.nodes else "",
        f"NFS lease {volume.lease_s} s; grace period {volume.grace_s} s",
    )
    snapshots = render.snapshot_summary(volume, with_free=False).split("; ") if volume.snapshots else []
    schedule = [f"the schedule is {volume.snapshot_schedule}"] if volume.snapshot_schedule else []
    fields = {
        "name": [volume.name],
        "state": [volume.state + (f" on {volume.server}" if volume.server else "")],
        "next": [volume.next or "no other node is ready"] if volume.server else [],
        "address": [volume.address],
        "clients": [render.plain([as_chosen(rule) for rule in volume.clients])] if volume.clients else [],
        "exports": [" ".join([*exports[:_EXPORTS_NAMED], more]).strip()] if exports else [],
        "nfs": [*_clients(volume.nfs)] if volume.nfs else [],
        "space": [_space(volume.space)] if volume.space else [],
        "snapshots": ["; ".join(snapshots[at : at + 2]) for at in range(0, len(snapshots), 2)] + schedule,
        "backups": _backups(volume),
        "disks": [*_disks(volume, names)],
        "copy": [_copy(volume.copy)] if volume.copy else [],
        "comparison": [*_comparison(volume.comparison)] if volume.comparison else [],
        "unreadable": [block.owner for block in volume.unreadable],
        "change": [*_change(volume.change)] if volume.change else [],
        "settings": ["; ".join(filter(None, settings))],
        "accepted risk": [volume.risk] if volume.risk else [],
        "problems": [f"{each.text}; next: {each.step}" for each in problems] or [*volume.problems] or ["none"],
    }
    return _aligned({key: lines for key, lines in fields.items() if lines})


def _disks(volume: VolumeStatus, names: Mapping[str, str]) -> Iterator[str]:
    sick = {leg.wwid: f"{leg.reason} ({leg.action})" for leg in volume.sick_legs}
    for disk in sorted(volume.disks, key=lambda disk: disk.state == "witness"):
        role = "mirror witness" if disk.state == "witness" else disk.state
        facts = role, "unreachable" if disk.reachable is False else "", sick.get(disk.wwid, "")
        yield f"{names.get(disk.wwid) or disk.node or disk.wwid}: {', '.join(filter(None, facts))}"
    if not volume.disks:
        yield from _on_nodes(volume.devices)


def _backups(volume: VolumeStatus) -> list[str]:
    return [f"{kind}: {render.utc(unix_s) if unix_s else 'never'}" for kind, unix_s in volume.backups.items()]


def describe(volume: VolumeStatus) -> str:
    """Has every field of the JSON, with nested objects in words."""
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
        "backups": _backups(volume),
        "devices": _on_nodes(volume.devices),
        "change": [*_change(volume.change)] if volume.change else [],
        "phases": ["; ".join(_on_nodes(volume.phases))],
        "problems": [*volume.problems],
    }
    values = dict.fromkeys(("name", "state", "server")) | encode(volume)
    return _aligned({key: in_words.get(key, [render.plain(value)]) for key, value in values.items()})


def _aligned(fields: Mapping[str, Sequence[str]]) -> str:
    """A field with several statements continues on further lines."""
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
    listed = ", ".join(f"{name} {size_text(amount)}" for name, amount in parts.items() if amount or name == "free")
    return f"{size_text(space.size_bytes)}: {listed}"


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
