"""`hactl check` and `hactl volume add`: they work on the disks of this node, and hactld finds out afterwards."""

from __future__ import annotations

import ipaddress
import re
import subprocess
import time
from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager, closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from fencing._format import FILE_SYSTEMS, format_volume, remove_volume, stopped_volume
from fencing.acquisition.acquire import stamp
from fencing.acquisition.handle import Handle
from fencing.acquisition.timing import Stopwatch
from fencing.devices._discover import disks, look_at
from fencing.devices._disk import open_lun
from fencing.devices._disk import wwid as wwid_of
from fencing.devices._partitions import partition
from fencing.label import MIRROR, SINCE, Label, VolumeSettings
from fencing.mirror import members
from fencing.model import PROBE_EPOCH
from fencing.preflight.device_check import CheckResult, check_device
from fencing.preflight.promises import Verdict, promise_of
from fs.errors import FsError
from fs.mount import superblock
from fs.mount._assemble import Assembly
from fs.nfs import _kerberos, _tls, grace
from fs.nfs.access import chosen
from fs.stack import KINDS, Stack
from hactl.cli import render
from hactl.cli.client import Exit, ask, fail, find
from hactl.cli.options import (
    DISK,
    VOLUME,
    clients_option,
    config_option,
    json_option,
    nodes_option,
    snapshot_space_option,
    threads_option,
    weight_option,
)
from hactl.cli.plan import Plan, plan_option
from hactl.config.settings import Config, load
from hactl.storage_checks.results import PreflightResults
from hactl.volume.luns import sets as lun_sets
from hactl.volume.luns.sets import LunSet
from hactl.volume.record import Records

NAME = re.compile(r"[a-z][a-z0-9-]{0,14}")
NOT_SERVED = "it is stopped, so no client waits"
ACCEPT = "accept the risk permanently with --accept-risk"
STABLE, BOOT = Path("/var/lib/hactl"), Path("/run/hactl")


@click.group()
def volume() -> None:
    """The volumes of the cluster."""


@click.command()
@click.argument("device", type=DISK)
@config_option
@json_option
def check(device: str, config: Path, json_wanted: bool) -> None:
    """Is DEVICE fit for a volume? Tries every reservation operation with a scratch key and reads each back.

    On a device in use, only what changes nothing is tried. Exit code 5 if a check failed.
    """
    results = checked_device(device, load(config))
    each = [asdict(result) for result in results]
    render.show(each, render.checks(each), json_wanted)
    if not all(result.ok for result in results):
        raise SystemExit(int(Exit.DEGRADED))


def checked_device(device: str, cluster: Config) -> list[CheckResult]:
    name = named_wwid(device)
    with closing(open_lun(device)) as lun:
        results = check_device(lun.port, cluster.identity.key(PROBE_EPOCH))
    return [CheckResult(name="unique name", ok=True, detail=name), *results]


def refuse_unfit(device: str, cluster: Config, purpose: str, force: bool, hint: str = "") -> list[str]:
    """Fails if the device did, unless it is forced: then returns the promises that it breaks, as the preflight names
    them."""
    failed = [each for each in checked_device(device, cluster) if not each.ok]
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
    config: Path,
    **wanted: Any,
) -> None:
    """Create the volume NAME on whole disks, and serve it. Several disks need --stack.

    A disk is named by its WWID, as `hactl doctor` lists it, or by its device file.
    """
    cluster = load(config)
    check_name(name)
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
        **times | checked_settings(times, cluster.numbers, **wanted),
    )
    if not formatting:
        fail("this writes a new file system: repeat the command with --format", Exit.USAGE)
    _check_stack(new, devices)
    if (stack == MIRROR) != bool(witness) or (witness and len(devices) != 2):
        fail("--stack mirror takes two disks and a --witness, and nothing else takes one", Exit.USAGE)
    if witness:
        refuse_older_nodes()
        devices = (*devices, witness)
    kept_percent = snapshot_percent or 0
    if kept_percent and not new.stack.startswith("lvm"):
        fail("--snapshot-space is for a volume on LVM: add --stack lvm", Exit.USAGE)
    _kerberos.require(name, new.clients)
    _tls.require(name, new.clients)
    _refuse_known(name, reuse_name)
    risks: dict[str, None] = {}
    for device in devices:
        risks |= dict.fromkeys(refuse_unfit(device, cluster, "a volume", accept_risk, ACCEPT))
        risks |= dict.fromkeys(known_risks(device, accept_risk))
    new = replace(new, risk=", ".join(risks))
    label = format_volume(
        devices,
        new,
        cluster.identity,
        **epochs(name),
        join=(lambda uuid, parts: Assembly(Stack.of(new.stack, name, uuid, parts), kept_percent))
        if new.stack
        else None,
        witness=witness or "",
        force=force,
        say=lambda line: click.echo(f"  {line}"),
    )
    ask("rescan", volume=name, after="volume add")
    click.echo(f"volume {name} is ready on {', '.join(devices)}, epoch {label.epoch}; it will be served in a moment")
    if new.clients:
        click.echo(f"on a client: mount -t nfs4 -o vers=4.2,hard {new.address.partition('/')[0]}:/ /mnt")


