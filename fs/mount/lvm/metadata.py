"""Takes an interrupted move out of LVM's text metadata, as `vgcfgbackup` writes it (pure).

`pvmove --abort` does nothing while the target of the move is missing, and `vgreduce --removemissing` then refuses, or
with --force deletes the logical volume (LVM 2.03.16). The source has all data until a segment of the move is complete.
"""

from __future__ import annotations

import re

_MOVE = re.compile(r"^\t\t(pvmove\d+) \{\n.*?^\t\t\}\n", re.MULTILINE | re.DOTALL)
_MOVE_SEGMENT = re.compile(
    r'start_extent = (\d+)\s.*?extents_moved = (\d+)\s.*?mirrors = \[\s*("pv\d+", \d+),', re.DOTALL
)
_PHYSICAL_VOLUME = re.compile(r"^\t\t(pv\d+) \{\n.*?^\t\t\}\n", re.MULTILINE | re.DOTALL)


def without_move(metadata: str) -> str | None:
    """Returns the metadata with all data at their old places and without missing physical volumes.

    Returns None if there is no move. Raises ValueError if some data would have no place."""
    move = _MOVE.search(metadata)
    if move is None:
        return None
    result = metadata.replace(move[0], "")
    for start, moved, source in _MOVE_SEGMENT.findall(move[0]):
        result, users = re.subn(rf'"{move[1]}", {start}\b', source, result)
        if int(moved) or users != 1:
            raise ValueError(f"extent {start} of {move[1]} cannot be put back")
    gone = [found for found in _PHYSICAL_VOLUME.finditer(result) if '"MISSING"' in found[0]]
    for found in gone:
        result = result.replace(found[0], "")
    for name in (move[1], *(found[1] for found in gone)):
        if f'"{name}"' in result:
            raise ValueError(f"{name} is still in use")
    return result.replace(', "LOCKED"', "")
