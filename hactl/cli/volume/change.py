"""`hactl volume move`, `set` and `rename`."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Unpack

import click

from hactl.cli import render
from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import Exit, fail, progress, wait_until
from hactl.cli.options import (
    NFS_TIME,
    NODE,
    VOLUME,
    SettingOptions,
    clients_option,
    config_option,
    load_options,
    probe_option,
    say,
    serving_options,
    timeout_option,
    warn,
    xfs_risk_option,
)
from hactl.cli.volume.address import checked_address, servers_of
from hactl.cli.volume.offline import NOT_SERVED, find_stopped, stop_state
from hactl.cli.volume.plan import Plan, backups, force_option, pause_of, plan_option, planned_move, stall_of_move
from hactl.cli.volume.show import look
from hactl.config.settings import load
from hactl.local_disks.commands.privacy import require_private_settings
from hactl.protocol.changes import ChangeRequest, ChangeSettings, to_json
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases
from hactl.protocol.placement import MoveVolume
from hactl.protocol.status import ClusterStatus, GetStatus, VolumeState, VolumeStatus, Wanted
from hactl.protocol.volumes import ProbeAddress, RescanDisks, SetVolume
from hactl.usage.requests import PlanQuotas
from hactl.volume.offline.renaming import require_same_services
from hactl.volume.offline.rules import require_stopped
from hactl.volume.settings import (
    check_interfaces,
    check_name,
    check_second_address,
    checked_settings,
    differences,
    dormancy_notes,
    has_address,
    without_address,
)

MOVE_LEAST_S = 0.4
"""No move has ended sooner. To ask meanwhile takes a processor from hactld, while clients wait for it."""
SERVED_ELSEWHERE = "A move is abandoned if its target fails or the leader changes; see `hactl history`, and repeat it"
READ_BACK_S = 10.0
"""How long the nodes may take to read a stop from the label."""
NO_STALL = "no client waits"
STEPS: Mapping[str, str] = {
    VolumeState.LEAVING: "{} is releasing the volume",
    VolumeState.STARTING: "{} is taking over the volume",
    VolumeState.RECLAIMING: "clients are recovering on {}",
    VolumeState.SERVING: "{} serves the volume",
}
ENABLED_UNITS = Path("/etc/systemd/system")
_timeout = timeout_option()


@click.command("move")
@click.argument("name", type=VOLUME)
@click.argument("node", required=False, type=NODE)
@plan_option
@force_option
@_timeout
@click.option("--automatic", is_flag=True, help="Do nothing in maintenance mode. This is for units and timers.")
@click.option("--now", is_flag=True, help="Do not wait for idle clients that hold locks.")
@changing
def volume_move(
    name: str, node: str | None, planning: bool, force: bool, timeout_s: float, automatic: bool, now: bool
) -> None:
    """Move a volume to another node.

    Without NODE, the best backup node is chosen. The command waits until the volume is served there.

    If idle clients hold locks, the move first waits a few seconds until they can follow at once. All clients keep
    working meanwhile.

    Example: hactl volume move v1 n2
    """
    state, before = look(name)
    if automatic and state.maintenance:
        unchanged("maintenance mode is on")
    if node == before.server and before.is_served:
        wait_for_volume(name, lambda one: one.server == node and one.is_served, timeout_s)
        unchanged(f"volume {name} is served by {node}")
    target = node or before.next
    if target is not None:
        after = backups(state, before, target)
        plan = Plan(volume=before, steps=planned_move(before, target), stall=lambda: stall_of_move(name), backups=after)
        plan.agree(planning=planning, force=force)
    elif planning:
        fail(f"no other node is ready to take {name}; see `hactl explain {name}`", Exit.REFUSED)
    began = time.monotonic()
    goal = call(MoveVolume(volume=name, node=target or "", now=now)).target
    progress(f"moving volume {name} {f'from {before.server} ' if before.server else ''}to {goal}")
    time.sleep(MOVE_LEAST_S)
    after_move = wait_for_volume(name, lambda one: one.server == goal and one.is_served, timeout_s)
    click.echo(f"volume {name} is served by {goal} after {time.monotonic() - began:.1f} s{pause_of(after_move)}")


@click.command("set")
@click.argument("name", type=VOLUME)
@clients_option
@load_options
@serving_options
@click.option("--grace-s", type=NFS_TIME, help="Seconds that a failover waits for clients to reclaim state.")
@click.option("--address", help="New floating IP with prefix length. The old one stays until --drop-address.")
@probe_option
@click.option("--drop-address", metavar="ADDRESS", help="Remove one of the volume's two floating IPs.")
@click.option("--lease-s", type=NFS_TIME, help="NFS lease time in seconds.")
@xfs_risk_option
@plan_option
@force_option
@_timeout
@config_option
@changing
def volume_set(
    name: str,
    drop_address: str | None,
    no_probe: bool,
    accept_risk: bool,
    planning: bool,
    force: bool,
    timeout_s: float,
    config: Path,
    lease_s: int | None,
    **options: Unpack[SettingOptions],
) -> None:
    """Change the settings of a volume.

    Each option replaces the previous value. If the volume is being served, every change except --node, --weight
    and --interface takes effect through a planned move, for which this command waits. The primary keeps its interface
    until the volume leaves it.

    Example: hactl volume set v1 --clients 192.0.2.0/24 --threads 32
    """
    state, before = look(name)
    given = ChangeSettings(volume=name, force=force, lease_s=lease_s, **options)
    known_nodes = [node.name for node in state.nodes]
    change = checked_settings(given, known_nodes, lease_s=before.lease_s, grace_s=before.grace_s)
    if change.address and drop_address is not None:
        fail("add the new floating IP first, and drop the old one when no client uses it", Exit.USAGE)
    if not _changed(change) and drop_address is None:
        fail("no setting was given; see `hactl volume set --help`", Exit.USAGE)
    stopped = is_stopped(before)
    if not before.move_due:  # Otherwise an earlier command was interrupted before its move.
        change = differences(change, before)
        if drop_address and not has_address(before.address, drop_address) and "," not in before.address:
            drop_address = None
        if not _changed(change) and drop_address is None:
            unchanged(f"volume {name} already has these settings")
    _check_choices(change, before, state)
    change = replace(change, accept_risk=accept_risk or None)
    if change.address:
        if not stopped:
            check_second_address(name, before.address, change.address)
        nodes, links = change.nodes or before.nodes, _interfaces_after(change, before)
        address = checked_address(name, change.address, nodes, state, probe=not no_probe, named=links)
        change = replace(change, address=address if stopped else f"{address},{before.address}")
    if drop_address is not None:
        change = replace(change, address=without_address(name, before.address, drop_address))
    require_private_settings(before, change)
    if stopped:
        if change.grace_s is not None and change.grace_s < before.grace_s:
            what = f"clients that wait for the volume may need its grace_s of {before.grace_s}"
            fail(f"{what}: run `hactl volume start {name}` first. Nothing was changed", Exit.REFUSED)
        steps = [f"this node writes to the label of the stopped volume: {_listed(change)}"]
        if _adds_quotas(change, before):
            cost = ", and the other leg gets a full copy" if before.disks else ""
            steps.append(f"if ext4 does not count these quotas yet, this node reads every inode{cost}")
        Plan(steps=tuple(steps), stall=NOT_SERVED).agree(planning=planning)
        change_stopped(change, config)
    else:
        if change.grace_s is not None and change.grace_s < before.lease_s:
            say("clients must learn the shorter NFS lease first, so a second move shortens the grace period")
            _change_served(state, before, replace(change, grace_s=None), planning=planning, timeout_s=timeout_s)
            wait_for_volume(name, lambda now: now.state == VolumeState.SERVING and bool(now.next), timeout_s)
            shorter = ChangeSettings(volume=name, force=force, grace_s=change.grace_s)
            _change_served(*look(name), shorter, planning=False, timeout_s=timeout_s)
        else:
            _change_served(state, before, change, planning=planning, timeout_s=timeout_s)
    click.echo(f"volume {name} is changed")
    if change.interfaces is not None and not stopped and not change.needs_move:
        click.echo(f"{before.server} keeps its present interface until the volume leaves it")
    new, _, old = (change.address or "").partition(",")
    if old:
        click.echo(
            f"clients can use {new} and {old} now. On each of them, unmount the volume, then mount the new address."
        )
        click.echo(f"When all clients have remounted, run: hactl volume set {name} --drop-address {old}")


def _interfaces_after(change: ChangeSettings, before: VolumeStatus) -> tuple[str, ...]:
    return before.interfaces if change.interfaces is None else change.interfaces


def _check_choices(change: ChangeSettings, before: VolumeStatus, state: ClusterStatus) -> None:
    """Checks --interface and --keep-dormancy. Unlike for a new volume, a node may be unreachable."""
    servers = servers_of(change.nodes or before.nodes, state)
    if change.interfaces is not None and not change.address:
        networks = call(ProbeAddress(address=before.address.partition(",")[0]))
        warn(*check_interfaces(before.address, change.interfaces, networks, servers))
    if change.clients or change.keep_dormancy is not None:
        keep = before.keep_dormancy if change.keep_dormancy is None else change.keep_dormancy
        warn(*dormancy_notes(change.clients or before.clients, before.exports, keep))


@click.command("rename")
@click.argument("name", type=VOLUME)
@click.argument("new")
@plan_option
@force_option
@_timeout
@config_option
@changing
def volume_rename(name: str, new: str, planning: bool, force: bool, timeout_s: float, config: Path) -> None:
    """Rename a volume.

    Clients keep their mounts and locks. On the nodes, the mount point becomes /srv/NEW, and services must follow
    hactl-volume@NEW.target.

    Example: hactl volume rename v1 home
    """
    check_name(new)
    names = [each.name for each in call(GetStatus()).volumes]
    if name not in names and new in names and in_history(name):
        unchanged(f"there is no volume {name} any more, and {new} exists")
    state, before = look(name)
    if new in names:
        fail(f"a volume {new} already exists; choose another name", Exit.USAGE)
    distrust = load(config).cluster.fencing.distrust
    if (name in distrust) != (new in distrust):
        fail(
            f"[fencing] distrust in {config} must list both {name} and {new} on every node. Nothing was changed",
            Exit.REFUSED,
        )
    require_same_services(name, new, force=force)
    for unit in sorted({path.name for path in ENABLED_UNITS.glob(f"*/hactl-*@{name}.*")}):
        warn(f"{unit} keeps the old name; set up {unit.replace(f'@{name}.', f'@{new}.')} instead, on every node")
    change = ChangeSettings(volume=name, force=force, name=new)
    if is_stopped(before):
        steps = ("this node writes the new name to the label of the stopped volume",)
        Plan(steps=steps, stall=NOT_SERVED).agree(planning=planning)
        change_stopped(change, config)
    else:
        _change_served(state, before, change, planning=planning, timeout_s=timeout_s)
    click.echo(f"volume {name} is renamed to {new}")


def is_stopped(before: VolumeStatus) -> bool:
    """Only the leader's status shows a stop that the label does not record yet. Fails if the volume is neither stopped
    nor served."""
    if not before.is_served and before.state != VolumeState.STOPPED:
        if not (state := stop_state(before.name)).stopped:
            what = f"volume {before.name} is neither served nor stopped now"
            fail(f"{what}: wait until `hactl status` shows it served, or stop it. Nothing was changed", Exit.REFUSED)
        require_stopped(before.name, state)
    return not before.is_served


def change_stopped(change: ChangeSettings, config: Path) -> None:
    find_stopped(change.volume, config).change(change)
    call(RescanDisks(volume=change.volume, after="volume set"))


def change_without_move(
    before: VolumeStatus, change: ChangeSettings, config: Path, done: Callable[[VolumeStatus], bool]
) -> None:
    """Changes a stopped or a served volume, and waits until the status shows that."""
    if is_stopped(before):
        change_stopped(change, config)
    else:
        set_volume(able_server(before), change)
    wait_for_volume(before.name, done, READ_BACK_S)


def _change_served(
    state: ClusterStatus, before: VolumeStatus, change: ChangeSettings, *, planning: bool, timeout_s: float
) -> None:
    """Has the primary write the label, and watches the move that hactld makes if the change needs one."""
    name, server = before.name, able_server(before)
    able = backups(state, before, server, nodes=change.nodes or ())
    steps: tuple[str, ...] = (f"{server} writes to the volume's label: {_listed(change)}",)
    if _adds_quotas(change, before) and not call(GetOtherReleases()):
        steps += tuple(call(PlanQuotas(volume=name, mount_options=change.mount_options or ())).values())
    target = ""
    if change.needs_move:
        if not able:
            fail(
                f"no other node is ready to take {name}, and this change requires a move; nothing was changed",
                Exit.REFUSED,
            )
        target = before.next if before.next in able else able[0]
        steps += planned_move(before, target)
        able = backups(state, before, target, nodes=change.nodes or ())
    stall = (lambda: stall_of_move(name)) if target else NO_STALL
    Plan(volume=before, steps=steps, stall=stall, backups=able).agree(planning=planning, force=change.force)
    call(SetVolume(node=server, change=to_json(change), then_move=bool(target)))
    name = change.name or name
    if target:
        wait_until(
            lambda state: name in [volume.name for volume in state.volumes],
            read=lambda: call(GetStatus()),
            show=lambda state: "waiting for the primary's report",
            what=f"volume {name}",
            timeout_s=timeout_s,
        )
        wait_for_volume(name, lambda volume: volume.epoch > before.epoch and volume.is_served, timeout_s)


def _adds_quotas(change: ChangeSettings, before: VolumeStatus) -> bool:
    added = set(change.mount_options or ()) - set(before.mount_options)
    return any(option.endswith(("quota", "qnoenforce")) for option in added)


def _changed(change: ChangeSettings) -> dict[str, object]:
    flags = ("volume", "force", "accept_risk")
    return {key: value for key, value in asdict(change).items() if value is not None and key not in flags}


def _listed(change: ChangeSettings) -> str:
    return ", ".join(f"{key} = {render.plain(value)}" for key, value in _changed(change).items())


def able_server(volume: VolumeStatus) -> str:
    """Returns the node that serves the volume, or ends the command."""
    if volume.server is None or not volume.is_served:
        fail(f"volume {volume.name} is not served now; nothing was changed", Exit.REFUSED)
    return volume.server


def set_volume(server: str, change: ChangeRequest) -> Mapping[str, object]:
    return call(SetVolume(node=server, change=to_json(change)))


def whereabouts(volume: VolumeStatus) -> str:
    """Describes the state of the volume as a step of a command's progress."""
    if volume.server is None:
        return "waiting for a node to take the volume" if volume.wanted == Wanted.STARTED else "the volume is stopped"
    if volume.move_awaits:
        return f"{volume.server} still serves, and waits for the silent clients {', '.join(volume.move_awaits)}"
    return STEPS.get(volume.state, f"the volume is {volume.state} on {{}}").format(volume.server)


def wait_for_volume(name: str, done: Callable[[VolumeStatus], bool], timeout_s: float) -> VolumeStatus:
    return wait_until(
        lambda one: done(one) and not one.in_transit,
        read=lambda: look(name)[1],
        show=whereabouts,
        what=f"volume {name}",
        timeout_s=timeout_s,
        slowly=lambda one: bool(one.move_awaits),
        hint=lambda one: "; ".join(one.problems) or (SERVED_ELSEWHERE if one.is_served else "No reason is known"),
    )
