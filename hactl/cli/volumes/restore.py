"""`hactl volume accept-restore`: use a volume although one of its LUNs was restored from an array snapshot."""

from __future__ import annotations

from pathlib import Path

import click

from fencing._format import stopped_volume
from fencing.errors import some
from fs.stack import KINDS
from hactl.cli.client import Exit, ask, fail, find
from hactl.cli.disk import epochs, seen_luns
from hactl.cli.options import VOLUME, config_option
from hactl.config.settings import load
from hactl.volume.luns import stopped


@click.command("accept-restore")
@click.argument("name", type=VOLUME)
@click.option("--yes", is_flag=True, help="Do not ask.")
@config_option
def accept_restore(name: str, yes: bool, config: Path) -> None:
    """Use a stopped LVM or md volume although some of its LUNs were restored to an earlier state.

    On LVM the file system is then a mixture of old and new blocks, and ANY FILE MAY BE DAMAGED. On md the restored LUN
    is overwritten with a full copy of the current data.
    """
    cluster = load(config)
    if find("volume", name, ask("status")["volumes"])["state"] != "stopped":
        fail(f"volume {name} is not stopped: `hactl volume stop {name}` first. Nothing was changed", Exit.REFUSED)
    luns, _ = seen_luns(name, cluster)
    if luns.gone:
        fail(f"volume {name}: {luns.gone}. Nothing was changed", Exit.REFUSED)
    copies = KINDS[luns.label.stack].copies
    question = (
        "Overwrite the restored LUN with the current data of the other LUNs?"
        if copies
        else "The file system is a mixture of old and new blocks, and ANY FILE MAY BE DAMAGED. Use it anyway?"
    )
    if not yes and not click.confirm(question):
        fail("nothing was changed", Exit.REFUSED)
    with stopped_volume(list(luns.devices.values()), cluster.identity, **epochs(name)) as (label, handle):
        wwids = stopped.accept_restore(label, handle, luns.devices)
    ask("rescan", volume=name, after="volume accept-restore")
    if not wwids:
        click.echo(f"No LUN of volume {name} is older than the others. Nothing was changed.")
    elif copies:
        click.echo(f"{some(wwids)} gets a full copy after `hactl volume start {name}`.")
    else:
        click.echo(f"{some(wwids)} is accepted. Unmount volume {name} on all clients, whose caches may be newer.")
        click.echo(f"Then run `hactl volume check {name} --repair` and `hactl volume start {name}`.")
