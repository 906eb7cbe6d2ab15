"""Whether a command can make the file handles of a volume's clients stale, and what it tells the administrator."""

from __future__ import annotations

from fencing.errors import some
from fencing.label import Label
from hactl.cli.options import say, warn
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases
from hactl.volume.handles import new_generation

STALE = 'clients that have the volume mounted get the error "Stale file handle", and must mount it again'


def first_generation() -> int:
    """Returns the generation of a new volume. It is 0 unless every node is known to read another one."""
    if behind := [*call(GetOtherReleases())]:
        why = f"{some(behind)}: not upgraded, or never heard"
        warn(f"{why}, so clients that have mounted an earlier volume at this address can write into this one")
    return 0 if behind else new_generation()


def announced_generation(label: Label, condition: str = "") -> int:
    """Returns the generation for data that goes back in time, and says what that means for the clients. It is 0 if the
    label cannot have one.

    A node of an unknown release is no obstacle, because a recovery usually lacks one."""
    older = [name for name, version in call(GetOtherReleases()).items() if version]
    if older and not label.handle_generation:
        what = f"until {some(older)} is upgraded, clients can write their newer caches into the older data"
        warn(f"{what}. Unmount volume {label.volume} on ALL clients first (`umount -f`)")
        return 0
    say(condition + STALE)
    return new_generation()
