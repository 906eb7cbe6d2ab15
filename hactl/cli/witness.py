"""`hactl witness add` and `force`."""

from __future__ import annotations

from pathlib import Path

import click

from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.disks.overwrite import checked_erasures, require_unneeded
from hactl.cli.options import DISK, config_option, confirm, say, yes_option
from hactl.config.settings import load
from hactl.protocol.client import SOCKET, call
from hactl.protocol.nodes import ForceWitness
from hactl.protocol.status import GetStatus
from hactl.protocol.volumes import RescanDisks
from hactl.storage_checks.fitness import refuse_unfit
from hactl.volume.offline.create import create_witness, is_own_witness

WARNING = """\
This node will claim the quorum witness and serve the volumes, although another node claimed the witness last. Fencing
still prevents two nodes from writing to a disk. But if an unreachable node is still serving, its clients may read old
data for several seconds. Make sure that every unreachable node is powered off."""


@click.command("add")
@click.argument("device", type=DISK)
@click.option("--force", is_flag=True, help="Overwrite a disk that is not empty. ALL DATA ON IT IS LOST.")
@config_option
@changing
def witness_add(device: str, force: bool, config: Path) -> None:
    """Format a disk as a LUN of the quorum witness.

    The disk needs 8 MiB and cannot hold other data. Its WWID must also be listed under [witness] in hactl.toml on every
    node. Restart hactl-nodewatch after you change that list.

    Example: hactl witness add /dev/sdc
    """
    cluster = load(config)
    if not force and is_own_witness(device, cluster):
        unchanged(f"{device} is already a witness LUN of cluster {cluster.cluster.name}")
    if force:
        state = call(GetStatus()) if Path(SOCKET).exists() else None
        for line in checked_erasures([device], cluster, state, for_witness=True):
            say(line)
    require_unneeded([device], cluster)
    refuse_unfit(device, cluster, "a witness", accept=force, overwrite=force)
    label = create_witness(device, cluster, overwrite=force, say=say)
    (wwid,) = label.wwids
    click.echo(f"{device} is a witness LUN of cluster {cluster.cluster.name}, epoch {label.epoch}")
    if wwid not in cluster.cluster.witness:
        click.echo(f'Add it to hactl.toml on every node ([witness] wwids = ["{wwid}"]), and restart hactl-nodewatch.')
    elif Path(SOCKET).exists():
        call(RescanDisks())


@click.command("force")
@yes_option
@changing
def witness_force(yes: bool) -> None:
    """Let this node serve alone after it lost the quorum witness.

    Use this command only if you are sure that all unreachable nodes are powered off.
    """
    state = call(GetStatus()) if in_history(ForceWitness.VERB) else None
    if state is not None and state.quorum and state.witness is not None and state.me in state.witness.used_by:
        unchanged(f"{state.me} already uses the quorum witness")
    click.echo(WARNING)
    confirm("Are all unreachable nodes powered off?", yes=yes)
    call(ForceWitness())
    click.echo("The request was sent; `hactl witness show` shows the result.")
