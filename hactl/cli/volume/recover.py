"""`hactl volume recover`, and the other commands that change the disks of a volume which no node can serve."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import click

from fencing.errors import some
from fencing.label import MIRROR
from fencing.mirror import members
from fs.mount.superblock import CheckOutcome
from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.disks.orders import follow, order_the_rest
from hactl.cli.options import DISK, VOLUME, config_option, confirm, say, yes_option
from hactl.cli.volume.change import wait_for_volume
from hactl.cli.volume.handles import announced_generation
from hactl.cli.volume.offline import find_stopped
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.cli.volume.start_stop import order_stop
from hactl.config.settings import load
from hactl.local_disks.commands.local import disk_of
from hactl.protocol.client import call
from hactl.protocol.placement import StartVolume, StopVolume
from hactl.protocol.status import ClusterStatus, VolumeStatus, Wanted
from hactl.protocol.volumes import RescanDisks
from hactl.storage_checks.fitness import refuse_new_risks
from hactl.volume.offline.disks import label_on, named_wwid, seen_luns, wwid_or_name
from hactl.volume.offline.recovery import Cancellation, ForcedLeg, LostLunReplacement, MirrorRemains
from hactl.volume.offline.rules import MISSING_REPORT_HINT, refuse_servable, refuse_startable, remedy_for_lost_luns
from hactl.volume.storage.mirror import leg_choice

STEP_S = 120.0
REPORTS_S = 30.0


@click.command("recover")
@click.argument("name", type=VOLUME)
@click.option("--leg", help="Continue from this leg of a mirror: a node, or a disk. Default: the newest.")
@yes_option
@plan_option
@config_option
@changing
def volume_recover(name: str, leg: str | None, yes: bool, planning: bool, config: Path) -> None:
    """Bring back a volume that does not return automatically.

    The command reads the disks, says what has happened and what would be lost, and asks before it changes anything. A
    mirror continues from its newest leg. If the disks are in order, the file system is checked and repaired.

    Example: hactl volume recover v1 --plan
    """
    state, volume = _unserved(name)
    if state.me not in volume.devices and volume.devices:
        fail(f"this node does not use the disks of volume {name}; run this on {min(volume.devices)}", Exit.REFUSED)
    luns = seen_luns(name, load(config))[0]
    remains = MirrorRemains.find(luns) if luns.label.stack == MIRROR else None
    if remains is not None and not leg_choice.is_servable(remains.labels):
        _recover_mirror(volume, remains, leg, yes=yes, planning=planning, config=config)
    elif luns.gone:
        fail(f"volume {name}: {luns.gone}. {remedy_for_lost_luns(luns)}. Nothing was changed", Exit.REFUSED)
    elif leg:
        fail(f"the disks of volume {name} agree, so there is no leg to choose. Nothing was changed", Exit.REFUSED)
    else:
        say("its disks are in order, so this node stops the volume, checks its file system, and starts it")
        _agree("Continue?", yes=yes, planning=planning)
        _unserved(name)  # The question may have waited for long.
        _stop(name)
        _check(name, config, yes=yes)
    call(StartVolume(volume=name))
    served = wait_for_volume(name, lambda now: now.is_served, STEP_S)
    click.echo(f"volume {name} is served by {served.server}; `hactl status` shows what remains to be done")


def _unserved(name: str) -> tuple[ClusterStatus, VolumeStatus]:
    """Ends the command if the volume is served. A hactld that has just started does not know that yet."""
    state, volume = wait_until(
        lambda seen: not seen[1].awaits_reports,
        read=lambda: look(name),
        show=lambda seen: "waiting for the reports of the other nodes",
        what=f"volume {name}",
        timeout_s=REPORTS_S,
        hint=lambda seen: f"{MISSING_REPORT_HINT}. Nothing was changed",
    )
    if volume.is_served:
        unchanged(f"volume {name} is served by {volume.server}")
    return state, volume


def _recover_mirror(
    volume: VolumeStatus, remains: MirrorRemains, named: str | None, *, yes: bool, planning: bool, config: Path
) -> None:
    name, found, hosts = volume.name, remains.labels, list(volume.hosts.values())

    def name_of(wwid: str) -> str:
        return volume.hosts[wwid] if hosts.count(volume.hosts.get(wwid, "")) == 1 else wwid

    refuse_servable(volume)
    for finding in leg_choice.findings(found, name_of):
        say(finding)
    legs = leg_choice.readable_legs(found)
    leg = wwid_or_name(disk_of(named, volume)) if named else leg_choice.newest_leg(found)
    if leg is None or leg not in legs:
        choices = " or ".join(f"`hactl volume recover {name} --leg {name_of(wwid)}`" for wwid in legs)
        why = f"{named} is not a readable leg" if named else "no readable leg is known to have the newest data"
        way_out = f"accept the loss with {choices}" if legs else "restore the files from a backup"
        fail(f"{why}. Bring the missing disks back, or {way_out}. Nothing was changed", Exit.REFUSED)
    say(f"from the leg {name_of(leg)}: {leg_choice.loss(leg, found)}")
    if members.restarted_from(leg, found, "").stack != MIRROR:
        say("it is no longer a mirror afterwards; unmap its other LUNs from all nodes if they are on an array")
    for other in sorted(set(legs) - {leg}):
        say(f"the leg {name_of(other)} is OVERWRITTEN")
    generation = announced_generation(found[leg])
    _agree("Continue?", yes=yes, planning=planning)
    refuse_servable(look(name)[1])  # The question may have waited for long.
    _stop(name)
    remains.continue_from(leg, load(config), generation)
    call(RescanDisks(volume=name, after="volume recover"))
    _withdraw_former_disks(volume, {wwid for label in found.values() for wwid in label.wwids})
    if not leg_choice.is_consistent(leg, found):
        _check(name, config, yes=yes)


def _agree(question: str, *, yes: bool, planning: bool) -> None:
    if planning:
        raise click.exceptions.Exit(0)
    confirm(question, yes=yes)


def _stop(name: str) -> None:
    order_stop(name, force=False, written_at=None, timeout_s=STEP_S)


def _check(name: str, config: Path, *, yes: bool) -> None:
    def is_clean(*, repair: bool) -> bool:
        try:
            return find_stopped(name, config).check(repair=repair, discard_log=False)[0] is CheckOutcome.CLEAN
        finally:
            call(RescanDisks())

    question = "The file system is damaged. Repair it, although damaged files may be lost?"
    if not (is_clean(repair=False) or ((yes or click.confirm(question)) and is_clean(repair=True))):
        fail(f"volume {name} is damaged, and stays stopped; see `hactl volume check {name} --repair`", Exit.DEGRADED)


def _withdraw_former_disks(volume: VolumeStatus, wwids: Collection[str]) -> None:
    if volume.hosts:
        order_the_rest(volume.name, sorted(wwids))


def _finish(volume: VolumeStatus) -> None:
    order_the_rest(volume.name)
    if volume.wanted == Wanted.STARTED:
        follow(volume)


@click.command("force")
@click.argument("name", type=VOLUME)
@click.option("--leg", type=DISK, required=True, help="The remaining leg.")
@yes_option
@plan_option
@config_option
@changing
def volume_force(name: str, leg: str, yes: bool, planning: bool, config: Path) -> None:
    """Recover a mirror from its only remaining leg.

    `hactl volume recover` does this and the steps that follow it.

    Use this command only if the other leg is permanently gone. ACKNOWLEDGED WRITES MAY BE LOST.
    """
    cluster, (state, volume) = load(config), look(name)
    if (
        (label := label_on(volume, state.me, [leg]))
        and len(label.all_wwids) == 1
        and in_history("volume", "force", name)
    ):
        unchanged(f"volume {name} is already on {leg} alone")
    refuse_servable(volume)
    forced = ForcedLeg.find(name, cluster, leg)
    steps = (f"this node makes {leg} the only LUN of volume {name}, and stops the volume", forced.loss)
    generation = announced_generation(forced.label)
    Plan(steps=steps, stall="no node can serve it now").agree(planning=planning)
    last_use = f"It was last used in epoch {forced.label.epoch}: `hactl history --volume {name}` shows when."
    click.echo(f"{forced.loss}. {last_use}")
    confirm("The other leg must never be mapped to these nodes again. Continue?", yes=yes)
    refuse_servable(look(name)[1])  # the question may have waited for long
    call(StopVolume(volume=name))
    forced.carry_out(cluster, generation)
    call(RescanDisks(volume=name, after="volume force"))
    _withdraw_former_disks(volume, forced.label.wwids)
    click.echo(f"volume {name} is on {leg} alone")
    click.echo(f"Run `hactl volume check {name} --repair` and `hactl volume start {name}`, and mount it again")


def replace_lost(volume: VolumeStatus, lost: str, new: str, *, yes: bool, planning: bool, config: Path) -> None:
    """This node fences what is left of a mirror that no node can serve, and gives it another disk."""
    name, cluster = volume.name, load(config)
    refuse_servable(volume)
    replacement = LostLunReplacement.find(name, cluster, lost, new)
    luns = replacement.luns.identify()
    steps = (
        f"this node takes {luns}, and records in its label that {named_wwid(new)} replaces {lost}",
        "a node that sees both serves the volume, and copies its data there",
    )
    may_lose = replacement.may_lose_writes()
    generation = announced_generation(replacement.luns.label) if may_lose else 0
    Plan(steps=steps, stall="no node can serve it now").agree(planning=planning)
    if may_lose and not yes:
        confirm(f"If {some(replacement.sources)} failed before {lost}, the writes in between are lost. Continue?")
    if not replacement.begun:
        refuse_new_risks(new, load(config), say, accepted=volume.risk)
    refuse_servable(look(name)[1])  # the question may have waited for long
    replacement.carry_out(cluster, generation)
    call(RescanDisks())
    _finish(volume)


def cancel_unserved(volume: VolumeStatus, ordered: set[str], *, yes: bool, planning: bool, config: Path) -> set[str]:
    """This node fences the LUNs that stay, and removes the others from LVM or md and from the label."""
    name, cluster = volume.name, load(config)
    cancellation = Cancellation.find(name, cluster)
    if not cancellation.new:
        if (unbegun := ordered - set(cancellation.luns.label.wwids)) and not planning:
            order_the_rest(name)
        return set() if planning else unbegun
    refuse_startable(volume)
    steps = (f"this node takes {some(cancellation.staying)}, and removes {some(cancellation.new)} from the volume",)
    may_lose = cancellation.may_lose_writes()
    generation = announced_generation(cancellation.luns.label) if may_lose else 0
    Plan(steps=steps, stall="it is not served now").agree(planning=planning)
    if may_lose and not yes:
        confirm("md marked one of the old LUNs as failed. Writes that reached only the new LUN are lost. Continue?")
    refuse_startable(look(name)[1])  # the question may have waited for long
    order_the_rest(name)  # First, so that the change cannot begin again.
    cancellation.carry_out(cluster, generation)
    call(RescanDisks(volume=name, after="volume cancel-change"))
    _finish(volume)
    return set(cancellation.new)
