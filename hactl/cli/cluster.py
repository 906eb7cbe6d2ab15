"""`hactl fence` and `hactl unfence`."""

from __future__ import annotations

import click

from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import named, wait_until
from hactl.cli.options import NODE, timeout_option, yes_option
from hactl.cluster.levels import CONFIRMED, Level
from hactl.protocol.client import call
from hactl.protocol.placement import FenceNode, UnfenceNode
from hactl.protocol.status import GetStatus, NodeStanding
from nodewatch.config.options import LEVELS


@click.command()
@click.argument("node", type=NODE)
@click.option("--level", type=click.Choice(LEVELS), help="Also use this fencing level and wait for confirmation.")
@timeout_option(180.0, "for --level")
@yes_option
@changing
def fence(node: str, level: str | None, timeout_s: float, yes: bool) -> None:
    """Exclude a node from serving volumes.

    A majority of the nodes stops renewing the node lease of NODE, so it loses its floating IPs. Other nodes then take
    over its volumes. NODE stays excluded until you run `hactl unfence NODE`.

    With `--level power`, its fence agent also powers it off. With `--level watchdog`, the command waits until its
    watchdog must have reset it.

    Example: hactl fence n2 --level power
    """
    state = call(GetStatus())
    before = named("node", node, state.nodes)
    click.echo(f"{node} will lose its node lease and serve no volume until `hactl unfence {node}`.")
    if level == Level.POWER:
        click.echo(f"  it will be powered OFF, and stays off until `hactl unfence {node} --power-on`")
    for each in state.volumes:
        if each.server == node:
            click.echo(f"  volume {each.name} will move to {each.next or 'NO NODE, because no other is ready'}")
    if not yes:
        click.confirm("Continue?", abort=True)
    repeated = call(FenceNode(node=node, level=level or "")).unchanged
    if repeated and (level is None or (before.fenced or {}).get(level) == CONFIRMED):
        unchanged(f"{node} is already fenced")
    if level is None:
        click.echo(f"{node} is being fenced; `hactl status` shows the progress")
        return
    wait_until(
        lambda found: found.state == NodeStanding.REVOKED and (found.fenced or {}).get(level) == CONFIRMED,
        read=lambda: named("node", node, call(GetStatus()).nodes),
        show=lambda found: render.plain(found.fenced) if found.fenced else "not revoked yet",
        what=f"fencing {node} by {level}",
        timeout_s=timeout_s,
    )
    click.echo(f"{node} is fenced: {level}={CONFIRMED}")


@click.command()
@click.argument("node", type=NODE)
@click.option("--power-on", is_flag=True, help="Also power the node on through its fence agent.")
@changing
def unfence(node: str, power_on: bool) -> None:
    """Allow a fenced node to serve volumes again.

    Example: hactl unfence n2 --power-on
    """
    repeated = call(UnfenceNode(node=node, level=Level.POWER if power_on else "")).unchanged
    if repeated and (not power_on or named("node", node, call(GetStatus()).nodes).state == NodeStanding.ALIVE):
        unchanged(f"{node} is not fenced")
    click.echo(f"{node} may serve again once it has released its volumes")
