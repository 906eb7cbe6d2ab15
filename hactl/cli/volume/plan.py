"""What a command is about to do with a volume: `--plan` prints it and changes nothing. Every verb that changes a volume
makes one first, and goes on only if another node can still take the volume over afterwards."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass

import click

from hactl.cli.changes import plan_option as plan_option
from hactl.cli.changes import warn_in_plan
from hactl.cli.client import Exit, fail
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.history import GetHistory
from hactl.protocol.status import ClusterStatus, MemberStatus, VolumeStatus

COUNTED = 10
"""The last planned moves, which tell how long the next one may take."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    volume: VolumeStatus | None = None
    """It is needed if the volume is served afterwards."""
    steps: tuple[str, ...]
    stall: Callable[[], str] | str
    """What clients notice; a function if that has to be looked up."""
    backups: Collection[str] | None = None
    """Which nodes could take the volume over afterwards; None = it is not served then."""

    def agree(self, *, planning: bool, force: bool = False) -> None:
        """Ends the command if it only plans, or if no backup would be left where there is one, unless `force`."""
        if planning:
            from hactl.cli.hosts.blockers import move_warning  # Only a plan needs the code of `hactl doctor`.

            stall = self.stall if isinstance(self.stall, str) else self.stall()
            for line in (*self.steps, stall, self._redundancy()):
                click.echo(f"  {line}")
            moved = self.volume if callable(self.stall) else None  # Only a move looks its pause up.
            if moved and moved.server and (warning := move_warning(moved.name, moved.server)):
                warn_in_plan(warning)
            if moved:
                warn_of_deleted_files(moved)
        had_backup = self.volume is not None and self.volume.server is not None and bool(self.volume.ready)
        if self.volume and had_backup and self.backups is not None and not self.backups and not force:
            what = f"no other node could take volume {self.volume.name} over afterwards"
            fail(f"{what}; --force overrides this check. Nothing was changed", Exit.REFUSED)
        if planning:
            click.get_current_context().exit()

    def _redundancy(self) -> str:
        if self.backups is None:
            return "afterwards no node serves it"
        return f"afterwards {' or '.join(self.backups) or 'NO other node'} can take it over"


def warn_of_deleted_files(volume: VolumeStatus) -> None:
    from hactl.cli.hosts.blockers import deleted_files_warning

    if volume.server and (warning := deleted_files_warning(volume.name, volume.server)):
        warn_in_plan(warning)


force_option = click.option("--force", is_flag=True, help="Skip availability checks; safety checks still apply.")


def backups(state: ClusterStatus, volume: VolumeStatus, server: str, *, nodes: Collection[str] = ()) -> tuple[str, ...]:
    """Which nodes could take the volume over from `server`: of `nodes`, if there are any. Its present server is one of
    them, unless it is to get no volumes."""

    def able(node: MemberStatus) -> bool:
        leaves = node.name == volume.server and not node.unfit and not node.standby
        listed = node.name in nodes or not nodes
        return (leaves or node.name in volume.ready) and listed

    return tuple(node.name for node in state.nodes if node.name != server and able(node))


def planned_move(volume: VolumeStatus, target: str) -> tuple[str, str]:
    """The steps of one."""
    leave = f"{volume.server} stops the services that follow the volume, completes pending requests, and releases it"
    take = f"{target} fences the disk, mounts it and brings up the floating IP"
    return leave if volume.server else "no node serves the volume, so none has to release it", take


def stall_of_move(volume: str) -> str:
    """From the planned moves on record."""
    try:
        takeovers = call(GetHistory(volume=volume))
    except HaError as unknown:
        return f"the client pause is unknown: {unknown}"
    moves = [takeover for takeover in takeovers if any(step.name == "leave" for step in takeover.steps)]
    known = [each.stall_ms for each in moves if each.stall_ms is not None and not each.after_fault][-COUNTED:]
    if not known:
        return "the client pause is unknown: the history has no planned move of this volume"
    return f"clients wait for up to {max(known) / 1000:.1f} s (planned moves on record: {len(known)})"


def pause_of(moved: VolumeStatus) -> str:
    """Continues a sentence about the duration of a move. The history has the move only once all clients are back."""
    with suppress(HaError):
        for entry in call(GetHistory(volume=moved.name)):
            if entry.epoch == moved.epoch and entry.stall_ms is not None:
                return f", of which clients paused for {entry.stall_ms / 1000:.1f} s"
    return "; `hactl history` has the client pause"
