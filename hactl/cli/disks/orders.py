"""Gives hactld the order to change a volume's LUNs, and watches it."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace

import click

from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.options import say
from hactl.cli.volume.plan import Plan, backups, planned_move, stall_of_move
from hactl.errors import RefusalCode, RequestRefused
from hactl.local_disks.commands import local
from hactl.local_disks.commands.local import NodeDisk
from hactl.local_disks.commands.privacy import require_private_legs
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk, GetDisks
from hactl.protocol.changes import LunEdit
from hactl.protocol.client import call
from hactl.protocol.luns import ChangeStorage, CheckedLuns, CheckLuns, GetChange
from hactl.protocol.status import ClusterStatus, VolumeStatus
from hactl.volume.offline.disks import wwid_or_name

CHECK_S = 30.0
NO_EDIT = LunEdit()


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedChange:
    """A change as the administrator has named it. `leaves` is a WWID, and `overwrite` applies to local disks."""

    state: ClusterStatus
    volume: VolumeStatus
    joins: tuple[str | NodeDisk, ...] = ()
    witness: str | NodeDisk = ""
    leaves: str = ""
    overwrite: bool = False

    def carry_out(self, agree: Callable[[Sequence[str]], None], *, planning: bool) -> bool:
        """Returns False if the volume already has these LUNs. `agree` gets what would be erased, and ends the command
        if the change is only planned or must not be made."""
        name, disks = self.volume.name, [disk for disk in (*self.joins, self.witness) if isinstance(disk, NodeDisk)]
        local.require_usable_nodes(disks, self.state)
        claim = self.claim() if disks else ClaimDisk(node="", volume=name)
        edit, pending = (
            self._edit({disk: local.identify(disk, claim) for disk in disks}),
            call(GetChange(uuid=self.volume.uuid)),
        )
        if pending.step is None or pending.edit != edit:
            checked = checked_luns(name, edit)
            is_begun, claimed = edit.holds_for(checked.layout.staying), {}
            if is_begun and not checked.layout.change:
                return False
            if not is_begun:
                found = local.check(disks, claim, least_bytes=checked.leg_bytes, sector_bytes=checked.sector_bytes)
                require_private_legs(self.volume, local.leg_addresses(disks, found), self.leaves)
                agree(local.erasures(disks, found))
                edit = self._edit(claimed := local.claim_all(disks, claim))
            if not planning:
                hosts = {found.wwid: disk.node for disk, found in claimed.items()}
                addresses = {found.wwid: found.address for found in claimed.values()}
                order = ChangeStorage(volume=name, before=checked.layout.wwids, **asdict(edit))
                call(replace(order, hosts=hosts, addresses=addresses, network=claim.network))
        if planning:
            say("this change is in progress, and the command would wait for its end")
            raise click.exceptions.Exit(0)
        follow(self.volume, edit)
        return True

    def claim(self) -> ClaimDisk:
        network = next((row.network or "" for row in call(GetDisks()) if row.wwid in self.volume.hosts), "")
        avoid = (self.leaves,) if self.leaves else ()
        return ClaimDisk(node="", volume=self.volume.name, network=network, avoid=avoid, overwrite=self.overwrite)

    def _edit(self, claimed: Mapping[NodeDisk, ClaimedDisk]) -> LunEdit:
        def wwid(disk: str | NodeDisk) -> str:
            return claimed[disk].wwid if isinstance(disk, NodeDisk) else disk and wwid_or_name(disk)

        return LunEdit(
            joins=tuple(dict.fromkeys(map(wwid, self.joins))), witness=wwid(self.witness), leaves=self.leaves
        )


def checked_luns(name: str, edit: LunEdit = NO_EDIT) -> CheckedLuns:
    """Asks the primary, because the status may be older than a change."""

    def ask() -> CheckedLuns | RequestRefused:
        try:
            return call(CheckLuns(volume=name, **asdict(edit)))
        except RequestRefused as error:
            if error.refusal is not RefusalCode.BUSY:
                raise
            return error

    reply = wait_until(lambda reply: isinstance(reply, CheckedLuns), ask, str, what=f"volume {name}", timeout_s=CHECK_S)
    assert isinstance(reply, CheckedLuns)
    return reply


def order_the_rest(name: str, wwids: Collection[str] = ()) -> None:
    """Has hactld finish what the label shows, and withdraw those of these disks that the volume no longer has. No
    earlier order begins any more."""
    call(ChangeStorage(volume=name, before=tuple(wwids)))


def follow(volume: VolumeStatus, edit: LunEdit = NO_EDIT) -> tuple[str, ...]:
    """Waits for the end of the volume's order, and returns its LUNs. Fails unless they are as `edit` wanted."""
    try:
        ended = wait_until(
            lambda change: change.step is None,
            read=lambda: call(GetChange(uuid=volume.uuid)),
            show=lambda change: change.step or "",
            what=f"volume {volume.name}",
            timeout_s=math.inf,
            slowly=lambda change: True,
        )
    except KeyboardInterrupt:
        cancel = f", and `hactl volume cancel-change {volume.name}` cancels it" if edit.new else ""
        click.echo(f"\nThe change continues. `hactl status` shows it{cancel}.", err=True)
        raise
    if not (ended.after and edit.holds_for(ended.after)):
        fail(ended.failure or f"the change was cancelled; see `hactl volume show {volume.name}`", Exit.REFUSED)
    return ended.after


def agree_with_move(change: WantedChange, steps: Sequence[str], planning: bool, erasures: Sequence[str]) -> None:
    """Plans a change of LUNs that needs a move. The host of a new local leg becomes ready during the change."""
    volume, hosts = change.volume, [disk.node for disk in change.joins if isinstance(disk, NodeDisk)]
    if (target := volume.next or next(iter(hosts), None)) is None:
        why = f"no other node is ready to take {volume.name}, and this change requires a move"
        fail(f"{why}; nothing was changed", Exit.REFUSED)
    steps, able = (*erasures, *steps, *planned_move(volume, target)), backups(change.state, volume, target)
    Plan(volume=volume, steps=steps, stall=lambda: stall_of_move(volume.name), backups=able).agree(planning=planning)
