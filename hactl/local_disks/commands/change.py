"""`hactl disk remove` and `set-network`."""

from __future__ import annotations

import ipaddress

import click

from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.disks.orders import follow, order_the_rest
from hactl.cli.options import confirm, yes_option
from hactl.local_disks.commands import local
from hactl.local_disks.commands.paths import require_paths
from hactl.local_disks.commands.privacy import require_private_legs
from hactl.local_disks.requests import ClaimDisk, GetDisks
from hactl.protocol.client import call
from hactl.protocol.nodes import ShareDisk
from hactl.protocol.status import GetStatus


@click.command("remove")
@click.argument("wwid")
@yes_option
@changing
def disk_remove(wwid: str, yes: bool) -> None:
    """Stop sharing a local disk that no volume uses.

    An interrupted `volume add`, `import` or `remove` can leave such a disk behind. A device keeps its contents, and a
    mirror witness is deleted.
    """
    row = next((row for row in call(GetDisks()) if row.wwid == wwid.strip().lower()), None)
    if row is None:
        if in_history(ShareDisk.VERB, f"wwid={wwid}"):
            unchanged(f"{wwid} is not shared")
        fail(f"no local disk {wwid!r}; see `hactl disk list`", Exit.USAGE)
    if row.volume:
        fail(f"volume {row.volume} uses this disk. Nothing was changed", Exit.REFUSED)
    confirm(
        f"No running node reports a volume on this {row.kind} of {row.node or 'a removed node'}. Remove it?", yes=yes
    )
    call(ShareDisk(wwid=row.wwid, on=False))
    click.echo(f"{row.wwid} is no longer shared")


@click.command("set-network")
@click.argument("network", callback=local.parse_network)
@changing
def disk_set_network(network: str) -> None:
    """Share all local disks in another network.

    Each server needs an address in NETWORK. Clients keep working, and each volume moves once. Keep the old addresses
    until the command has ended.

    Example: hactl disk set-network 198.51.100.0/24
    """
    if not network:
        fail("give a network such as 192.0.2.0/24", Exit.USAGE)
    state, rows = call(GetStatus()), [(row.node, row) for row in call(GetDisks()) if row.node]
    hosts = [local.NodeDisk(node) for node in sorted(dict(rows))]
    local.require_usable_nodes(hosts, state)
    claim = ClaimDisk(node="", volume="-", network=network)
    addresses = {host.node: local.identify(host, claim).address for host in hosts}
    servers = {node for node, row in rows if row.kind == "leg"}
    for node in sorted(servers):
        if ipaddress.ip_address(addresses[node]) not in ipaddress.ip_network(network):
            fail(f"{node} has no address in {network}. Nothing was changed", Exit.REFUSED)
    for volume in state.volumes:
        legs = (node for node, row in rows if (row.volume, row.kind) == (volume.name, "leg"))
        require_private_legs(volume, {node: addresses[node] for node in legs})
    require_paths(addresses, servers)
    moving = [(node, row.wwid) for node, row in rows if (row.address, row.network) != (addresses[node], network)]
    for node, wwid in moving:
        call(ShareDisk(wwid=wwid, on=True, node=node, address=addresses[node], network=network, relocate=True))
    served = [volume for volume in state.volumes if volume.hosts and volume.server]
    for volume in served:
        order_the_rest(volume.name, volume.hosts)
    for volume in served:
        follow(volume)
    if not moving:
        unchanged(f"no local disk is shared outside {network}")
    click.echo(f"the local disks are shared in {network}")
