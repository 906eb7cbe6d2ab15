"""Text for people, from the replies of hactld."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from hactl.cli.client import harmless
from hactl.cli.output import show as show
from hactl.cli.show.problems import elsewhere, line
from hactl.problems.incidents import Incident, Symptom, incidents
from hactl.protocol.codec import encode
from hactl.protocol.status import UNREACHABLE, NodeStanding, VolumeState, Wanted

if TYPE_CHECKING:
    from hactl.protocol.history import ClusterEvent, HistoryEntry
    from hactl.protocol.node_details import NodeDetail
    from hactl.protocol.placement import Explanation, Succession
    from hactl.protocol.status import (
        ClusterStatus,
        ComparisonStatus,
        LogLine,
        MemberStatus,
        VolumeStatus,
        WitnessStatus,
    )


def table(keys: str, rows: Iterable[object]) -> str:
    """A column for each of these keys of the rows' JSON, under its name."""
    columns = keys.split()
    heading = [key.upper().replace("_", " ") for key in columns]
    cells = [heading, *[[harmless(plain(row.get(key)), keep="") for key in columns] for row in map(encode, rows)]]
    widths = [max(len(text) for text in column) for column in zip(*cells, strict=True)]
    lines = ["  ".join(text.ljust(width) for text, width in zip(row, widths, strict=True)) for row in cells]
    return "\n".join(line.rstrip() for line in lines)


def plain(value: object) -> str:
    """A value of any JSON type on one line; "-" if it is empty."""
    if isinstance(value, dict):
        return ", ".join(f"{key}={part}" for key, part in value.items()) or "-"
    if isinstance(value, list | tuple):
        return "; ".join(str(part) for part in value) or "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "-" if value in (None, "") else str(value)


def status(state: ClusterStatus, *, verbose: bool = False) -> str:
    """The whole cluster; what is wrong comes last, where the eye stays."""
    term = f" (term {state.term})" if verbose else ""
    watchdog = f" (watchdog {'off' if state.watchdog is None else 'on'})" if verbose else ""
    risks = [harmless(f"volume {row.name}: {_risk(row)}", keep="") for row in state.volumes if row.risk]
    found = incidents(state.problem_details)
    sections = {
        "Accepted risks:": risks,
        "Warnings:": [_incident(incident, verbose=verbose) for incident in found if not incident.worst.fails_check],
        "Wrong:": [_incident(incident, verbose=verbose) for incident in found if incident.worst.fails_check],
    }
    is_lacking = state.missing_volumes and not state.volumes
    listed = "no node reports a volume" if is_lacking else volumes(state.volumes, brief=not verbose)
    parts = [
        f"cluster {state.cluster}   leader {plain(state.leader)}{term}   "
        f"quorum {'yes' if state.quorum else 'NO'}   seen from {state.me}{watchdog}",
        "\n".join([listed, *reclaiming(state.volumes), *delaying(state.volumes)]),
        *[f"volume {each.name}: {each.change.what}" for each in state.volumes if each.change],
        *[f"volume {each.name}: its data is on both {' and '.join(each.data_on)}" for each in _mirrored(state)],
        *[f"volume {each.name}: {text}" for each in state.volumes if (text := comparing(each.comparison))],
        *[f"volume {volume.name}: {snapshot_summary(volume)}" for volume in state.volumes if volume.snapshots],
        nodes(state, brief=not verbose),
        *([witness(state.witness)] if state.witness else []),
        *("\n  ".join([heading, *lines]) for heading, lines in sections.items() if lines),
        *([] if found else [elsewhere(state) or "Nothing is wrong."]),
    ]
    return "\n\n".join(parts)


def _incident(incident: Incident, *, verbose: bool) -> str:
    """The consequences are indented below their cause."""
    return "\n    ".join(_symptom(symptom, verbose=verbose) for symptom in (incident.cause, *incident.consequences))


def _symptom(symptom: Symptom, *, verbose: bool) -> str:
    problem = symptom.problem
    since = f" since {utc(problem.since_unix_s)}" if problem.since_unix_s else ""
    details = f"\n      {problem.code}, {problem.severity}{since}; see docs/{problem.runbook}"
    return line(symptom) + (harmless(details) if verbose else "")


def _mirrored(state: ClusterStatus) -> list[VolumeStatus]:
    """The label of a volume that is down may be outdated, as it is after a restore."""
    known = (volume for volume in state.volumes if volume.state != VolumeState.DOWN)
    return [volume for volume in known if len(volume.data_on) == 2 and not volume.needs]


