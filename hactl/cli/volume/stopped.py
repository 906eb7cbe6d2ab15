"""`hactl volume check`, `remove`, `accept-restore` and `reset-handles`, which need a stopped volume."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from fencing.errors import some
from fs.mount.superblock import FILE_SYSTEMS, CheckOutcome
from fs.stack import KINDS
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, named, wait_until
from hactl.cli.disks.relay import RelayableCommand, may_relay, run_on
from hactl.cli.options import VOLUME, config_option, confirm, say, yes_option
from hactl.cli.volume.handles import announced_generation
from hactl.cli.volume.offline import NOT_SERVED, find_stopped, stop_state
from hactl.cli.volume.plan import Plan, plan_option
from hactl.config.local_disks import is_local
from hactl.local_disks.commands.local import APPEAR_S
from hactl.protocol.client import call
from hactl.protocol.status import ClusterStatus, GetStatus, MissingVolume
from hactl.protocol.volumes import RescanDisks
from hactl.volume.offline.disks import NoDisksSeen
from hactl.volume.problems.service import VOLUME_UNKNOWN

FORGET_S = 15.0
DISCARD_WARNING = """\
If the log cannot be replayed, it is discarded. THE MOST RECENT CHANGES ARE THEN LOST, including writes that clients
have synced, and older files may be damaged. Take a snapshot of the LUNs on the storage first."""


@click.command("check")
@click.argument("name", type=VOLUME)
@click.option("--repair", is_flag=True, help="Repair the file system. Damaged files may be lost.")
@click.option(
    "--discard-log", is_flag=True, help="With --repair: discard an XFS log that cannot be replayed. LOSES DATA."
)
@yes_option
@plan_option
@config_option
@changing
def volume_check(name: str, repair: bool, discard_log: bool, yes: bool, planning: bool, config: Path) -> None:
    """Check or repair the file system of a stopped volume.

    The check runs on this node and replays the journal first if necessary. Do not start the volume before the command
    ends. The exit code is 5 if the file system is damaged.

    When to use which check: /usr/share/doc/hactl/manual/checks.md

    Example: hactl volume check v1 --repair
    """
    named("volume", name, call(GetStatus()).volumes)
    stopped = find_stopped(name, config)
    stopped.require_usable()
    tools = FILE_SYSTEMS[stopped.luns.label.fstype]
    if discard_log and not (repair and tools.discard_log):
        fail("--discard-log needs --repair, and is only for XFS", Exit.USAGE)
    generation = announced_generation(stopped.luns.label) if discard_log else 0
    steps = (
        f"this node reserves {stopped.luns.describe()}, and replays the journal if necessary",
        f"it runs `{' '.join(tools.repair if repair else tools.check)}` on the file system",
        *[f"it runs `{' '.join(tools.discard_log)}` if the log cannot be replayed"] * discard_log,
    )
    Plan(steps=steps, stall=NOT_SERVED).agree(planning=planning)
    if discard_log:
        click.echo(DISCARD_WARNING)
        confirm(f"Discard the log of volume {name} if it cannot be replayed?", yes=yes)
    try:
        outcome, errors = stopped.check(repair=repair, discard_log=discard_log, generation=generation)
    finally:
        call(RescanDisks())
    again = f"`hactl volume check {name} --repair"
    if outcome is CheckOutcome.LOG_UNUSABLE and repair:
        loss = "discards it, which loses the most recent changes"
        fail(f"volume {name} is not repaired: its log cannot be replayed. {again} --discard-log` {loss}", Exit.DEGRADED)
    if outcome is not CheckOutcome.CLEAN:
        why = "see above" if outcome is CheckOutcome.DAMAGED else "its journal cannot be replayed"
        fail(f"volume {name} is damaged ({why}); repeat the command with --repair", Exit.DEGRADED)
    if errors:
        say(f"its superblock records {errors} earlier errors; {again}` clears them")
    click.echo(f"volume {name}: the file system is clean; start it with `hactl volume start {name}`")
    if not repair:
        raise click.exceptions.Exit(0)  # `--json` then reports no change.


@click.command("remove", cls=RelayableCommand)
@click.argument("name", type=VOLUME)
@click.option("--wipe", is_flag=True, help="Overwrite the disks with zeros. ALL DATA AND SNAPSHOTS ARE LOST.")
@yes_option
@plan_option
@config_option
@changing
def volume_remove(name: str, wipe: bool, yes: bool, planning: bool, config: Path) -> None:
    """Remove a stopped volume and release its disks.

    The label and the reservation are removed from each disk. The file system stays on the second partition unless you
    give --wipe. You can also remove a volume that has lost some or all of its LUNs. The file system of an adopted
    volume stays where it was, so that its old server can mount it again.

    --wipe overwrites the whole disks and reads them back, which takes hours for large ones. Repeat the command if it is
    interrupted. The exit code is 5 if the volume was removed, but one of its disks could not be erased.

    Example: hactl volume remove v1 --wipe
    """
    state = call(GetStatus())
    known = [*(MissingVolume(name=each.name, uuid=each.uuid) for each in state.volumes), *state.missing_volumes]
    try:
        stopped = find_stopped(name, config)
    except NoDisksSeen:
        if all(volume.name != name for volume in known) and stop_state(name).removed:
            unchanged(f"volume {name} is already removed")
        volume = named("volume", name, known)
        _refuse_unknown(name, state)
        if may_relay() and (ready := stop_state(name).ready):
            _remove_on(ready[0], name, wipe=wipe, is_agreed=yes or planning)
        else:
            _forget(volume, wipe=wipe, yes=yes, planning=planning)
        return
    luns = stopped.luns
    if not luns.gone:  # A node that starts without some LUN of a volume does not list the volume.
        named("volume", name, known)
    elif stopped.lost and stop_state(name).ready:
        stopped.require_usable()
    if wipe and luns.label.data_wwids:
        fail(f"volume {name} was adopted, and hactl never erases adopted data. Nothing was changed", Exit.REFUSED)
    what = "it first overwrites all data with zeros" if wipe else "its data is kept"
    lost = [f"{some(stopped.lost)} cannot be reached, and keeps its label, reservation and data"] * bool(stopped.lost)
    legs = [] if wipe else stopped.where_data_stays()
    steps = (f"this node removes label and reservation from {luns.identify()}; {what}", "all nodes forget the volume")
    Plan(steps=(*steps, *lost, *legs), stall=NOT_SERVED).agree(planning=planning)
    for line in (*lost, *legs):
        say(line)
    data = "erase" if wipe else "keep"
    confirm(f"Remove volume {name} from {luns.identify()} and {data} its data?", yes=yes)
    unerased = stopped.remove(with_data=wipe)
    own_disks = tuple(filter(is_local, luns.label.wwids))
    call(RescanDisks(volume=name, after="volume remove", removed=luns.label.volume_uuid, released=own_disks))
    if own_disks:
        _await_forgotten(name, "They forget it when they have logged out of its disks", APPEAR_S)
    if unerased:
        what = f"volume {name} is removed, but its data is NOT ERASED on {', '.join(unerased)}"
        fail(f"{what}: overwrite or destroy each of these disks yourself", Exit.DEGRADED)
    freed = "its local disks" if own_disks else ", ".join(luns.labelled.values())
    click.echo(f"volume {name} is removed; {freed} can be reused")
    if luns.data:
        click.echo(f"{', '.join(luns.data.values())} has the data and no reservation: another server can mount it")


def _refuse_unknown(name: str, state: ClusterStatus) -> None:
    """Forgetting a volume also forgets its backup settings, and a node whose hactld is down may still serve it."""
    doubts = (each for each in state.problem_details if (each.code, each.volume) == (VOLUME_UNKNOWN.code, name))
    if doubt := next(doubts, None):
        fail(f"{doubt.sentence}; {doubt.step}. Nothing was changed", Exit.REFUSED)


def _remove_on(node: str, name: str, *, wipe: bool, is_agreed: bool) -> None:
    if not is_agreed:
        run_on(node, "--plan")
        confirm(f"Remove volume {name} and {'erase' if wipe else 'keep'} its data?")
    if not run_on(node, "--yes"):
        raise click.exceptions.Exit(0)


def _forget(before: MissingVolume, *, wipe: bool, yes: bool, planning: bool) -> None:
    """Removes a volume whose disks are gone, or have lost their labels. A node that still sees one keeps the volume."""
    name, unseen = before.name, f"this node sees no disk of volume {before.name}"
    if ready := stop_state(name).ready:
        fail(f"{unseen}; run this command on {ready[0]}. Nothing was changed", Exit.REFUSED)
    if wipe:
        fail(f"{unseen}, so it cannot erase the data. Without --wipe, the nodes forget the volume", Exit.REFUSED)
    Plan(steps=(unseen, "all nodes forget the volume"), stall=NOT_SERVED).agree(planning=planning)
    confirm(f"This node sees no disk of volume {name}. Forget the volume?", yes=yes)
    call(RescanDisks(volume=name, after="volume remove", removed=before.uuid))
    _await_forgotten(name, "These nodes still see a disk of it: run this command there", FORGET_S)
    click.echo(f"volume {name} is removed; it reappears if one of its disks comes back with its label")


def _await_forgotten(name: str, hint: str, timeout_s: float) -> None:
    wait_until(
        lambda state: not state.nodes,
        read=partial(stop_state, name),
        show=lambda state: f"still known on {', '.join(state.nodes)}",
        what=f"volume {name}",
        timeout_s=timeout_s,
        hint=lambda state: hint,
    )


@click.command("accept-restore")
@click.argument("name", type=VOLUME)
@yes_option
@config_option
@changing
def accept_restore(name: str, yes: bool, config: Path) -> None:
    """Accept LUNs that were restored to an earlier state.

    Run this command on the stopped volume after every restore of its disks. If the files went back in time, clients
    that have the volume mounted then get "Stale file handle" instead of writing their newer caches into it.

    If only some LUNs of an LVM volume were restored, the file system is a mixture of old and new blocks, and ANY FILE
    MAY BE DAMAGED. On md, such a LUN is overwritten with a full copy of the current data.
    """
    stopped = find_stopped(name, config)
    stopped.require_usable()
    label = stopped.luns.label
    copies = stopped.is_lun_set and KINDS[label.stack].copies
    if copies:
        say("a LUN that is older than the others is OVERWRITTEN with their data, and clients then stay mounted")
    elif stopped.is_lun_set:
        say("if a LUN is older than the others, old and new blocks are mixed, and ANY FILE MAY BE DAMAGED")
    generation = announced_generation(label, "otherwise " if copies else "")
    confirm(f"Accept the restore of volume {name}?", yes=yes)
    wwids = stopped.accept_restore(generation)
    call(RescanDisks(volume=name, after="volume accept-restore"))
    if not wwids and not generation:
        unchanged(f"no LUN of volume {name} is older than the others")
    if not wwids:
        click.echo(f"volume {name} is accepted. Run `hactl volume start {name}`, and mount it again.")
    elif copies:
        click.echo(f"{some(wwids)} gets a full copy after `hactl volume start {name}`.")
    else:
        click.echo(f"{some(wwids)} is accepted.")
        click.echo(f"Run `hactl volume check {name} --repair` and `hactl volume start {name}`, and mount it again.")


@click.command("reset-handles")
@click.argument("name", type=VOLUME)
@yes_option
@config_option
@changing
def reset_handles(name: str, yes: bool, config: Path) -> None:
    """Prepare a stopped volume for a downgrade to 0.5.0.

    The volume gets the kind of file handles that older releases have. Unmount it on ALL clients first, because a mount
    that an earlier restore has made stale can become usable again.
    """
    if not find_stopped(name, config).luns.label.handle_generation:
        unchanged(f"volume {name} already has the file handles of release 0.5.0")
    confirm(f"Is volume {name} unmounted on all clients?", yes=yes)
    find_stopped(name, config).relabel(lambda label: replace(label, handle_generation=0))
    call(RescanDisks(volume=name, after="volume reset-handles"))
    click.echo(f"volume {name} has the file handles of release 0.5.0; start it with `hactl volume start {name}`")
