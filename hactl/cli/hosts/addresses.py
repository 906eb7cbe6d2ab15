"""`hactl node set-address`: the addresses of the nodes, and thereby the heartbeat links."""

from __future__ import annotations

import os
from ipaddress import ip_address, ip_network
from pathlib import Path

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.hosts.over_ssh import Remote
from hactl.cli.hosts.reconfigure import change_members
from hactl.cli.options import config_option, confirm, timeout_option, yes_option
from hactl.cluster.config_changes.requests import edit_of, refuse_mistakes
from hactl.config.files import readdressed, write_file
from hactl.config.settings import load, read_cluster, read_text
from hactl.local_disks.requests import GetDisks
from hactl.protocol.client import call
from hactl.protocol.nodes import SetAddresses
from hactl.protocol.status import GetStatus
from nodewatch.config._identity import is_own
from nodewatch.config.cluster import Addresses
from nodewatch.config.links import with_addresses


@click.command("set-address")
@click.argument("assignments", metavar="NODE=ADDRESS[,ADDRESS...]...", nargs=-1, required=True)
@click.option("--offline", is_flag=True, help="The old addresses are gone. Run the same command on every node.")
@yes_option
@timeout_option(180, "for each step")
@config_option
@changing
def node_set_address(assignments: tuple[str, ...], offline: bool, yes: bool, timeout_s: float, config: Path) -> None:
    """Change node addresses, or add or remove a heartbeat link.

    Give each node that changes its address on every link. Clients keep working. The hosts need both their old and their
    new addresses until the command has ended. If a new link does not work, the cluster keeps its old ones.

    \b
    Examples:
      hactl node set-address n2=192.0.2.22
      hactl node set-address n1=192.0.2.11,198.51.100.11 n2=192.0.2.22,198.51.100.12 n3=192.0.2.13,198.51.100.13
    """
    parts = [text.partition("=") for text in assignments]
    given = {name.strip(): tuple(address.strip() for address in listed.split(",")) for name, _, listed in parts}
    if len(given) < len(parts) or not all(listed for _, _, listed in parts):
        fail("name each node once, as NODE=ADDRESS, with commas between its addresses", Exit.USAGE)
    cluster, request = read_cluster(config), SetAddresses(addresses=given)
    wanted = edit_of(cluster, request).addresses
    refuse_mistakes(cluster, with_addresses(cluster, wanted))
    if wanted == cluster.addresses and not cluster.link_change:
        unchanged("the nodes already have these addresses")
    if offline:
        _change_offline(config, wanted, yes=yes)
        return
    change_members(request, timeout_s)
    if read_cluster(config).addresses != wanted:
        remedy = f"check the hosts' addresses, and that the firewalls pass UDP port {cluster.port}"
        fail(f"the new heartbeat links did not work, so the cluster keeps its old ones; {remedy}", Exit.REFUSED)
    former = {own[0] for name, own in cluster.addresses.items() if own[0] != wanted[name][0]}
    wait_until(
        lambda step: not step,
        read=lambda: _step_of_disks(former) if former else "",
        show=str,
        what="the local disks",
        timeout_s=timeout_s,
        slowly=lambda step: True,
    )
    for row in call(GetDisks()):
        if row.node and row.address in set(cluster.addresses[row.node]) - set(wanted[row.node]):
            click.echo(f"keep {row.address} on {row.node}, which shares a disk there; see `hactl disk set-network`")
    click.echo("the nodes use the new addresses")


def _step_of_disks(former: set[str]) -> str:
    """A disk outside a storage network follows the first address of its node."""
    for row in call(GetDisks()):
        if row.address in former and not (row.network and ip_address(row.address) in ip_network(row.network)):
            return f"{row.node} still shares a disk at {row.address}"
    local = (volume for volume in call(GetStatus()).volumes if volume.hosts)
    return next((f"volume {volume.name}: {volume.change.what}" for volume in local if volume.change), "")


def _change_offline(config: Path, wanted: Addresses, *, yes: bool) -> None:
    me = load(config).me
    if not any(map(is_own, wanted[me])):
        fail(f"this host is {me}, but does not have the address {wanted[me][0]}. Nothing was changed", Exit.REFUSED)
    confirm(f"Restart hactl on {me}? It then works only with the nodes that got the same command.", yes=yes)
    write_file(config.resolve(), readdressed(read_text(config), wanted))
    Remote(os.uname().nodename).run("systemctl restart hactl-nodewatch hactld")
    click.echo(f"{me} uses the new addresses; run the same command on every other node")