def comparing(comparison: ComparisonStatus | None) -> str | None:
    if comparison is None or comparison.percent is None:
        return None
    work = "the first comparison" if comparison.equalizing else "a comparison"
    return f"{work} of its legs is running: {compared(comparison.percent, comparison.left_s)}"


def compared(percent: int, left_s: int | None) -> str:
    left = "" if not left_s else f"{left_s // 3600} h" if left_s % 3600 == 0 else f"{left_s // 60} min"
    return f"{percent}% is compared" + (left and f", about {left} left")


def snapshot_summary(volume: VolumeStatus, *, with_free: bool = True) -> str:
    if (pool := volume.snapshots) is None:
        return "-"
    they_use = "1 snapshot uses" if pool.count == 1 else f"{pool.count} snapshots use"
    free = f", and {pool.free_bytes / 2**30:.2f} GiB are free" if with_free else ""
    parts = (
        f"{they_use} {pool.used_bytes / 2**30:.2f} GiB{free}",
        f"{pool.protected} protected" if pool.protected else "",
        "" if pool.history_days is None else f"{_days(pool.history_days)} of changes fit",
        "" if pool.full_in_days is None else f"it will be full in {_days(pool.full_in_days)}",
        "" if pool.metadata_percent is None else f"the metadata is {pool.metadata_percent} % full",
        "" if volume.snapshot_age_s is None else f"the newest is {timedelta(seconds=volume.snapshot_age_s)} old",
        f"space last ran out on {utc(pool.evicted_unix_s)}" if pool.evicted_unix_s else "",
        "" if volume.snapshot_schedule else "there is no schedule",
    )
    return "; ".join(filter(None, parts))


def _days(count: int) -> str:
    return {0: "less than a day", 1: "1 day"}.get(count, f"{count} days" if count <= 365 else "more than a year")


def utc(unix_s: int) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d at %H:%M} UTC"


def _risk(volume: VolumeStatus) -> str:
    return f"its storage fails requirements ({volume.risk}); for the risk, see docs/manual/checks.md"


def volumes(rows: Sequence[VolumeStatus], *, brief: bool = False) -> str:
    if not rows:
        return "no volumes; add one with `hactl volume add NAME DISK --address …`"
    shown = [encode(row) | {"volume": row.name, "state": row.state.replace(VolumeState.DOWN, "DOWN")} for row in rows]
    if brief:
        return table("volume state primary next address", (row | {"primary": row["server"]} for row in shown))
    return table("volume state server epoch key next address", shown)


def reclaiming(rows: Sequence[VolumeStatus]) -> list[str]:
    """After a takeover: how far its clients are."""
    lines = []
    for row in rows:
        if row.state == VolumeState.RECLAIMING and (nfs := row.nfs) and nfs.known:
            had = f" of {nfs.states_before}" if nfs.states_before else ""
            lines.append(
                f"  {row.name}: {nfs.back} of {nfs.known} clients are back, with {nfs.states}{had} opens "
                f"and locks; the grace period ends within {nfs.grace_left_s} s"
            )
            if left := nfs.known - nfs.back:
                names = ", ".join(nfs.awaited) + (", ..." if left > len(nfs.awaited) else "")
                lines.append(f"  awaited: {names}. If one is dead: `hactl client evict {row.name} CLIENT`")
        if row.nfs and row.nfs.lock_grace_left_s:
            silent = f"; no answer from {', '.join(row.nfs.unnotified)}" if row.nfs.unnotified else ""
            lines.append(
                f"  {row.name}: NFSv3 clients may reclaim their locks for about {row.nfs.lock_grace_left_s} s more, "
                f"and new locks of all NFS versions wait{silent}"
            )
    return lines


def delaying(rows: Sequence[VolumeStatus]) -> list[str]:
    """Idle clients that would slow a failover. That is normal for some applications, so it is not a problem."""
    return [
        f"  {row.name}: a failover may take several seconds longer, because {reason}"
        for row in rows
        for reason in (row.nfs.delaying if row.nfs else ())
    ]


