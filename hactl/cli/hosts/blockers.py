"""Asks a primary what would delay a planned move of its volumes."""

from __future__ import annotations

from hactl.doctor.rules import Blockers, describe_blockers
from hactl.errors import HaError
from hactl.storage_checks.relay import FACTS_S, MOVE_BLOCKERS, trial
from nodewatch.decode import DecodeError, structure


def blockers_on(node: str) -> Blockers | str:
    """Returns the reason if the node gives no answer, as a node with an older hactl does."""
    try:
        return structure(Blockers, trial("", node, MOVE_BLOCKERS, "", {}, FACTS_S))
    except (HaError, DecodeError) as error:
        return str(error)


def move_warning(volume: str, primary: str) -> str | None:
    """The line that `--plan` adds if the primary may be unable to unmount the volume."""
    found = blockers_on(primary)
    if isinstance(found, str):
        return f"{primary} could not be checked for processes that keep the volume busy (is its hactl older?): {found}"
    return f"WARNING: on {primary}, {describe_blockers(volume, found[volume])}" if found.get(volume) else None