@volume.command("check")
@click.argument("name", type=VOLUME)
@click.option("--repair", is_flag=True, help="Correct what is wrong with it. Files that are damaged may be lost.")
@plan_option
@config_option
def volume_check(name: str, repair: bool, planning: bool, config: Path) -> None:
    """Check the file system of a stopped volume from this node. Exit code 5 if it is damaged.

    Do not start the volume before this ends.
    """
    cluster = load(config)
    before, luns = _stopped(name, cluster)
    parts = tuple(partition(device, 2) for device in luns.devices.values())
    kind = superblock.FILE_SYSTEMS[luns.label.fstype]
    tool = kind.repair if repair else kind.check
    steps = (f"this node takes {luns.describe()} for itself, and runs `{' '.join(tool)}` on its file system",)
    Plan(volume=before, steps=steps, stall=NOT_SERVED).agree(planning=planning)
    with _owned(luns, cluster) as (label, handle):
        stack = label.stack
        if stack == MIRROR:
            stack, parts = "", (partition(luns.devices[_leg_to_check(label, handle, repair)], 2),)
        joined = Assembly(Stack.of(stack, name, label.volume_uuid, parts))
        try:
            joined.assemble()
            status = subprocess.run([*tool, joined.stack.device], check=False).returncode
        finally:
            joined.disassemble()
    if not repair and status == kind.damaged:
        fail(f"volume {name} is damaged: see above, and repeat this with --repair", Exit.DEGRADED)
    if status not in (kind.repaired if repair else (0,)):
        fail(f"{tool[0]} failed with status {status}: see above. Volume {name} may be damaged", Exit.DEGRADED)
    click.echo(f"volume {name} is in order; `hactl volume start {name}` serves it again")


