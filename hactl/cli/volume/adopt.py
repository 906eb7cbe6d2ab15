"""`hactl volume adopt`. `hactl/volume/offline/adopt.py` does the work on the disks."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Unpack

import click
from click.core import ParameterSource

from fencing.errors import some
from fencing.label import Label, VolumeSettings
from fs.adoption.difference import AccessChange
from fs.mount.durability import mount_options
from fs.nfs.grace import TIME_S_MAX, TIME_S_MIN
from fs.rules import syntax
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.disks.overwrite import checked_erasures, require_unneeded
from hactl.cli.options import (
    DISK,
    NFS_TIME,
    SettingOptions,
    clients_option,
    config_option,
    load_options,
    probe_option,
    risk_option,
    say,
    serving_options,
    warn,
    whole_seconds,
)
from hactl.cli.volume.change import whereabouts
from hactl.cli.volume.create import checked_in_cluster, refuse_known
from hactl.cli.volume.plan import plan_option
from hactl.cli.volume.survey import carry_over, completed, file_of, require_consent
from hactl.config.settings import load
from hactl.doctor.rules import HostFacts
from hactl.errors import RequestRefused
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.status import GetStatus, VolumeStatus, Wanted
from hactl.protocol.volumes import ProbeAddress, RescanDisks
from hactl.storage_checks.fitness import accepted_risk
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS, trial
from hactl.volume import settings
from hactl.volume.offline.adopt import Adoption, OldClients, read_old_clients
from hactl.volume.offline.create import require_security
from hactl.volume.offline.disks import named_wwid

SERVED_S = 120.0
_SCOPE = re.compile(r"[!-~]{1,64}")
_UNSURVEYED = (
    "without --survey, the old server's nfs.conf and mount table are not checked. If it has manage-gids=y, as Debian "
    "does by default, users keep their groups only with the export option manage_gids"
)


@click.command("adopt")
@click.argument("name")
@click.argument("device")
@click.option("--label-disk", required=True, type=DISK, help="Empty LUN of at least 6 MiB for hactl's label.")
@click.option("--address", required=True, help="Address that clients have mounted, with prefix length.")
@click.option(
    "--survey",
    "survey_file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The old server's output of `hactl volume survey`. It supplies the exports, the NFS versions, the mount "
    "options, --threads, --scope and --old-lease-s.",
)
@click.option(
    "--accept-change",
    "accepted",
    type=click.Choice([change.value for change in AccessChange]),
    multiple=True,
    help="Accept this kind of change in what clients can access, which --survey has revealed; repeatable.",
)
@click.option("--scope", help="Server scope of the old server: the output of `uname -n` there.")
@click.option(
    "--exports",
    "exports_file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Copy of the old server's /etc/exports, if there is no survey.",
)
@click.option("--mount-point", metavar="PATH", help="Where the old server has the file system mounted.")
@clients_option
@click.option(
    "--state",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory with the old server's list of clients. Without it, clients lose their locks.",
)
@click.option(
    "--old-lease-s",
    type=whole_seconds(TIME_S_MIN, TIME_S_MAX),
    default=90,
    show_default=True,
    help="NFS lease time of the old server. The first grace period may last that long.",
)
@click.option(
    "--wait",
    "wait_s",
    metavar="SECONDS",
    type=whole_seconds(),
    default=0,
    help="Make all checks first, then wait this long for the old server to stop.",
)
@serving_options
@load_options
@click.option("--lease-s", type=NFS_TIME, default=10, show_default=True, help="NFS lease time in seconds.")
@click.option("--grace-s", type=NFS_TIME, help="Seconds that a failover waits for clients. Default: --lease-s.")
@probe_option
@click.option("--whole-luns", is_flag=True, help="Accept that everything else on the LUNs of DEVICE becomes unusable.")
@click.option("--force", is_flag=True, help="Overwrite a label disk that is not empty. ALL DATA ON IT IS LOST.")
@risk_option
@click.option("--reuse-name", is_flag=True, help="Reuse the name of a volume whose disks are permanently gone.")
@plan_option
@config_option
@changing
def volume_adopt(
    name: str,
    device: str,
    label_disk: str,
    survey_file: Path | None,
    accepted: tuple[str, ...],
    scope: str | None,
    exports_file: Path | None,
    mount_point: str | None,
    state: Path | None,
    old_lease_s: int,
    wait_s: int,
    lease_s: int,
    no_probe: bool,
    whole_luns: bool,
    force: bool,
    accept_risk: bool,
    reuse_name: bool,
    planning: bool,
    config: Path,
    **options: Unpack[SettingOptions],
) -> None:
    """Take over the file system and the clients of another NFS server.

    DEVICE is a LUN, a partition or an LVM logical volume with ext4 or XFS. Its data is neither copied nor moved, and
    clients keep their mounts. If the command is interrupted, repeat it.

    The procedure: /usr/share/doc/hactl/manual/migrate.md

    \b
    Example:
      hactl volume adopt v1 /dev/sdb1 --label-disk /dev/sdc --address 192.0.2.50/24 --survey nfs1.txt --plan
    """
    cluster = load(config)
    settings.check_name(name)
    sources = [source for source in (survey_file, exports_file, options["clients"]) if source]
    if len(sources) != 1 or bool(exports_file) != bool(mount_point):
        choices = "--survey, or --exports with --mount-point, or --clients to export the whole file system as /"
        fail(f"give either {choices}", Exit.USAGE)
    if scope is not None or survey_file is None:
        _checked_scope(scope)
    exports = _imported(exports_file, mount_point) if exports_file else None
    typed = ChangeSettings(volume=name, lease_s=lease_s, wanted=Wanted.STARTED, exports=exports, **options)
    given = settings.checked_settings(typed, cluster.numbers, lease_s=lease_s, grace_s=lease_s)
    device = DISK.convert(device, None, None)
    adoption = Adoption.find(name, device, label_disk, cluster, overwrite=force)
    if adoption.done:
        unchanged(f"{device} has already been adopted as volume {name}")
    found = adoption.data.file_system()
    for option in mount_options.unsafe(found.stored_options):
        warn(f"hactl overrides the option {option} in the superblock, which can make writes slower")
    if survey_file is None:
        warn(_UNSURVEYED)
    else:
        is_default = click.get_current_context().get_parameter_source("old_lease_s") is ParameterSource.DEFAULT
        cutover = carry_over(survey_file, found, typed, scope=scope, old_lease_s=None if is_default else old_lease_s)
        require_consent(cutover, accepted)
        scope, old_lease_s = cutover.new.scope, cutover.new.old_lease_s
        given = settings.checked_settings(completed(typed, cutover), cluster.numbers, lease_s=lease_s, grace_s=lease_s)
    new = VolumeSettings(
        volume=name, cluster_name=cluster.cluster.name, fstype=found.fstype, lease_s=lease_s, grace_s=lease_s
    )
    new = settings.with_settings(new, replace(given, accept_risk=accept_risk))
    if adoption.data.neighbours and not whole_luns:
        what = f"a reservation covers a whole LUN, so no host could use {some(adoption.data.neighbours)} any more"
        fail(f"{what}. Move that data elsewhere, or add --whole-luns. Nothing was changed", Exit.REFUSED)
    if adoption.earlier is None:
        refuse_known(name, reuse_name)
        for line in checked_erasures([label_disk], cluster, call(GetStatus())) if force else ():
            say(line)
        require_unneeded([label_disk], cluster)
    new = _checked_in_cluster(new, adoption)
    tested = [*adoption.data.devices.values(), *([] if planning else [label_disk])]
    new = replace(new, risk=accepted_risk(tested, cluster, say, accept=accept_risk, overwrite=False))
    label = adoption.label(new, scope=_checked_scope(scope), old_lease_s=old_lease_s)
    if state is None:
        warn("without --state, clients lose their locks")
    elif state.exists() and (why := adoption.data.user()):
        fail(f"{why}, so the list of clients in {state} is outdated: delete it. Nothing was changed", Exit.REFUSED)
    if planning:
        _show_plan(adoption, label, state, probe=not no_probe)
        return

    def blocker() -> str | None:
        return adoption.user() or _handover_blocker(label, state, probe=not no_probe)

    def released() -> OldClients:
        if wait_s:
            say("all checks have passed: stop the old server now")
            wait_until(
                lambda why: why is None,
                blocker,
                show=lambda why: f"waiting: {why}",
                what=f"volume {name}",
                timeout_s=wait_s,
                hint=lambda why: "The data was not touched; repeat this command",
            )
        return _old_clients(state, label)

    if not wait_s and (why := blocker()):
        fail(f"{why}. Nothing was changed; see docs/manual/migrate.md", Exit.REFUSED)
    adoption.carry_out(label, released, say)
    call(RescanDisks(volume=name, after="volume adopt"))
    click.echo(f"volume {name} is adopted, and served by {wait_until_served(name)}")


def _checked_scope(scope: str | None) -> str:
    if scope is None:
        fail("give --scope, or --survey", Exit.USAGE)
    if not _SCOPE.fullmatch(scope):
        fail(f"--scope {scope!r} is not a host name of 1 to 64 characters", Exit.USAGE)
    return scope


def _imported(path: Path, mount_point: str | None) -> tuple[str, ...]:
    """An export that is left out would be stale for its clients, so the administrator must drop it deliberately."""
    with file_of("--exports", path) as text:
        found = syntax.import_file(text, mount_point)
        if found.skipped:
            raise ValueError(f"{some(found.skipped)} is not below {mount_point}; move its clients, and remove its line")
        if not found.exports:
            raise ValueError("it has no export")
    warn(*found.warnings)
    return found.entries


def _checked_in_cluster(new: VolumeSettings, adoption: Adoption) -> VolumeSettings:
    """The old server may still have the address, so it is not probed yet."""
    require_security(new)
    status = call(GetStatus())
    servers = new.nodes or [node.name for node in status.nodes if not node.votes_only]
    refuse_unseen([adoption.label_disk, *adoption.data.devices.values()], servers)
    return checked_in_cluster(new, status, probe=False)


def _handover_blocker(label: Label, state: Path | None, *, probe: bool) -> str | None:
    if state is not None and not state.is_dir():
        return f"{state} does not exist"
    try:
        if probe:
            settings.refuse_answered(label.address, call(ProbeAddress(address=label.address)))
    except RequestRefused:
        return f"another host still answers on {label.address.partition('/')[0]} (with proxy ARP, add --no-probe)"
    return None


def _old_clients(state: Path | None, label: Label) -> OldClients:
    clients = read_old_clients(state, label)
    unserved = ["NFSv3 clients have locks, but --nfs-versions lacks 3"] * ("3" not in label.nfs_versions)
    for warning in (*clients.warnings, *(unserved if clients.nfs3.hosts else ())):
        warn(f"{state}: {warning}")
    return clients


def _show_plan(adoption: Adoption, label: Label, state: Path | None, *, probe: bool) -> None:
    """Fails after the steps if they could not be carried out now."""
    data, first_grace_s = adoption.data, max(label.grace_s, label.old_lease_s)
    clients = f" ({_old_clients(state, label).describe()})" if state is not None and state.is_dir() else ""
    luns = some([f"{wwid} = {device}" for wwid, device in data.devices.items()])
    for line in (
        f"this node reserves {adoption.label_disk}, and writes a partition table and the label there",
        *[f"it records the clients that {state} lists{clients}"] * (state is not None),
        f"it reserves {luns} for the cluster, and writes nothing there",
        *(f"no host can use {other} any more" for other in data.neighbours),
        f"a node mounts the {label.fstype} file system {label.fs_uuid} on /srv/{label.volume}/export",
        *(f"it exports {export}" for export in label.exports),
        *(f"it exports the whole file system to {rule}" for rule in label.clients),
        f"it answers on {label.address} with the server scope {label.scope}, and tells the clients to reconnect",
        f"new opens and locks wait until all recorded clients are back, or for {first_grace_s} s",
    ):
        say(line)
    if why := data.user() or _handover_blocker(label, state, probe=probe):
        fail(f"{why}, so it cannot be adopted yet. All other checks have passed", Exit.REFUSED)


def refuse_unseen(disks: Collection[str], nodes: Collection[str]) -> None:
    """A node that does not see all disks of a volume cannot take it over."""
    for node in nodes:
        seen = {disk.wwid for disk in decode(HostFacts, trial("", node, HOST_FACTS, "", {}, FACTS_S)).disks}
        if unseen := sorted(set(map(named_wwid, disks)) - seen):
            fail(f"{node} does not see {some(unseen)}: map it to all nodes first. Nothing was changed", Exit.REFUSED)


def wait_until_served(name: str) -> str | None:
    def read() -> VolumeStatus | None:
        return next((each for each in call(GetStatus()).volumes if each.name == name), None)

    served = wait_until(
        lambda one: one is not None and one.is_served,
        read,
        show=lambda one: whereabouts(one) if one else "the nodes read the label",
        what=f"volume {name}",
        timeout_s=SERVED_S,
        hint=lambda one: "; ".join(one.problems if one else ()) or "See `hactl status`",
    )
    return served.server if served else None
