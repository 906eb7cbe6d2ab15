"""`hactl check`, and `hactl volume add`, `check` and `remove`. `hactl/volume/offline.py` does the work on the disks."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from fencing._format import FILE_SYSTEMS
from fencing.devices._disk import wwid as wwid_of
from fencing.errors import some
from fencing.label import MIRROR, SINCE, VolumeSettings
from fencing.preflight.device_check import CheckResult
from fencing.preflight.promises import Verdict, promise_of
from fs.errors import FsError
from fs.mount import superblock
from fs.mount._assemble import Assembly
from fs.mount._check import CheckOutcome
from fs.nfs import _kerberos, _tls
from fs.stack import KINDS, Stack
from hactl.api.stopping import StopState
from hactl.cli import render
from hactl.cli.client import Exit, ask, fail, find, wait_until
from hactl.cli.options import (
    DISK,
    VOLUME,
    clients_option,
    config_option,
    json_option,
    nodes_option,
    probe_option,
    snapshot_space_option,
    threads_option,
    weight_option,
)
from hactl.cli.plan import Plan, plan_option
from hactl.config.settings import Config, load
from hactl.storage_checks.results import PreflightResults
from hactl.volume import offline, settings
from hactl.volume.offline import STABLE as STABLE
from hactl.volume.offline import NoDisksSeen, StoppedVolume
from hactl.volume.offline import epochs as epochs
from hactl.volume.offline import seen_luns as seen_luns
from nodewatch.decode import structure

NOT_SERVED = "it is stopped, so no client waits"
ACCEPT = "accept the risk permanently with --accept-risk"
FORGET_S = 15.0
DISCARD_WARNING = """\
If the log cannot be replayed, it is discarded. THE MOST RECENT CHANGES ARE THEN LOST, including writes that clients
have synced, and older files may be damaged. Take a snapshot of the LUNs on the storage first."""


@click.group()
def volume() -> None:
    """The volumes of the cluster."""


@click.command()
@click.argument("device", type=DISK)
@config_option
@json_option
def check(device: str, config: Path, json_wanted: bool) -> None:
    """Is DEVICE fit for a volume? Tries every reservation operation with a scratch key and reads each back.

    A device that is in use or not empty is never reserved: only what changes nothing is tried.
    Exit code 5 if a check failed.
    """
    results = checked_device(device, load(config))
    each = [asdict(result) for result in results]
    render.show(each, render.checks(each), json_wanted)
    if not all(result.ok for result in results):
        raise SystemExit(int(Exit.DEGRADED))


def checked_device(device: str, cluster: Config, overwrite: bool = False) -> list[CheckResult]:
    name = CheckResult(name="unique name", ok=True, detail=named_wwid(device))
    return [name, *offline.check_disk(device, cluster, overwrite=overwrite)]


def refuse_unfit(
    device: str, cluster: Config, purpose: str, force: bool, hint: str = "", *, overwrite: bool = False
) -> list[str]:
    """Fails if the device did, unless it is forced: then returns the promises that it breaks, as the preflight names
    them. A disk that is not empty is reserved for the test only with `overwrite`."""
    failed = [each for each in checked_device(device, cluster, overwrite) if not each.ok]
    if failed and not force:
        bad = "; ".join(f"{each.name}: {each.detail}" for each in failed)
        to_do = f"; use other storage, repair it, or {hint}" if hint else ""
        fail(f"{device} is not fit for {purpose} ({bad}). Nothing was written{to_do}", Exit.REFUSED)
    return [promise_of(each.name).value for each in failed]


def named_wwid(device: str) -> str:
    """The WWID of a disk. Fails for anything else."""
    try:
        return wwid_of(device)
    except OSError as wrong:
        fail(f"{device}: {wrong.strerror or wrong}", Exit.USAGE)


def known_risks(device: str, accepted: bool) -> list[str]:
    """What the last preflight of the device found broken. Fails unless that is accepted."""
    result = PreflightResults(STABLE).of(named_wwid(device))
    if result is None:
        click.echo(f"  no preflight of {device} is on record; only that tests it from several nodes")
    if result is None or result.verdict != Verdict.BROKEN:
        return []
    if not accepted:
        broken = f"the preflight of {device} found broken: {result.risk} (docs/preflight.md)"
        fail(f"{broken}. Nothing was written; use other storage, repair it, or {ACCEPT}", Exit.REFUSED)
    return result.risk.split(", ")


@volume.command("add")
@click.argument("name")
@click.argument("devices", metavar="DISKS...", nargs=-1, required=True, type=DISK)
@click.option("--stack", type=click.Choice([kind for kind in KINDS if kind]), help="Joins several disks to one volume.")
@click.option("--witness", type=DISK, help="With --stack mirror: a small disk on a third array.")
@click.option("--address", required=True, help="The address that clients mount, with its prefix: 192.0.2.50/24.")
@probe_option
@clients_option
@click.option(
    "--export",
    type=click.Choice(["nfs", "none"]),
    default="nfs",
    show_default=True,
    help="none: only for services that run where the volume is (docs/administration.md).",
)
@click.option("--fs", "fstype", type=click.Choice(list(FILE_SYSTEMS)), default="ext4", show_default=True)
@snapshot_space_option
@nodes_option
@weight_option
@threads_option
@click.option("--lease-s", default=10, show_default=True, help="NFSv4 lease, seconds.")
@click.option("--grace-s", type=int, help="How long a takeover waits for clients; the lease if not given.")
@click.option("--format", "formatting", is_flag=True, help="Write partition table, label and file system.")
@click.option("--force", is_flag=True, help="Also on disks that are not empty: ALL DATA ON THEM IS LOST.")
@click.option("--accept-risk", is_flag=True, help="Also on storage that failed `preflight` or `check`.")
@click.option("--reuse-name", is_flag=True, help="The disk of an earlier volume NAME is gone permanently.")
@config_option
def volume_add(
    name: str,
    devices: tuple[str, ...],
    stack: str | None,
    witness: str | None,
    export: str,
    fstype: str,
    snapshot_percent: int | None,
    formatting: bool,
    force: bool,
    accept_risk: bool,
    reuse_name: bool,
    no_probe: bool,
    config: Path,
    **wanted: Any,
) -> None:
    """Create the volume NAME on whole disks, and serve it. Several disks need --stack.

    A disk is named by its WWID, as `hactl doctor` lists it, or by its device file.
    """
    cluster = load(config)
    settings.check_name(name)
    if export == "none" and wanted["clients"]:
        fail("--export none has no --clients", Exit.USAGE)
    if export == "nfs" and not wanted["clients"]:
        fail("name who may mount it: --clients 192.0.2.0/24, or --export none", Exit.USAGE)
    times = {"lease_s": wanted["lease_s"], "grace_s": wanted["lease_s"]}
    new = VolumeSettings(
        volume=name,
        cluster_name=cluster.cluster.name,
        wanted="started",
        fstype=fstype,
        stack=stack or "",
        **times | settings.checked_settings(times, cluster.numbers, **wanted),
    )
    if not formatting:
        fail("this writes a new file system: repeat the command with --format", Exit.USAGE)
    _check_stack(new, devices)
    if (stack == MIRROR) != bool(witness) or (witness and len(devices) != 2):
        fail("--stack mirror takes two disks and a --witness, and nothing else takes one", Exit.USAGE)
    if witness:
        refuse_older_nodes()
        devices = (*devices, witness)
    if snapshot_percent and not new.stack.startswith("lvm"):
        fail("--snapshot-space is for a volume on LVM: add --stack lvm", Exit.USAGE)
    _kerberos.require(name, new.clients)
    _tls.require(name, new.clients)
    _refuse_known(name, reuse_name)
    new = replace(new, address=checked_address(name, new.address, new.nodes, ask("status"), probe=not no_probe))
    risks: dict[str, None] = {}
    for device in devices:
        risks |= dict.fromkeys(refuse_unfit(device, cluster, "a volume", accept_risk, ACCEPT, overwrite=force))
        risks |= dict.fromkeys(known_risks(device, accept_risk))
    new = replace(new, risk=", ".join(risks))
    label = offline.create(
        devices, new, cluster, witness=witness or "", snapshot_percent=snapshot_percent or 0, overwrite=force, say=say
    )
    ask("rescan", volume=name, after="volume add")
    click.echo(f"volume {name} is ready on {', '.join(devices)}, epoch {label.epoch}; it will be served in a moment")
    if new.clients:
        click.echo(f"on a client: {settings.mount_command(new.address)}")


def checked_address(name: str, address: str, nodes: Collection[str], state: dict[str, Any], *, probe: bool) -> str:
    """The floating IP as the label is to store it. Fails if it is in use, or if none of `nodes` could serve it."""
    answers = ask("probe-address", address=address)
    networks = {node: structure(settings.NodeNetworks, each) for node, each in answers.items()}
    volumes = {each["name"]: each["address"] for each in state["volumes"] if each["name"] != name}
    servers = nodes or [node["name"] for node in state["nodes"] if not node["votes_only"]]
    placed, warnings = settings.place_address(address, volumes, networks, servers)
    for warning in warnings + (settings.refuse_answered(placed, networks) if probe else []):
        click.echo(f"  warning: {warning}", err=True)
    if placed != address:
        say(f"using {placed}, with the prefix of the nodes' network")
    return placed


def say(line: str) -> None:
    click.echo(f"  {line}")


def stop_state(name: str) -> StopState:
    return structure(StopState, ask("stop-state", volume=name))


def find_stopped(name: str, config: Path, *, force: bool = False) -> StoppedVolume:
    """Fails if the volume is not stopped, or if this node sees none of its disks."""
    return StoppedVolume.find(name, load(config), partial(stop_state, name), say, force=force)


@volume.command("check")
@click.argument("name", type=VOLUME)
@click.option("--repair", is_flag=True, help="Correct what is wrong with it. Files that are damaged may be lost.")
@click.option(
    "--discard-log", is_flag=True, help="With --repair: discard an XFS log that cannot be replayed. LOSES DATA."
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@plan_option
@config_option
def volume_check(name: str, repair: bool, discard_log: bool, yes: bool, planning: bool, config: Path) -> None:
    """Check the file system of a stopped volume from this node. Exit code 5 if it is damaged.

    The journal is replayed first if that is necessary. Do not start the volume before this command ends.
    """
    before = find("volume", name, ask("status")["volumes"])
    stopped = find_stopped(name, config)
    stopped.require_usable()
    tools = superblock.FILE_SYSTEMS[stopped.luns.label.fstype]
    if discard_log and not (repair and tools.discard_log):
        fail("--discard-log needs --repair, and is only for XFS", Exit.USAGE)
    steps = (
        f"this node takes {stopped.luns.describe()} for itself, and replays the journal if necessary",
        f"it runs `{' '.join(tools.repair if repair else tools.check)}` on the file system",
        *[f"it runs `{' '.join(tools.discard_log)}` if the log cannot be replayed"] * discard_log,
    )
    Plan(volume=before, steps=steps, stall=NOT_SERVED).agree(planning=planning)
    if discard_log:
        click.echo(DISCARD_WARNING)
        if not yes and not click.confirm(f"Discard the log of volume {name} if it cannot be replayed?"):
            fail("nothing was changed", Exit.REFUSED)
    try:
        outcome, errors = stopped.check(repair=repair, discard_log=discard_log)
    finally:
        ask("rescan")
    again = f"`hactl volume check {name} --repair"
    if outcome is CheckOutcome.LOG_UNUSABLE and repair:
        loss = "discards it, which loses the most recent changes"
        fail(f"volume {name} is not repaired: its log cannot be replayed. {again} --discard-log` {loss}", Exit.DEGRADED)
    if outcome is not CheckOutcome.CLEAN:
        why = "see above" if outcome is CheckOutcome.DAMAGED else "its journal cannot be replayed"
        fail(f"volume {name} is damaged: {why}, and repeat this with --repair", Exit.DEGRADED)
    if errors:
        say(f"its superblock records {errors} earlier errors; {again}` clears them")
    click.echo(f"volume {name} is in order; `hactl volume start {name}` serves it again")


def refuse_older_nodes() -> None:
    nodes = [node for node in ask("status")["nodes"] if not node["votes_only"]]
    if behind := [node["name"] for node in nodes if node["label_format"] < SINCE["states"]]:
        fail(f"{', '.join(behind)}: unreachable, or of a release without mirrors. Nothing was changed", Exit.REFUSED)


@volume.command("remove")
@click.argument("name", type=VOLUME)
@click.option("--wipe", is_flag=True, help="Also what is on it: ALL ITS DATA IS LOST.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@plan_option
@config_option
def volume_remove(name: str, wipe: bool, yes: bool, planning: bool, config: Path) -> None:
    """Make the disks of a stopped volume ordinary disks again: without label, without reservation.

    Its file system stays on the second partition of each disk, unless --wipe is given. A volume that has lost some or
    all of its LUNs can be removed, too.
    """
    state = ask("status")
    known = state["volumes"] + state.get("missing_volumes", [])
    try:
        stopped = find_stopped(name, config)
    except NoDisksSeen:
        _forget(find("volume", name, known), wipe=wipe, yes=yes, planning=planning)
        return
    luns = stopped.luns
    if not luns.gone:  # A node that starts without some LUN of a volume does not list the volume.
        find("volume", name, known)
    elif stopped.lost and stop_state(name).ready:
        stopped.require_usable()
    what = "its data is lost" if wipe else "its data stays on them"
    lost = [f"{some(stopped.lost)} cannot be reached, and keeps its label, reservation and data"] * bool(stopped.lost)
    legs = [] if wipe else offline.where_data_stays(luns.label, luns.devices)
    steps = (f"this node takes label and reservation off {luns.identify()}; {what}", "all nodes forget the volume")
    Plan(volume={}, steps=(*steps, *lost, *legs), stall=NOT_SERVED).agree(planning=planning)
    for line in (*lost, *legs):
        say(line)
    data = "erase" if wipe else "keep"
    if not yes and not click.confirm(f"Remove volume {name} from {luns.identify()} and {data} its data?"):
        fail("nothing was changed", Exit.REFUSED)
    stopped.remove(wipe=wipe)
    ask("rescan", volume=name, after="volume remove", removed=luns.label.volume_uuid)
    click.echo(f"volume {name} is removed; {', '.join(luns.devices.values())} may be used for something else")


def _forget(before: dict[str, Any], *, wipe: bool, yes: bool, planning: bool) -> None:
    """Removes a volume whose disks are gone, or have lost their labels. A node that still sees one keeps the volume."""
    name, unseen = before["name"], f"this node sees no disk of volume {before['name']}"
    if ready := stop_state(name).ready:
        fail(f"{unseen}; run this command on {ready[0]}. Nothing was changed", Exit.REFUSED)
    if wipe:
        fail(f"{unseen}, so it cannot erase the data. Without --wipe, the nodes forget the volume", Exit.REFUSED)
    Plan(volume=before, steps=(unseen, "all nodes forget the volume"), stall=NOT_SERVED).agree(planning=planning)
    if not yes and not click.confirm(f"No disk of volume {name} is seen on this node. Forget the volume?"):
        fail("nothing was changed", Exit.REFUSED)
    ask("rescan", volume=name, after="volume remove", removed=before["uuid"])
    wait_until(
        lambda state: not state.nodes,
        read=partial(stop_state, name),
        show=lambda state: f"known on {', '.join(state.nodes) or 'no node'}",
        what=f"volume {name}",
        timeout_s=FORGET_S,
        hint=lambda state: "These nodes still see a disk of it: run this command there",
    )
    click.echo(f"volume {name} is removed; it reappears if one of its disks comes back with its label")


def _refuse_known(name: str, reuse: bool) -> None:
    """Fails if there is a volume of that name, or was one whose disk may come back."""
    if name in [each["name"] for each in ask("status")["volumes"]]:
        fail(f"there is a volume {name} already; choose another name", Exit.USAGE)
    served = [] if reuse else ask("history", volume=name)
    if served:
        what = f"{served[-1]['to']} served a volume {name} before, and its disk may come back"
        fail(f"{what}. Choose another name, or use --reuse-name if that disk is gone permanently", Exit.USAGE)


def _check_stack(new: VolumeSettings, disks: tuple[str, ...]) -> None:
    """Fails if these disks cannot be joined like this, or this node lacks the tools for it."""
    if len(disks) > 1 and not new.stack:
        choices = "; ".join(f"--stack {kind}: {each.about}" for kind, each in KINDS.items() if kind)
        fail(f"{len(disks)} disks need something that joins them: {choices}", Exit.USAGE)
    try:
        Assembly(Stack.of(new.stack, new.volume, "", disks)).prepare()
    except ValueError as wrong:
        fail(str(wrong), Exit.USAGE)
    except FsError as wrong:
        fail(f"{wrong}. Nothing was written", Exit.REFUSED)
