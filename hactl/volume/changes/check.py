"""The primary's check of a change of LUNs. No disk is reserved or written."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from fencing._joining import refuse_misfit
from fencing.devices._discover import look_at
from fencing.devices._disk import size_bytes
from fencing.devices._partitions import known_data_bytes, room_bytes, sector_bytes
from fencing.errors import FencingError
from fencing.label import MIRROR, Label
from fencing.mirror import members
from hactl.background import in_pool
from hactl.config.local_disks import is_local
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol.changes import LunEdit
from hactl.protocol.luns import CheckedLuns
from hactl.volume.changes.interface import LunChanges
from hactl.volume.storage.mirror.change_rules import withdrawn_voters


async def check_luns(changes: LunChanges, edit: LunEdit) -> CheckedLuns:
    """Raises RequestRefused. A new LUN that this node does not see yet is left out."""
    label, layout, listed = changes.storage.disk.label, changes.layout(), changes.listed()
    if label is None or layout is None:
        raise RequestRefused("the label of the volume is being written; try again", RefusalCode.BUSY)
    present = _models(label, listed, edit.leaves)
    try:
        if not edit.holds_for(layout.staying):
            changes.require_possible(label, edit)
            for wwid in listed.keys() & edit.joins if present and edit.leaves not in layout.witnesses else ():
                await in_pool(refuse_misfit, listed[wwid], label, present, edit.leaves)
            if not edit.joins:
                await in_pool(_require_readable, present, edit.leaves)
        wants_leg = present and any(map(is_local, edit.joins))
        least, sector = await in_pool(_geometry, label, min(present.values())) if wants_leg else (0, 0)
    except (FencingError, OSError) as error:
        raise RequestRefused(str(error)) from error
    incomplete: tuple[str, ...] = ()
    with suppress(RequestRefused):  # It is too late to cancel.
        incomplete = withdrawn_voters(label)
    return CheckedLuns(layout=layout, leg_bytes=least, sector_bytes=sector, incomplete=incomplete)


def _models(label: Label, listed: Mapping[str, str], leaves: str) -> dict[str, str]:
    """Returns the LUNs that a new one must match. Of a mirror it is one leg, because the other one may hang."""
    wwids = sorted(members.having(label, members.COMPLETE) & listed.keys(), key=lambda wwid: (wwid == leaves, wwid))
    return {wwid: listed[wwid] for wwid in (wwids[:1] if label.stack == MIRROR else wwids)}


def _require_readable(legs: Mapping[str, str], leaves: str) -> None:
    """The leg that is to be the only one may have failed since it was last used."""
    if not any(wwid != leaves and isinstance(look_at(device).label, Label) for wwid, device in legs.items()):
        raise RequestRefused("the leg that would stay cannot be read. Check the paths to it. Nothing was changed")


def _geometry(label: Label, model: str) -> tuple[int, int]:
    return size_bytes(model) - room_bytes(model) + (label.data_bytes or known_data_bytes(model)), sector_bytes(model)
