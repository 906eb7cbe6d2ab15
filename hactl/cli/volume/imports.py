"""`hactl volume import`. `hactl/volume/offline/importing.py` does the work on the disks."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Unpack

import click

from fencing.errors import some
from fencing.label import MIRROR, PREVIOUS_FORMAT, Label
from fencing.mirror import members
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import (
    DISK,
    NFS_TIME,
    SettingOptions,
    clients_option,
    config_option,
    confirm,
    load_options,
    probe_option,
    risk_option,
    say,
    serving_options,
    yes_option,
)
from hactl.cli.volume.adopt import wait_until_served
from hactl.cli.volume.create import checked_in_cluster, local_mirror, refuse_known
from hactl.cli.volume.handles import STALE
from hactl.cli.volume.plan import plan_option
from hactl.config.settings import Config, load
from hactl.errors import RequestRefused
from hactl.local_disks.commands import local
from hactl.local_disks.commands.local import ANY_DISK, NodeDisk, storage_network_option
from hactl.local_disks.commands.privacy import require_private_new
from hactl.local_disks.requests import ClaimDisk
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.luns import EndOrders
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases
from hactl.protocol.status import ClusterStatus, GetStatus
from hactl.protocol.volumes import ProbeAddress, RescanDisks
from hactl.storage_checks.fitness import accepted_risk
from hactl.volume import settings
from hactl.volume.handles import new_generation
from hactl.volume.offline.create import require_security, require_stack
from hactl.volume.offline.disks import device_named, named_wwid, wwid_or_name
from hactl.volume.offline.import_rules import ImportPlan, ImportRequest, NamedDisk, finished_import, plan_import
from hactl.volume.offline.importing import ImportedDisks, data_devices

_MAKE_SURE = (
    "Run `hactl volume stop` in the old cluster, or make sure that all its nodes are powered off or destroyed. "
    "To serve a copy beside the original, give another --address"
)


def _data_luns(context: click.Context, option: click.Parameter, values: Sequence[str]) -> dict[str, str]:
    pairs = [value.partition("=") for value in values]
    if not all(old and new for old, _, new in pairs):
        raise click.BadParameter("write the former WWID, an equals sign and the disk")
    return {wwid_or_name(old): named_wwid(DISK.convert(new, option, context)) for old, _, new in pairs}


@click.command("import")
@click.argument("name")
@click.argument("disks", metavar="DISKS...", nargs=-1, required=True, type=ANY_DISK)
@click.option("--witness", type=ANY_DISK, help="Mirror witness: the old one, an empty disk, or a third node.")
@storage_network_option
@click.option("--data-lun", "data", metavar="WWID=DISK", multiple=True, callback=_data_luns,
              help="Copy of a data LUN of an adopted volume; repeatable.")  # fmt: skip
@click.option("--old-cluster-down", is_flag=True, help="Confirm that no node of the old cluster serves the volume.")
@click.option("--address", help="Floating IP, with prefix length. Default: the old one.")
@click.option("--up-to-date", is_flag=True, help="Confirm that a copy lacks no write, so that clients stay mounted.")
@probe_option
@clients_option
@load_options
@serving_options
@click.option("--lease-s", type=NFS_TIME, help="NFS lease time in seconds.")
@click.option("--grace-s", type=NFS_TIME, help="Seconds that a failover waits for clients.")
@click.option("--stopped", is_flag=True, help="Do not start the volume, for example to check it first.")
@risk_option
@click.option("--reuse-name", is_flag=True, help="Reuse the name of a volume that this cluster has served before.")
@yes_option
@plan_option
@config_option
@changing
def volume_import(
    name: str,
    disks: tuple[str | NodeDisk, ...],
    witness: str | NodeDisk | None,
    network: str,
    data: dict[str, str],
    old_cluster_down: bool,
    up_to_date: bool,
    no_probe: bool,
    lease_s: int | None,
    stopped: bool,
    accept_risk: bool,
    reuse_name: bool,
    yes: bool,
    planning: bool,
    config: Path,
    **options: Unpack[SettingOptions],
) -> None:
    """Take over a volume of another cluster, or a copy of one.

    Name all LUNs of the volume. Its data, exports and other settings are kept, unless options override them. The old
    cluster can never write to these LUNs again. If the command is interrupted, repeat it.

    Of a mirror, name both legs and the mirror witness. Empty disks can stand in for lost ones, and one leg alone
    becomes a volume on one LUN. If the labels are lost, give the old name and the settings again.

    The procedure: /usr/share/doc/hactl/manual/disaster-recovery.md

    \b
    Examples:
      hactl volume import v1 /dev/sdb --old-cluster-down
      hactl volume import v2 n1:/dev/sdc n2:/dev/sdc --witness n3 --old-cluster-down
    """
    cluster = load(config)
    settings.check_name(name)
    own_disks = local_mirror(disks, witness, None, network)
    if own_disks and cluster.me not in (servers := [disk.node for disk in own_disks if disk.device]):
        fail(f"run this command on {' or '.join(servers)}, because only they use the disks", Exit.USAGE)
    typed = ChangeSettings(volume=name, lease_s=lease_s, accept_risk=accept_risk or None, **options)
    settings.checked_settings(replace(typed, lease_s=None, grace_s=None), cluster.numbers, lease_s=0, grace_s=0)
    claim = ClaimDisk(node="", volume=name, network=network, keep=True)
    if own_disks:
        local.require_usable_nodes(own_disks, call(GetStatus()))
    legs = local.leg_addresses(own_disks, local.check(own_disks, claim))
    names = [str(disk) for disk in (*disks, witness) if disk]
    with local.shared(own_disks, claim) if own_disks else nullcontext(names) as devices:
        imported = ImportedDisks(devices)
        found = imported.read()
        if done := finished_import(found, cluster.identity):
            if done.volume != name:
                fail(f"these disks are volume {done.volume} of this cluster. Nothing was changed", Exit.REFUSED)
            unchanged(f"volume {name} already belongs to this cluster")
        request = ImportRequest(
            given=_checked(typed, found, cluster),
            identity=cluster.identity,
            cluster_name=cluster.cluster.name,
            new_uuid=str(uuid.uuid4()),
            witness=found[-1].wwid if witness else "",
            data=data,
            start=not stopped,
            generation=0 if up_to_date else new_generation(),
        )
        plan, state = plan_import(found, request), call(GetStatus())
        _refuse_conflicts(plan, found, state, reuse_name=reuse_name)
        _refuse_unservable(plan.label, found)
        require_private_new(plan.label, legs)
        if plan.doubt and (sign := _sign_of_life(plan, imported, found, probe=not no_probe)):
            what = f"the old cluster is still serving the volume: {sign}"
            fail(f"{what}. {_MAKE_SURE}. Nothing was changed", Exit.REFUSED)
        servers = [disk.node for disk in own_disks if disk.device]
        address = checked_in_cluster(plan.label, state, probe=not no_probe, servers=servers).address
        tested = [disk.device for disk in found if disk.wwid in plan.label.wwids and not (planning and disk.empty)]
        tested += data_devices(plan.label).values()
        risk = accepted_risk(tested, cluster, say, accept=accept_risk, overwrite=False)
        request = replace(request, given=replace(request.given, address=address), risk=risk)
        plan = plan_import(found, request)
        for step in _steps(plan, {disk.wwid: named for disk, named in zip(found, names, strict=True)}):
            say(step)
        if plan.doubt and not old_cluster_down:
            what = f"the old cluster may still be serving the volume, because {plan.doubt}. {_MAKE_SURE}"
            fail(f"{what}. When you are sure, add --old-cluster-down. Nothing was changed", Exit.REFUSED)
        if planning:
            raise click.exceptions.Exit(0)
        if plan.loss:
            confirm("Import the volume despite this risk?", yes=yes)
        call(EndOrders(uuid=plan.label.volume_uuid))  # They would overrule the label.
        label = imported.take(plan, request, say)
    call(RescanDisks(volume=name, after="volume import"))
    now = f"start it with `hactl volume start {name}`" if stopped else f"it is served by {wait_until_served(name)}"
    click.echo(f"volume {name} is imported with epoch {label.epoch}; {now}")


def _checked(typed: ChangeSettings, found: Sequence[NamedDisk], cluster: Config) -> ChangeSettings:
    old = next((disk.label for disk in found if disk.label), None)
    lease_s = old.lease_s if old else typed.lease_s or 10
    return settings.checked_settings(typed, cluster.numbers, lease_s=lease_s, grace_s=old.grace_s if old else lease_s)


def _refuse_conflicts(plan: ImportPlan, found: Sequence[NamedDisk], state: ClusterStatus, *, reuse_name: bool) -> None:
    """An interrupted import may have left the volume in the cluster's list."""
    label, devices = plan.label, {device_named(disk.wwid) for disk in found}
    same = [volume for volume in state.volumes if volume.uuid == label.volume_uuid]
    if plan.resumed and all(volume.name == label.volume and not volume.is_served for volume in same):
        if not same:
            refuse_known(label.volume, reuse=True)
        return
    users = (volume for volume in state.volumes if devices & set(volume.devices.get(state.me, "").split(", ")))
    if user := next(iter((*same, *users)), None):
        what = f"this cluster has the volume, or its original, as {user.name}"
        fail(f"{what}; stop and remove that first. Nothing was changed", Exit.REFUSED)
    refuse_known(label.volume, reuse_name)


