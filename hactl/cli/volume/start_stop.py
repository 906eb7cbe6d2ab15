"""`hactl volume stop` and `start`."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.options import VOLUME, config_option, timeout_option
from hactl.cli.volume.change import READ_BACK_S, able_server, set_volume, wait_for_volume, whereabouts
from hactl.cli.volume.offline import find_stopped, stop_state
from hactl.cli.volume.plan import Plan, plan_option, planned_move, warn_of_deleted_files
from hactl.cli.volume.show import look
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.placement import StartVolume, StopVolume
from hactl.protocol.status import GetStatus, VolumeState, VolumeStatus, Wanted
from hactl.protocol.volumes import RescanDisks, StopState, WriteStop

HUNG_S = 10.0
"""How long `stop --force` lets a node try to release a volume."""


@click.command("stop")
@click.argument("name", type=VOLUME)
@click.option(
    "--force", is_flag=True, help="Fence a node that cannot unmount the volume. Its unsynced writes are lost."
)
@plan_option
@timeout_option()
@changing
def volume_stop(name: str, force: bool, planning: bool, timeout_s: float) -> None:
    """Stop serving a volume.

    The volume stays stopped, even across reboots, until you run `hactl volume start`. Its clients wait meanwhile.

    Example: hactl volume stop v1
    """
    before = look(name)[1]
    if before.state == VolumeState.STOPPED:  # Only the leader knows of a start for which no node is ready.
        withdrawn = not planning and call(StopVolume(volume=name)).withdrawn
        if (known := stop_state(name)).recorded and not known.holders:
            if not withdrawn:
                unchanged(f"volume {name} is already stopped")
            click.echo(f"volume {name} stays stopped; its pending start is withdrawn")
            return
    leave = planned_move(before, "")[0] if before.server else "a node writes the stop to the volume's label"
    stall = f"clients wait until `hactl volume start {name}`"
    if planning:
        warn_of_deleted_files(before)
    Plan(steps=(leave, "its disk stays reserved"), stall=stall).agree(planning=planning)
    written_at = None
    with suppress(HaError):  # first, so that it stays stopped if its server fails before it has left
        set_volume(able_server(before), ChangeSettings(volume=name, wanted=Wanted.STOPPED))
        written_at = before.epoch
    stop = order_stop(name, force=force, written_at=written_at, timeout_s=timeout_s)
    if stop.holders or not _is_written(stop, written_at):
        _record_stop(name, stop, force)
    click.echo(f"volume {name} is stopped; its disk stays reserved. Start it with `hactl volume start {name}`")


def _is_written(stop: StopState, written_at: int | None) -> bool:
    """The primary wrote the stop in that epoch. A node that takes the volume afterwards writes "started" again."""
    return written_at is not None and max(stop.epoch, stop.epoch_meant) == written_at


def order_stop(name: str, *, force: bool, written_at: int | None, timeout_s: float) -> StopState:
    """Returns when no node holds the volume, or with `force`, when those that hold it are stuck."""
    call(StopVolume(volume=name))
    hung_at = time.monotonic() + min(HUNG_S, timeout_s / 2)
    volume: VolumeStatus | None = None  # It is None until the nodes have reported to a new leader.

    def read() -> StopState:
        nonlocal volume
        volume = next((each for each in call(GetStatus()).volumes if each.name == name), None)
        return stop_state(name)

    def done(stop: StopState) -> bool:
        if stop.holders:
            hung = (volume is not None and volume.state == VolumeState.STUCK) or time.monotonic() > hung_at
            return force and hung and stop.stopped and not stop.doubt
        return stop.stopped and (not stop.doubt or stop.recorded or _is_written(stop, written_at))

    def hint(stop: StopState) -> str:
        reasons = "; ".join(filter(None, [stop.doubt, *(volume.problems if volume else ())])) or "No reason is known"
        if not stop.holders or (stop.stopped and force):
            return reasons
        command = f"hactl volume stop {name} --force" if stop.stopped else f"hactl fence {stop.holders[0]}"
        return f"{reasons}. If {stop.holders[0]} cannot release the volume, `{command}` takes it from that node"

    def show(stop: StopState) -> str:
        return whereabouts(volume) if volume and volume.server else "waiting for all nodes to confirm the stop"

    return wait_until(done, read, show, what=f"volume {name}", timeout_s=timeout_s, hint=hint)


def _record_stop(name: str, stop: StopState, force: bool) -> None:
    """Asks one node after the other to write the stop to the label, or to find it there."""
    failures = []
    for node in sorted(stop.nodes, key=lambda node: node in stop.holders):
        try:
            call(WriteStop(volume=name, node=node, force=force))
            break
        except HaError as error:
            failures.append(f"{node}: {error}")
    else:
        if stop.recorded and not stop.holders:
            return
        what = f"volume {name} is stopped, but its label does not say so, because no node could write it"
        fail(f"{what} ({'; '.join(failures)}). Repeat this command when its disks are back", Exit.UNKNOWN)
    call(RescanDisks())
    wait_until(  # A new leader goes by the labels as the nodes last read them.
        lambda now: now.recorded and not now.holders,
        read=lambda: stop_state(name),
        show=lambda now: "the nodes read the stop from the label",
        what=f"volume {name}",
        timeout_s=READ_BACK_S,
    )


@click.command("record-stop", hidden=True)
@click.argument("name")
@click.option("--force", is_flag=True)
@config_option
def volume_record_stop(name: str, force: bool, config: Path) -> None:
    """Write the stop of a volume to its label. hactld runs this for `hactl volume stop`."""
    find_stopped(name, config, force=force).record_stop()


@click.command("start")
@click.argument("name", type=VOLUME)
@timeout_option()
@changing
def volume_start(name: str, timeout_s: float) -> None:
    """Start a stopped volume on the best node.

    Example: hactl volume start v1
    """
    before = look(name)[1]
    if before.owner is None:
        from hactl.volume.offline.disks import refuse_unfinished_adoption  # No other start reads disks.

        refuse_unfinished_adoption(before)
    call(StartVolume(volume=name))  # It also withdraws a stop that only the leader knows of.
    after = wait_for_volume(name, lambda one: one.is_served, timeout_s)
    if before.is_served and before.epoch == after.epoch:
        unchanged(f"volume {name} is served by {after.server}")
    click.echo(f"volume {name} is served by {after.server}")
