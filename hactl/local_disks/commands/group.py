"""`hactl disk`."""

from __future__ import annotations

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup
from hactl.cli.options import json_option
from hactl.local_disks.requests import GetDisks
from hactl.protocol.client import call


@click.group(cls=CommandGroup, modules={"hactl.local_disks.commands.change": "remove set-network"})
def disk() -> None:
    """Manage the local disks that nodes share.

    `hactl volume add` and `hactl volume replace-lun` share disks that are named as NODE:DEVICE.
    """


@disk.command("list")
@json_option
def disk_list(json_wanted: bool) -> None:
    """List the shared local disks and mirror witnesses."""
    rows = call(GetDisks())
    text = render.table("wwid node kind address volume device problems", rows) if rows else "no local disks are shared"
    render.show(rows, text, json_wanted)
