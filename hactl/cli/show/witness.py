"""`hactl witness`: LUNs that together have one vote, so that one half of an even cluster can go on."""

from __future__ import annotations

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup, Exit, fail
from hactl.cli.options import json_option
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus


@click.group(cls=CommandGroup, modules={"hactl.cli.witness": "add force"})
def witness() -> None:
    """Manage the quorum witness.

    The quorum witness is a set of LUNs that has one vote. It breaks the tie when half of the nodes fail.
    """


@witness.command("show")
@json_option
def witness_show(json_wanted: bool) -> None:
    """Show the state of each LUN of the quorum witness."""
    shown = call(GetStatus()).witness
    if not shown:
        fail("no quorum witness is configured: see docs/manual/two-nodes.md", Exit.USAGE)
    render.show(shown, render.witness(shown), json_wanted)
