"""Commands on the cluster as a whole: what its timing promises, fence a node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from hactl.cli import render
from hactl.cli.client import ask, find, wait_until
from hactl.cli.options import NODE, config_option, json_option
from hactl.cluster.forecast import forecast
from hactl.cluster.levels import CONFIRMED, Level
from hactl.cluster.placement import progress_table
from hactl.config.settings import read_cluster
from hactl.errors import HaError
from nodewatch.config.cluster import COROSYNC, ClusterConfig
from nodewatch.config.options import LEVELS, POWER
from nodewatch.config.timing import TimingRow
from nodewatch.engines import corosync
from nodewatch.engines._cpg import read_facts
from nodewatch.engines._interface import EngineUnreachable


@click.command()
@config_option
@json_option
def timing(config: Path, json_wanted: bool) -> None:
    """Best and worst case of each phase of a takeover, calculated from the configuration.

    If hactld answers, also when the last client of each volume would be back, from the takeovers on record.
    """
    rows = [asdict(row) for row in timing_rows(read_cluster(config))]
    with suppress(HaError):
        rows += [asdict(row) for row in client_rows(ask("status", 2.0)["volumes"], ask("history", 5.0))]
    render.show(rows, render.table("phase best_ms worst_ms because", rows), json_wanted)


def timing_rows(cluster: ClusterConfig) -> list[TimingRow]:
    """With corosync, for the values that it runs with: its file may say something else."""
    further = progress_table()
    if cluster.watchdog_fences:
        further += cluster.timing.fencing_table()
    if POWER in cluster.fencing.levels:
        further += cluster.timing.power_table(max(agent.timeout_s for agent in cluster.fencing.agents))
    if cluster.engine != COROSYNC:
        return cluster.timing.table() + further
    try:
        totem = read_facts().totem
    except EngineUnreachable as away:
        totem = corosync.recommended()
        click.echo(f"{away}. The table is for token {totem.token}, which `hactl corosync-conf` writes.", err=True)
    for broken in corosync.violations(cluster.timing, totem):
        click.echo(f"node watch will not run with this: {broken}", err=True)
    return corosync.table(cluster.timing, totem) + further


def client_rows(volumes: list[dict[str, Any]], takeovers: list[dict[str, Any]]) -> Iterator[TimingRow]:
    """For those that are served, as many clients as they have now."""
    for each in volumes:
        nfs = each["nfs"] or {"known": 0}
        found = forecast(takeovers, each["name"], nfs["known"], nfs["states"]) if nfs["known"] else None
        if found is not None:
            yield TimingRow(
                phase=f"clients of {each['name']} are back",
                best_ms=round(found.back_ms),
                worst_ms=round(found.back_ms + found.full_journal_ms + each["lease_s"] * 1000 * 2 / 3),
                because=f"{nfs['known']} clients, {nfs['states']} opens and locks; from {found.takeovers} takeovers on "
                f"record. Worst: the journal is full ({found.full_journal_ms:.0f} ms), and an idle client without "
                "hactl-clerk renews its lease after 2/3 of lease_s",
            )


@click.command()
@click.argument("node", type=NODE)
@click.option("--level", type=click.Choice(LEVELS), help="Fence by this level, and wait until it is confirmed.")
@click.option("--timeout", "timeout_s", default=180.0, show_default=True, help="Seconds to wait, with --level.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def fence(node: str, level: str | None, timeout_s: float, yes: bool) -> None:
    """Take everything from NODE and keep it out until `hactl unfence NODE`.

    A majority stops renewing its lease, so it loses its addresses; then other nodes take over its disks.
    `--level power` also switches its power off, by its fence agent. `--level watchdog` waits until its watchdog must
    have reset it.
    """
    state = ask("status")
    find("node", node, state["nodes"])
    click.echo(f"{node} will be revoked and kept out until `hactl unfence {node}`.")
    if level == Level.POWER:
        click.echo(f"  its power will be switched OFF, and stays off until `hactl unfence {node} --power-on`")
    for each in state["volumes"]:
        if each["server"] == node:
            click.echo(f"  volume {each['name']} goes to {each['next'] or 'NOBODY: no other node is ready'}")
    if not yes:
        click.confirm("Continue?", abort=True)
    ask("fence", node=node, level=level or "")
    if level is None:
        click.echo(f"{node} is being fenced; `hactl status` shows the progress")
        return
    wait_until(
        lambda found: found["state"] == "revoked" and (found["fenced"] or {}).get(level) == CONFIRMED,
        read=lambda: find("node", node, ask("status")["nodes"]),
        show=lambda found: render.plain(found["fenced"]) if found["fenced"] else "not revoked yet",
        what=f"fencing {node} by {level}",
        timeout_s=timeout_s,
    )


@click.command()
@click.argument("node", type=NODE)
@click.option("--power-on", is_flag=True, help="Also have its fence agent switch its power on.")
def unfence(node: str, power_on: bool) -> None:
    """Let NODE serve again after `hactl fence`."""
    ask("unfence", node=node, level=Level.POWER if power_on else "")
    click.echo(f"{node} may serve again once it has released its volumes")