def nodes(state: ClusterStatus, details: bool = False, *, brief: bool = False) -> str:
    """Every revoked node is fenced by reservation, so the brief table has that column only for further levels."""
    shown = []
    for row in state.nodes:
        cells = encode(row) | {"node": row.name, "links": " ".join(row.links), "ready": _ready(row, state)}
        if not row.reachable:
            cells |= {"daemon": "unknown", "state": UNREACHABLE if brief else row.state}
        shown.append(cells)
    columns = "node state daemon ready" if brief else "node number state daemon ready"
    fenced = " fenced" if any(len(row.fenced or ()) > brief for row in state.nodes) else ""
    return table(columns + fenced + (" links config_version" if details else ""), shown)


def drained(text: str) -> str:
    """The history and the placement call a drained node "on standby", which other products say of a backup node."""
    return text.replace("on standby", "drained")


def _ready(node: MemberStatus, state: ClusterStatus) -> bool | str:
    """Names the exceptions if the node is ready for some volumes. `ready` in the JSON means ready for all of them."""
    seen = [row for row in state.volumes if row.wanted == Wanted.STARTED and node.name in row.phases]
    seen = [row for row in seen if row.is_meant_for(node.name)]
    excepted = [row.name for row in seen if node.name not in (row.server, *row.ready)]
    works = (node.state, node.daemon) == (NodeStanding.ALIVE, "ok") and not (node.standby or node.unfit)
    if node.ready or not works or len(excepted) in (0, len(seen)):
        return node.ready
    return f"except for {', '.join(excepted) if len(excepted) <= 3 else f'{len(excepted)} volumes'}"


def node(one: NodeDetail) -> str:
    """Everything about one node: verdicts in words, then its links."""
    lines = [
        f"node {one.name} (number {one.number})   {one.state}   seen from {one.seen_from} {one.seen_ms_ago} ms ago\n",
        *one.verdicts,
        f"generation {one.generation}" + (f", round trip {one.rtt_ms:g} ms" if one.rtt_ms else ""),
        *[f"not ready: {reason}" for reason in one.reasons],
        *[f"volume {volume}: {phase}" for volume, phase in one.volumes.items()],
    ]
    links = table("link from address state heard_ms_ago rtt_ms loss_percent hears_us why", one.links)
    return "\n  ".join(lines) + f"\n\n{links}"


def witness(shown: WitnessStatus) -> str:
    used = f"used by {', '.join(shown.used_by)}" if shown.used_by else "not in use"
    return f"witness  {used}\n{table('wwid device reachable epoch claimed_by why', shown.luns)}"


def placed(volume: Succession, last: HistoryEntry | None) -> str:
    """Why a volume is where it is, and which node is next. `last` is its last takeover."""
    server = volume.server
    lines = [f"volume {volume.volume} is served by {server}" if server else f"volume {volume.volume}: NOT SERVED"]
    if last is not None:
        when = datetime.fromtimestamp(last.unix_ms / 1000)
        result = "" if last.verdict == "serving" else " FAILED"
        cause = drained(last.cause)
        lines.append(f"last failover or move{result}: {when:%Y-%m-%d %H:%M:%S}, by {last.to}: {cause} ({last.id})")
    for number, each in enumerate(volume.others, 1):
        why = f"cannot take it: {drained(each.cannot)}" if each.cannot else "could take it now"
        why += f"; it ranks above the next node because {each.before}" if each.before else ""
        lines.append(f"{'-' if each.cannot else number}  {each.node} {why}")
    return "\n  ".join(lines)


def without(found: Explanation, lost: Iterable[str]) -> str:
    """What would happen if these nodes failed."""
    lines = [f"If {' and '.join(lost)} lost power now:"]
    if found.votes_left < found.votes_needed:
        what = f"votes left: {found.votes_left}, needed: {found.votes_needed}"
        if found.cannot_vote and found.votes_left + len(found.cannot_vote) >= found.votes_needed:
            unable = ", ".join(found.cannot_vote)
            return f"{lines[0]}\n  NO VOLUME could fail over, because {unable} cannot vote: {what}"
        return f"{lines[0]}\n  NO VOLUME would be served: {what}"
    for each in found.after_loss:
        waits = f", but not immediately: {each.waits}" if each.waits else ""
        lines.append(f"{each.volume} would go to {each.to or 'NO NODE'}{waits}")
    return "\n  ".join(lines if found.after_loss else [*lines, "no volume would move"])


def event(entry: ClusterEvent | LogLine) -> str:
    when = datetime.fromtimestamp(entry.unix_ms / 1000)
    return f"{when:%H:%M:%S}.{entry.unix_ms % 1000:03d}  {harmless(entry.text, keep='')}"
