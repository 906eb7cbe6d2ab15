"""`hactl timing`: what the configuration promises, and what past failovers predict."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.options import config_option, json_option
from hactl.cluster.history.forecast import forecast
from hactl.cluster.limits import progress_table
from hactl.config.review import mistakes
from hactl.config.settings import read_cluster
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.codec import DaemonRequest, Payload
from hactl.protocol.history import GetHistory, HistoryEntry
from hactl.protocol.status import ClusterStatus, GetStatus, VolumeStatus
from nodewatch.config.cluster import COROSYNC, ClusterConfig
from nodewatch.config.options import POWER
from nodewatch.config.timing import Timing, TimingRow
from nodewatch.ipc.details import FallbackView


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeModes(Payload):
    """A part of `NodeMetrics`. Importing the types of its other fields would prolong the command by a fifth."""

    status: ClusterStatus
    quick: Mapping[str, bool]
    fallbacks: FallbackView


class _GetModes(DaemonRequest[NodeModes]):
    VERB = "metrics"


@click.command()
@config_option
@json_option
def timing(config: Path, json_wanted: bool) -> None:
    """Show the best and worst case of each failover phase.

    The times are calculated from the configuration. If hactld is running, the table also estimates from past failovers
    when the last client of each volume would have recovered. It then also shows which nodes are in patient mode, and
    how often this node fell back to it.
    """
    cluster = read_cluster(config)
    for mistake in mistakes(cluster):
        click.echo(f"warning: {config}: {mistake}", err=True)
    rows = timing_rows(cluster)
    with suppress(HaError):
        rows += client_rows(call(GetStatus(), 2.0).volumes, call(GetHistory(), 5.0))
    with suppress(HaError):
        rows += mode_rows(cluster.timing, call(_GetModes(), 2.0))
    render.show(rows, render.table("phase best_ms worst_ms because", rows), json_wanted)


def timing_rows(cluster: ClusterConfig) -> list[TimingRow]:
    """With corosync, for the values that it runs with: its file may say something else."""
    further = progress_table(cluster.silence_ms, cluster.timing.daemon_hang_ms)
    if cluster.watchdog_fences:
        further += cluster.timing.fencing_table()
    if POWER in cluster.fencing.levels:
        further += cluster.timing.power_table(max(agent.timeout_s for agent in cluster.fencing.agents))
    if cluster.engine != COROSYNC:
        return cluster.timing.table(witness=bool(cluster.witness)) + further
    from nodewatch.engines import corosync  # It would double the time of this command for the built-in engine.
    from nodewatch.engines._cpg import read_facts
    from nodewatch.engines._interface import EngineUnreachable

    try:
        totem = read_facts().totem
    except EngineUnreachable as away:
        totem = corosync.recommended()
        click.echo(f"{away}. The table is for token {totem.token}, which `hactl corosync-conf` writes.", err=True)
    for broken in corosync.violations(cluster.timing, totem):
        click.echo(f"hactl-nodewatch will not run with these values: {broken}", err=True)
    return corosync.table(cluster.timing, totem) + further


def mode_rows(timing: Timing, node: NodeModes) -> Iterator[TimingRow]:
    """A row for the mode that the nodes are in now."""
    fallbacks = node.fallbacks
    patient = [name for name, quick in node.quick.items() if not quick]
    because = f"patient: {', '.join(patient)}" if patient else "all nodes are quick"
    because += f"; fallbacks of {node.status.me} to patient mode: {sum(fallbacks.counts.values())}"
    if fallbacks.cause:
        because += f", for {fallbacks.total_ms / 1000:.0f} s in all (the last one: {fallbacks.cause})"
    best_ms = timing.guard_ms - timing.quick_saves_ms if len(patient) < len(node.quick) else timing.guard_ms
    yield TimingRow("node lease ends, as of now", best_ms, timing.guard_ms if patient else best_ms, because)


def client_rows(volumes: Sequence[VolumeStatus], takeovers: Sequence[HistoryEntry]) -> Iterator[TimingRow]:
    """A row for each served volume, for the number of clients that it has now."""
    for volume in volumes:
        if (nfs := volume.nfs) is None or not nfs.known:
            continue
        found = forecast(takeovers, volume.name, nfs.known, nfs.states, volume.replay_ms, volume.next)
        if found is not None:
            journal = (
                f". Worst: the journal is full ({found.full_journal_ms:.0f} ms), and"
                if volume.replay_ms is None
                else f", with {volume.replay_ms} ms for the journal. Worst:"
            )
            yield TimingRow(
                phase=f"clients of {volume.name} are back",
                best_ms=round(found.back_ms),
                worst_ms=round(found.back_ms + found.full_journal_ms + volume.lease_s * 1000 * 2 / 3),
                because=f"{nfs.known} clients, {nfs.states} opens and locks; from {found.takeovers} failovers on "
                f"record{journal} an idle client without hactl-clerk renews its NFS lease after 2/3 of lease_s",
            )