def _refuse_unservable(label: Label, found: Sequence[NamedDisk]) -> None:
    if label.format > PREVIOUS_FORMAT:
        refuse_mixed_releases(call(GetOtherReleases()), "this volume")
    if not label.data_wwids:
        require_stack(label, tuple(disk.device for disk in found if disk.wwid in members.legs(label)))
    require_security(label)


def _sign_of_life(plan: ImportPlan, imported: ImportedDisks, found: Sequence[NamedDisk], *, probe: bool) -> str | None:
    address = (plan.old or plan.label).address.partition(",")[0]
    networks = call(ProbeAddress(address=address))
    try:
        if probe:
            settings.refuse_answered(address, networks)
    except RequestRefused:
        return f"a host answers on {address.partition('/')[0]} (with proxy ARP, add --no-probe)"
    return "its labels are being written" if imported.is_being_written(found) else None


def _steps(plan: ImportPlan, names: dict[str, str]) -> Iterator[str]:
    label, old = plan.label, plan.old
    if plan.resumed:
        yield "this node continues an interrupted import"
    elif old:
        yield f'the disks hold volume {old.volume} of cluster "{old.cluster_name}", with epoch {old.epoch}'
        if old.nodes or old.interfaces or "," in old.address:
            yield "its old list of nodes, its interfaces and a second floating IP are not kept"
    else:
        yield f"the disks hold an {label.fstype} file system, and have lost their labels"
    taken = some([names.get(wwid, wwid) for wwid in label.all_wwids])
    yield f"this node reserves {taken}, removes all other keys, and writes labels of this cluster"
    for wwid, member in members.of(label).items() if label.stack == MIRROR else ():
        if member.state == members.BLANK:
            yield f"{names[wwid]} gets a full copy from the other leg"
    if old and old.stack == MIRROR and label.stack != MIRROR:
        yield "the volume is no longer a mirror; `hactl volume add-leg` makes it one again"
    if plan.loss:
        yield plan.loss
    yield from (f"it exports {export}" for export in (*(f"/ to {rule}" for rule in label.clients), *label.exports))
    if old is None and not label.clients:
        yield "it has no export until you run `hactl export import`"
    clients = "clients stay mounted" if plan.keeps_clients else "clients must mount it again"
    clients = STALE if plan.keeps_clients and plan.is_stale else clients
    yield f"{'a node serves it' if label.wanted == 'started' else 'it stays stopped'} on {label.address}; {clients}"