def _leg_to_check(label: Label, handle: Handle, repair: bool) -> str:
    """After a repair the other one gets a full copy."""
    if why := members.missing(label, label.wwids):
        fail(f"volume {label.volume}: {why}", Exit.REFUSED)
    leg = min(members.having(label, members.COMPLETE))
    label = members.forgetting(label, members.legs(label) - {leg} if repair else ())
    stamp(handle, replace(label, epoch=handle.epoch, seq=label.seq + 1), stopwatch=Stopwatch(time.monotonic))
    return leg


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

    Its file system stays on the second partition of each disk, unless --wipe is given.
    """
    cluster = load(config)
    before, luns = _stopped(name, cluster, removing=True)
    devices = list(luns.devices.values())
    what = "its data is lost" if wipe else "its data stays on them"
    steps = (f"this node takes label and reservation off {luns.identify()}; {what}", "all nodes forget the volume")
    Plan(volume=before, steps=steps, stall=NOT_SERVED).agree(planning=planning)
    if not yes and not click.confirm(f"Volume {name} on {luns.identify()} will be no more, {what}. Go on?"):
        fail("nothing was changed", Exit.REFUSED)
    with _owned(luns, cluster, whole=False) as (_, handle):
        remove_volume(handle, devices, with_data=wipe)
    ask("rescan", volume=name, after="volume remove", removed=luns.label.volume_uuid)
    click.echo(f"volume {name} is removed; {', '.join(devices)} may be used for something else")


def _stopped(name: str, cluster: Config, *, removing: bool = False) -> tuple[dict[str, Any], LunSet]:
    """A stopped volume and its disks. Fails if it is not stopped, or this node does not see all of them. `removing`:
    some may have no label any more, since that was interrupted."""
    before = find("volume", name, ask("status")["volumes"])
    if before["state"] != "stopped":
        fail(f"volume {name} is not stopped: `hactl volume stop {name}` first. Nothing was changed", Exit.REFUSED)
    luns, blank = seen_luns(name, cluster)
    if luns.gone and not (removing and set(luns.label.wwids) - set(luns.devices) <= blank):
        fail(f"volume {name}: {luns.gone}. Nothing was changed", Exit.REFUSED)
    return before, luns


def seen_luns(name: str, cluster: Config) -> tuple[LunSet, set[str]]:
    """The disks of a volume that this node sees, be it not all of them; and which disks have no label. Fails if there
    are none, or two such volumes."""
    seen = [look_at(disk.device) for disk in disks()]
    found, _ = lun_sets.gather(seen, cluster.cluster.uuid)
    mine = [luns for luns in found.values() if luns.label.volume == name]
    if not mine:
        again = "If it was removed already, restart hactld on the nodes that still report it"
        fail(f"volume {name}: this node sees none of its disks. {again}. Nothing was changed", Exit.REFUSED)
    if len(mine) > 1:
        fail(
            f"volume {name}: {len(mine)} volumes of this name are seen on this node. Nothing was changed", Exit.REFUSED
        )
    return mine[0], {disk.wwid for disk in seen if disk.label is None}


def change_stopped(name: str, config: Path, settings: dict[str, Any]) -> None:
    """Write other settings into the label of a stopped volume. Fails if that is refused."""
    cluster = load(config)
    _, luns = _stopped(name, cluster)
    with _owned(luns, cluster) as (label, handle):
        if "volume" in settings:
            settings = settings | {"first_name": label.server_name}
        changed = replace(label, epoch=handle.epoch, seq=label.seq + 1, **settings)
        stamp(handle, changed, stopwatch=Stopwatch(time.monotonic))
    ask("rescan", volume=name, after="volume set")


def check_name(name: str) -> None:
    """Of a new volume. Fails for a wrong one."""
    if not NAME.fullmatch(name):
        fail(f"{name!r}: use 1 to 15 lower-case letters, digits and dashes, beginning with a letter", Exit.USAGE)


def checked_settings(
    before: Mapping[str, Any],
    known_nodes: Collection[str],
    *,
    clients: tuple[str, ...],
    nodes: tuple[str, ...],
    address: str | None,
    lease_s: int | None,
    grace_s: int | None,
    weight: int | None,
    threads: int | None,
) -> dict[str, Any]:
    """What was given, as the label has it. Fails for wrong input. `before`: the volume's present times."""
    if unknown := [node for node in nodes if node not in known_nodes]:
        fail(f"no node {unknown[0]!r}; there are {', '.join(sorted(known_nodes))}", Exit.USAGE)
    try:
        networks = tuple(chosen(each) for each in clients)
        if address is not None and ("/" not in address or ipaddress.ip_interface(address).network.prefixlen == 0):
            raise ValueError(f"{address!r} has no prefix length")
    except ValueError as wrong:
        fail(f"{wrong}; write networks like 192.0.2.0/24, and the address like 192.0.2.50/24", Exit.USAGE)
    times = {key: value for key, value in (("lease_s", lease_s), ("grace_s", grace_s)) if value is not None}
    if times and (wrong_times := grace.violations(**{key: before[key] for key in ("lease_s", "grace_s")} | times)):
        fail("; ".join(wrong_times), Exit.USAGE)
    others = {"clients": networks, "nodes": nodes, "address": address}
    numbers = {key: value for key, value in (("weight", weight), ("threads", threads)) if value is not None}
    return times | numbers | {key: value for key, value in others.items() if value}


def _owned(luns: LunSet, cluster: Config, whole: bool = True) -> AbstractContextManager[tuple[Label, Handle]]:
    """The disks of a stopped volume, for this command alone."""
    devices = list(luns.devices.values())
    return stopped_volume(devices, cluster.identity, **epochs(luns.label.volume), whole=whole)


def epochs(name: str) -> dict[str, Any]:
    """`floor` and `intent` of `fencing.acquisition.acquire`, from the records of this node."""
    records = Records(STABLE, BOOT)
    return {"floor": records.floor(name), "intent": partial(records.intend, name)}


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
