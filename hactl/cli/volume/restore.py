"""`hactl volume accept-restore`: use a volume although one of its LUNs was restored from an array snapshot."""

from __future__ import annotations

from pathlib import Path

import click

from fencing.errors import some
from fs.stack import KINDS
from hactl.cli.options import VOLUME, config_option, confirm, yes_option
from hactl.cli.volume.stopped import find_stopped
from hactl.protocol.client import call
from hactl.protocol.volumes import RescanDisks


@click.command("accept-restore")
@click.argument("name", type=VOLUME)
@yes_option
@config_option
def accept_restore(name: str, yes: bool, config: Path) -> None:
    """Use a stopped LVM or md volume although some of its LUNs were restored to an earlier state.

    On LVM the file system is then a mixture of old and new blocks, and ANY FILE MAY BE DAMAGED. On md the restored LUN
    is overwritten with a full copy of the current data.
    """
    stopped = find_stopped(name, config)
    stopped.require_usable()
    copies = KINDS[stopped.luns.label.stack].copies
    question = (
        "Overwrite the restored LUN with the current data of the other LUNs?"
        if copies
        else "The file system is a mixture of old and new blocks, and ANY FILE MAY BE DAMAGED. Use it anyway?"
    )
    if not yes:
        confirm(question)
    wwids = stopped.accept_restore()
    call(RescanDisks(volume=name, after="volume accept-restore"))
    if not wwids:
        click.echo(f"No LUN of volume {name} is older than the others. No data was changed.")
    elif copies:
        click.echo(f"{some(wwids)} gets a full copy after `hactl volume start {name}`.")
    else:
        click.echo(f"{some(wwids)} is accepted. Unmount volume {name} on all clients, whose caches may be newer.")
        click.echo(f"Then run `hactl volume check {name} --repair` and `hactl volume start {name}`.")
