"""What `volume replace-lun` does before it replaces a local disk."""

from __future__ import annotations

from collections.abc import Callable

import click

from hactl.cli.changes import unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.disks.orders import WantedChange, checked_luns
from hactl.local_disks.commands import local
from hactl.local_disks.commands.local import NodeDisk
from hactl.local_disks.commands.privacy import require_private_legs
from hactl.local_disks.requests import GetDisks
from hactl.protocol.client import call
from hactl.protocol.nodes import ShareDisk


def reuses_disk(change: WantedChange, new: NodeDisk, agree: Callable[[str], None]) -> bool:
    """Checks the names of local disks. Returns True if the new disk was the old leg in another host."""
    volume, old, claim = change.volume, change.leaves, change.claim()
    if not volume.hosts:
        fail(
            f"volume {volume.name} is not a mirror on local disks; see `hactl volume show {volume.name}`", Exit.REFUSED
        )
    row = next((row for row in call(GetDisks()) if row.wwid == old and row.volume == volume.name), None)
    if row is not None and (row.kind == "leg") != bool(new.device):
        fail("a leg is replaced by NODE:DEVICE, and the mirror witness by the name of a node", Exit.USAGE)
    leaving = {old, *(checked_luns(volume.name).layout.leaving if volume.is_served else ())}
    others = {wwid: node for wwid, node in volume.hosts.items() if wwid not in leaving}
    local.require_usable_nodes([new], change.state, taken=others.values() if row and not volume.change else ())
    found = local.identify(new, claim)
    local.require_usable_nodes([new], change.state, taken=[others[wwid] for wwid in others.keys() - {found.wwid}])
    if (
        found.wwid == found.labelled_as == old
        and volume.is_served
        and old not in [leg.wwid for leg in volume.sick_legs]
    ):
        unchanged(f"volume {volume.name} already uses {new}")
    if row is None and found.wwid not in volume.hosts and old not in volume.mirror:
        fail(f"{old} is not a disk of volume {volume.name}; see `hactl volume show {volume.name}`", Exit.USAGE)
    if row is None or row.node == new.node or found.labelled_as != old or change.overwrite:
        return False
    step = f"{new} is the leg that {row.node or 'a removed node'} had, so {new.node} shares it as it is"
    require_private_legs(volume, {new.node: found.address}, old)
    agree(step)
    call(ShareDisk(wwid=old, on=True, node=new.node, address=found.address, network=claim.network, relocate=True))
    click.echo(f"{step}; `hactl status` shows when it is in use again")
    return True
