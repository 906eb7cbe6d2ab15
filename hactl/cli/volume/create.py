"""`hactl volume add`. `hactl/volume/offline/create.py` does the work on the disks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Unpack

import click

from fencing.label import MIRROR, VolumeSettings
from fs.mount.superblock import FILE_SYSTEMS
from fs.mount.thin import schedule
from fs.stack import KINDS
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.disks.overwrite import checked_erasures, require_unneeded
from hactl.cli.disks.relay import RelayableCommand, run_on
from hactl.cli.options import (
    NFS_TIME,
    SettingOptions,
    clients_option,
    config_option,
    load_options,
    probe_option,
    risk_option,
    say,
    serving_options,
    snapshot_space_option,
    warn,
)
from hactl.cli.volume.address import checked_address
from hactl.cli.volume.export_list import mount_command
from hactl.cli.volume.handles import first_generation
from hactl.config.settings import load
from hactl.local_disks.commands import local
from hactl.local_disks.commands.local import ANY_DISK, NodeDisk, storage_network_option
from hactl.local_disks.commands.privacy import require_private_new
from hactl.local_disks.requests import ClaimDisk
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.history import GetHistory
from hactl.protocol.status import ClusterStatus, GetStatus, Wanted
from hactl.protocol.volumes import RescanDisks
from hactl.snapshots.commands.layer import SNAPSHOT_COST, first_protect_days
from hactl.storage_checks.fitness import accepted_risk
from hactl.volume import settings
from hactl.volume.offline.create import create_volume, least_bytes, require_security, require_stack
from hactl.volume.offline.disks import label_on, visible_disks


@click.command("add", cls=RelayableCommand)
@click.argument("name")
@click.argument("disks", metavar="DISKS...", nargs=-1, required=True, type=ANY_DISK)
@click.option("--stack", type=click.Choice([kind for kind in KINDS if kind]), help="How to combine several disks.")
@click.option("--witness", type=ANY_DISK, help="Mirror witness: a small disk on a third array, or a third node.")
@storage_network_option
@click.option("--address", required=True, help="Floating IP that clients mount, with prefix length: 192.0.2.50/24.")
@probe_option
@clients_option
@click.option(
    "--export",
    type=click.Choice(["nfs", "none"]),
    default="nfs",
    show_default=True,
    help="Use none if only services on the primary access the volume.",
)
@click.option(
    "--fs",
    "fstype",
    type=click.Choice(list(FILE_SYSTEMS), case_sensitive=False),
    default="ext4",
    show_default=True,
    help="File system. An exported xfs needs --accept-risk: a crash can undo the edges of a hole or truncation.",
)
@click.option("--snapshots", is_flag=True, help=f"Keep 24 hourly and 14 daily snapshots. {SNAPSHOT_COST}")
@snapshot_space_option
@load_options
@serving_options
@click.option("--lease-s", type=NFS_TIME, default=10, show_default=True, help="NFS lease time in seconds.")
@click.option("--grace-s", type=NFS_TIME, help="Seconds that a failover waits for clients. Default: --lease-s.")
@click.option("--format", "formatting", is_flag=True, help="Confirm that the disks are to be formatted.")
@click.option("--force", is_flag=True, help="Overwrite disks that are not empty. ALL DATA ON THEM IS LOST.")
@risk_option
@click.option("--reuse-name", is_flag=True, help="Reuse the name of a volume whose disks are permanently gone.")
@config_option
@changing
def volume_add(
    name: str,
    disks: tuple[str | NodeDisk, ...],
    stack: str | None,
    witness: str | NodeDisk | None,
    network: str,
    export: str,
    fstype: str,
    snapshots: bool,
    snapshot_percent: int | None,
    formatting: bool,
    force: bool,
    accept_risk: bool,
    reuse_name: bool,
    no_probe: bool,
    config: Path,
    lease_s: int,
    **options: Unpack[SettingOptions],
) -> None:
    """Create a volume and start serving it.

    A volume uses whole disks. Name each disk by its device file or by its WWID, which `hactl doctor` lists. Several
    disks require --stack.

    Without a SAN, name an empty disk of each of two nodes as NODE:DEVICE, and a third node as --witness. hactl shares
    the disks over iSCSI and mirrors them.

    \b
    Examples:
      hactl volume add v1 /dev/sdb --address 192.0.2.50/24 --clients 192.0.2.0/24 --format
      hactl volume add v2 n1:/dev/sdc n2:/dev/sdc --witness n3 --address 192.0.2.51/24 --clients 192.0.2.0/24 --format
    """
    cluster = load(config)
    settings.check_name(name)
    own_disks = local_mirror(disks, witness, stack, network)
    if own_disks and cluster.me not in [disk.node for disk in own_disks if disk.device]:
        local.require_usable_nodes(own_disks, call(GetStatus()))
        if not run_on(own_disks[0].node):
            raise click.exceptions.Exit(0)
        return
    stack = MIRROR if own_disks else stack
    if export == "none" and options["clients"]:
        fail("--clients cannot be used with --export none", Exit.USAGE)
    if export == "nfs" and not options["clients"]:
        fail("give the networks that may mount it (--clients 192.0.2.0/24) or --export none", Exit.USAGE)
    given = ChangeSettings(volume=name, lease_s=lease_s, wanted=Wanted.STARTED, **options)
    given = settings.checked_settings(given, cluster.numbers, lease_s=lease_s, grace_s=lease_s)
    new = VolumeSettings(
        volume=name, cluster_name=cluster.cluster.name, fstype=fstype, lease_s=lease_s, grace_s=lease_s
    )
    new = replace(settings.with_settings(new, replace(given, accept_risk=True)), stack=stack or "")
    if snapshots:
        if snapshot_percent:
            fail("--snapshots uses the volume's free space, so --snapshot-space cannot be given", Exit.USAGE)
        new = replace(new, thin=True, snapshot_schedule=schedule.DEFAULT, protect_days=first_protect_days())
    if not formatting:
        fail("this writes a new file system: repeat the command with --format", Exit.USAGE)
    require_stack(new, tuple(map(str, disks)))
    if (stack == MIRROR) != bool(witness) or (witness and len(disks) != 2):
        fail("--stack mirror requires two disks and --witness, and --witness requires --stack mirror", Exit.USAGE)
    if witness:
        disks = (*disks, witness)
    if snapshot_percent and not new.stack.startswith("lvm"):
        fail("--snapshot-space requires LVM: add --stack lvm", Exit.USAGE)
    require_security(new)
    names, claim = [*map(str, disks)], ClaimDisk(node="", volume=name, network=network, overwrite=force)
    devices, legs = names, {}
    if own_disks:
        local.require_usable_nodes(own_disks, call(GetStatus()))
        seen = {wwid: device for device, wwid in visible_disks()}
        checked = local.check(own_disks, claim, least_bytes=least_bytes(new))
        devices = [seen[disk.wwid] for disk in checked if disk.wwid in seen]
        legs = local.leg_addresses(own_disks, checked)
    if len(devices) == len(disks):
        _end_if_created(new, devices)
    if not accept_risk:  # Not earlier, because the command may be repeated for an existing volume.
        settings.refuse_xfs_risk(new)
    refuse_known(name, reuse_name)
    servers = new.nodes or [disk.node for disk in own_disks if disk.device]
    new = checked_in_cluster(new, call(GetStatus()), probe=not no_probe, servers=servers)
    require_private_new(new, legs)
    new = replace(new, handle_generation=first_generation())
    with local.shared(own_disks, claim) if own_disks else nullcontext(names) as devices:
        for line in checked_erasures(devices, cluster, None if own_disks else call(GetStatus())) if force else ():
            say(line)
        require_unneeded(devices, cluster)
        new = replace(new, risk=accepted_risk(devices, cluster, say, accept=accept_risk, overwrite=force))
        label = create_volume(
            devices,
            new,
            cluster,
            witness=devices[-1] if witness else "",
            snapshot_percent=snapshot_percent or 0,
            overwrite=force,
            say=lambda text: say(local.with_given_names(text, devices, names)),
        )
    call(RescanDisks(volume=name, after="volume add"))
    click.echo(f"volume {name} is ready on {', '.join(names)}, epoch {label.epoch}; it will be served in a moment")
    if new.clients:
        click.echo(f"on a client: {mount_command(new.address, versions=new.nfs_versions)}")


def local_mirror(
    disks: Sequence[str | NodeDisk], witness: str | NodeDisk | None, stack: str | None, network: str
) -> list[NodeDisk]:
    """Returns the two legs and the mirror witness, or nothing for a volume on shared storage."""
    found = [disk for disk in (*disks, witness) if isinstance(disk, NodeDisk)]
    if not found and network:
        fail("--storage-network applies only to disks that are named as NODE:DEVICE", Exit.USAGE)
    if found and (len(disks) != 2 or [bool(disk.device) for disk in found] != [True, True, False]):
        fail("local disks need two legs and a third node: NODE:DEVICE NODE:DEVICE --witness NODE", Exit.USAGE)
    if found and stack not in (None, MIRROR):
        fail(f"local disks are always mirrored, so --stack {stack} cannot be used", Exit.USAGE)
    return found


def _end_if_created(new: VolumeSettings, devices: Collection[str]) -> None:
    """Ends the command if a volume of this name is on these disks. Other settings may have been changed since."""
    state = call(GetStatus())
    known = next((volume for volume in state.volumes if volume.name == new.volume), None)
    label = label_on(known, state.me, devices) if known is not None else None
    if label is None or len(label.all_wwids) != len(devices) or (label.fstype, label.stack) != (new.fstype, new.stack):
        return
    if new.thin and not label.thin:
        what = f"volume {new.volume} already exists without snapshots"
        fail(f"{what}; use `hactl volume snapshot enable`. Nothing was changed", Exit.USAGE)
    given = ChangeSettings(volume=new.volume, address=new.address, clients=new.clients)
    if differing := settings.differences(given, label).settings():
        what = f"volume {new.volume} already exists, with another value of {' and '.join(differing)}"
        fail(f"{what}; use `hactl volume set`. Nothing was changed", Exit.USAGE)
    unchanged(f"volume {new.volume} already exists on {', '.join(devices)}")


def checked_in_cluster(
    new: VolumeSettings, state: ClusterStatus, *, probe: bool, servers: Collection[str] = ()
) -> VolumeSettings:
    """Returns the settings of a new volume as its label is to store them. Fails if the nodes could not serve it."""
    warn(*settings.dormancy_notes(new.clients, new.exports, new.keep_dormancy))
    address = checked_address(new.volume, new.address, servers or new.nodes, state, probe=probe, named=new.interfaces)
    return replace(new, address=address)


def refuse_known(name: str, reuse: bool) -> None:
    """Fails if there is a volume of that name, or was one whose disk may come back."""
    if name in [each.name for each in call(GetStatus()).volumes]:
        fail(f"a volume {name} already exists; choose another name", Exit.USAGE)
    served = () if reuse else call(GetHistory(volume=name))
    if served:
        what = f"{served[-1].to} served a volume {name} before, and its disk may come back"
        fail(f"{what}. Choose another name, or use --reuse-name if that disk is gone permanently", Exit.USAGE)
