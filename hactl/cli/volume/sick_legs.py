"""The verbs of `hactl volume` that decide what hactld must not decide about a sick leg."""

from __future__ import annotations

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, harmless, wait_until
from hactl.cli.options import VOLUME, confirm, timeout_option, yes_option
from hactl.cli.volume.change import NO_STALL, able_server, set_volume
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.local_disks.commands.local import disk_of
from hactl.protocol.changes import RetryLeg, ZeroBlocks
from hactl.protocol.status import LegAction, SickLeg, VolumeStatus
from hactl.volume.offline.disks import wwid_or_name


def _served_mirror(name: str) -> tuple[str, VolumeStatus]:
    volume = look(name)[1]
    server = able_server(volume)
    if not volume.mirror:
        fail("this command requires a volume with --stack mirror", Exit.USAGE)
    return server, volume


@click.command("retry-leg")
@click.argument("name", type=VOLUME)
@click.argument("leg")
@click.option("--overwrite", is_flag=True, help="Replace the leg's data after a restore, or if the legs differ.")
@yes_option
@plan_option
@timeout_option(what="for the copy to begin")
@changing
def volume_retry_leg(name: str, leg: str, overwrite: bool, yes: bool, planning: bool, timeout_s: float) -> None:
    """Use a leg again that hactl keeps out of its mirror.

    LEG is a WWID, a device, or the node of a local disk. hactl forgets its failures, and copies what it has missed.
    If a comparison has found differences, --overwrite gives LEG a full copy of the other leg.

    Example: hactl volume retry-leg v1 n2
    """
    server, volume = _served_mirror(name)
    wwid = wwid_or_name(disk_of(leg, volume))
    if not any(disk.wwid == wwid and disk.state != "witness" for disk in volume.disks):
        fail(f"{leg} is not a leg of volume {name}; see `hactl volume show {name}`", Exit.USAGE)
    protected = _protected(volume, wwid)
    if protected and not overwrite:
        fail(f"leg {leg}: {protected.reason}. --overwrite erases them. Nothing was changed", Exit.REFUSED)
    step = f"{server} forgets the failures of leg {leg}, and copies what it has missed"
    differs = overwrite and not protected and _differs(volume)
    if protected:
        step = f"{server} OVERWRITES leg {leg}; {protected.reason}"
    elif differs:
        if [state for other, state in volume.mirror.items() if other != wwid].count("complete") == 0:
            fail(f"no other leg of volume {name} is complete. Nothing was changed", Exit.REFUSED)
        step = f"{server} OVERWRITES leg {leg} with the other leg, which is the only copy until that has ended"
    Plan(volume=volume, steps=(step,), stall=NO_STALL, backups=volume.ready).agree(planning=planning)
    if protected or differs:
        click.echo(step)
        confirm("The data that only this leg has will be lost. Continue?", yes=yes)
    set_volume(server, RetryLeg(volume=name, retry=wwid, force=bool(protected or differs)))

    def has_begun(now: VolumeStatus) -> bool:
        state = now.mirror.get(wwid)
        is_untouched = _protected(now, wwid) or (differs and state == "complete" and _differs(now))
        return state in ("copying", "complete") and not is_untouched

    wait_until(
        has_begun,
        read=lambda: look(name)[1],
        show=lambda now: f"leg {leg} is {now.mirror.get(wwid, 'not reported')}",
        what=f"volume {name}",
        timeout_s=timeout_s,
    )
    click.echo(f"volume {name} uses leg {leg}; `hactl status` shows the copy until the leg is complete")


def _differs(volume: VolumeStatus) -> bool:
    return bool(volume.comparison and volume.comparison.suspect)


def _protected(volume: VolumeStatus, wwid: str) -> SickLeg | None:
    return next((leg for leg in volume.sick_legs if (leg.wwid, leg.action) == (wwid, LegAction.PROTECTED)), None)


@click.command("zero-unreadable")
@click.argument("name", type=VOLUME)
@yes_option
@plan_option
@timeout_option(600, what="for the blocks to be replaced")
@changing
def volume_zero_unreadable(name: str, yes: bool, planning: bool, timeout_s: float) -> None:
    """Replace the blocks that no leg can read with zeros.

    The command lists the affected files first. They then read as zeros in those places, without an error. The copy or
    comparison that found the blocks continues.

    Example: hactl volume zero-unreadable v1 --plan
    """
    server, volume = _served_mirror(name)
    if not volume.unreadable:
        unchanged(f"volume {name} has no known unreadable blocks")
    offsets = tuple(block.offset for block in volume.unreadable)
    steps = tuple(harmless(f"4 KiB of {block.owner} become zeros", keep="") for block in volume.unreadable)
    stall = "clients pause while each block is read once more and written"
    Plan(volume=volume, steps=steps, stall=stall, backups=volume.ready).agree(planning=planning)
    click.echo("\n".join(steps))
    confirm("The data in these blocks will be lost. Continue?", yes=yes)
    set_volume(server, ZeroBlocks(volume=name, zero=offsets))

    def left(now: VolumeStatus) -> int:
        return sum(block.offset in offsets for block in now.unreadable)

    last = wait_until(
        lambda now: not left(now),
        read=lambda: look(name)[1],
        show=lambda now: f"blocks left: {left(now)}",
        what=f"volume {name}",
        timeout_s=timeout_s,
    )
    # hactld also forgets the blocks when the volume moves or loses a leg.
    continues = last.copy is not None or set(last.mirror.values()) == {"complete", "witness"}
    if (last.server, last.epoch) != (server, volume.epoch) or not continues:
        fail(f"volume {name} has moved or lost a leg, so some blocks may remain; see `hactl status`", Exit.REFUSED)
    click.echo("the blocks are replaced; restore the affected files from a backup")
