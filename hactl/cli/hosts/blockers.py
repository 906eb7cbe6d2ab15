"""Asks a primary what would delay a planned move of its volumes, and whom that move would harm."""

from __future__ import annotations

from fs.shared.decode import DecodeError, structure
from hactl.cli.client import harmless
from hactl.doctor.rules import Blockers, describe_blockers
from hactl.errors import HaError
from hactl.storage_checks.relay import DELETED_FILES, FACTS_S, MOVE_BLOCKERS, trial

_FILES_NAMED = 3


def blockers_on(node: str) -> Blockers | str:
    """Returns the reason if the node gives no answer."""
    try:
        return structure(Blockers, trial("", node, MOVE_BLOCKERS, "", {}, FACTS_S))
    except (HaError, DecodeError) as error:
        return str(error)


def move_warning(volume: str, primary: str) -> str | None:
    """The line that `--plan` adds if the primary may be unable to unmount the volume."""
    found = blockers_on(primary)
    if isinstance(found, str):
        return f"{primary} could not be checked for processes that keep the volume busy: {found}"
    return f"WARNING: on {primary}, {describe_blockers(volume, found[volume])}" if found.get(volume) else None


def deleted_files_warning(volume: str, primary: str) -> str | None:
    """The line that `--plan` adds if programs would lose open files when the volume leaves its primary."""
    try:
        answer = trial("", primary, DELETED_FILES, "", {"volume": volume}, FACTS_S)
        found = structure(dict[str, tuple[str, ...]], answer)
    except (HaError, DecodeError) as error:
        return f"{primary} could not be checked for deleted files that clients have open: {error}"
    clients = ", ".join(f"{address} ({_first_names(files)})" for address, files in found.items())
    what = f"these clients have deleted files of volume {volume} open, and their programs will get errors from them"
    return harmless(f"WARNING: {what}: {clients}") if found else None


def _first_names(files: tuple[str, ...]) -> str:
    more = len(files) - _FILES_NAMED
    return ", ".join(files[:_FILES_NAMED]) + (f" and {more} more" if more > 0 else "")
