"""`hactl cluster`: reboots or shuts down all hosts. hactld does the work, so the command's own host can be one."""

from __future__ import annotations

import math

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, wait_until
from hactl.cli.options import confirm, say, warn, yes_option
from hactl.config.installation import host_shuts_down
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.rolling import GetReboot, RebootHosts, order, reboot_obstacle
from hactl.protocol.status import ClusterStatus, GetStatus, NodeStanding


@click.group(cls=CommandGroup)
def cluster() -> None:
    """Reboot or shut down all hosts."""


@cluster.command("reboot")
@click.option("--cancel", is_flag=True, help="Reboot no further host.")
@click.option("--no-wait", is_flag=True, help="Return as soon as the order is stored.")
@yes_option
@changing
def cluster_reboot(cancel: bool, no_wait: bool, yes: bool) -> None:
    """Reboot all hosts in turn while clients work.

    Before each host, hactld waits until every volume has a complete mirror and a backup node. This host comes last,
    and its reboot ends the command. The order expires if no host returns for an hour.
    """
    is_pending = call(GetReboot()).step is not None
    if cancel:
        if not is_pending:
            unchanged("no reboot is ordered")
        call(RebootHosts())
        click.echo("no further host is rebooted")
        return
    if not is_pending:
        state = call(GetStatus())
        names = sorted(_with_hactld(state), key=lambda name: name == state.me)
        if blocker := next(filter(None, (reboot_obstacle(state, name) for name in names)), None):
            fail(f"{blocker}. Nothing was changed", Exit.REFUSED)
        confirm(f"Reboot {', then '.join(names)}?", yes=yes)
        call(RebootHosts(nodes=tuple(names)))
    say("hactld continues without this command; `hactl cluster reboot --cancel` stops it")
    if no_wait:
        return
    try:
        ended = wait_until(
            lambda reboot: reboot.step is None,
            read=lambda: call(GetReboot()),
            show=lambda reboot: reboot.step or "",
            what="the reboot",
            timeout_s=math.inf,
            slowly=lambda reboot: True,
        )
    except HaError:
        if not host_shuts_down():
            warn("the order stays in force; repeat the command to follow it")
            raise
        click.echo("this host is rebooting now; when it is back, `hactl status` shows whether the order is complete")
        return
    if not ended.done:
        fail("the order was cancelled or has expired; see `hactl status` and `hactl history`", Exit.REFUSED)
    click.echo("all hosts have rebooted, and every volume has a backup node")


@cluster.command("shutdown")
@yes_option
@changing
def cluster_shutdown(yes: bool) -> None:
    """Shut down all hosts, for example before a power cut.

    Clients wait, and keep their locks. The volumes start automatically when you switch the hosts on again.
    """
    names = _with_hactld(call(GetStatus()))
    confirm(f"Shut down {', '.join(names)}? No volume is served until they are switched on again.", yes=yes)
    call(RebootHosts(nodes=tuple(names), power_off=True))
    click.echo(f"{', '.join(names)} have the order to shut down")


def _with_hactld(state: ClusterStatus) -> list[str]:
    running = {node.name for node in state.nodes if node.state == NodeStanding.ALIVE and node.daemon == "ok"}
    warn(*(f"{name} is left out, because no hactld answers there" for name in order(state) if name not in running))
    return [name for name in order(state) if name in running]
