"""Whether a command can make the file handles of a volume's clients stale, and what it tells the administrator."""

from __future__ import annotations

from fencing.errors import some
from fencing.label import SINCE, Label
from hactl.cli.options import say, warn
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from hactl.volume.handles import new_generation

STALE = 'clients that have the volume mounted get the error "Stale file handle", and must mount it again'


def first_generation() -> int:
    """Returns the generation of a new volume. It is 0 unless every node is known to read another one."""
    if behind := [name for name, label_format in _formats().items() if label_format < SINCE["handle_generation"]]:
        why = f"{some(behind)}: unreachable or not upgraded"
        warn(f"{why}, so clients that have mounted an earlier volume at this address can write into this one")
    return 0 if behind else new_generation()


def announced_generation(label: Label, condition: str = "") -> int:
    """Returns the generation for data that goes back in time, and says what that means for the clients. It is 0 if the
    label cannot have one.

    An unreachable node is no obstacle, because a recovery usually lacks one."""
    older = [name for name, label_format in _formats().items() if 0 < label_format < SINCE["handle_generation"]]
    if older and not label.handle_generation:
        what = f"until {some(older)} is upgraded, clients can write their newer caches into the older data"
        warn(f"{what}. Unmount volume {label.volume} on ALL clients first (`umount -f`)")
        return 0
    say(condition + STALE)
    return new_generation()


def _formats() -> dict[str, int]:
    return {node.name: node.label_format for node in call(GetStatus()).nodes if not node.votes_only}
