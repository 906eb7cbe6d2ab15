"""How the copies at a second site are named, marked and listed. The functions raise HaError or OSError."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from fs.mount.snapshots import is_name, made_unix_s
from hactl.backup.offsite.shell import SiteShell
from hactl.errors import HaError
from hactl.protocol.codec import decode
from hactl.snapshots.requests import SnapshotRow

DESCRIPTION, EXPORTS = ".hactl-description", ".hactl-exports"
LACKS = ".hactl-lacks"
"""Only an incomplete copy has this file. A volume keeps it as `.hactl-lacks-NAME` once the snapshot NAME exists."""
INCOMPLETE = ".incomplete"
"""This ends the name of an incomplete copy in a directory."""


class SiteCopy(NamedTuple):
    name: str
    complete: bool

    @property
    def unix_s(self) -> int:
        return made_unix_s(self.name)

    @property
    def directory(self) -> str:
        return self.name if self.complete else self.name + INCOMPLETE


def encode_lacks(lacks: Mapping[bytes, str]) -> bytes:
    return json.dumps({os.fsdecode(path): why for path, why in sorted(lacks.items())}, indent=0).encode() + b"\n"


def decode_lacks(stored: bytes) -> dict[bytes, str]:
    try:
        return {os.fsencode(path): str(why) for path, why in json.loads(stored).items()}
    except (ValueError, AttributeError):
        raise HaError(f"the copy is incomplete, and its file {LACKS} is malformed") from None


def in_listing(listing: bytes) -> list[SiteCopy]:
    """Takes the output of `ls` for a directory of copies. Returns the oldest first."""
    names = listing.decode(errors="replace").splitlines()
    found = (SiteCopy(name.removesuffix(INCOMPLETE), not name.endswith(INCOMPLETE)) for name in names)
    return sorted(copy for copy in found if is_name(copy.name))


def snapshot_command(shell: SiteShell, verb: str, *words: str) -> str:
    return shlex.join(["hactl", "volume", "snapshot", verb, Path(shell.home).name, *words])


class VolumeCopies(NamedTuple):
    """The snapshots of a volume that are copies, with the oldest first."""

    rows: list[SnapshotRow]
    marked: set[str]
    """The names of the incomplete ones. Some of these may be gone."""
    has_lacks: bool
    """A run has ended between writing `.hactl-lacks` and renaming it, before or after it created its snapshot."""

    @classmethod
    def of(cls, shell: SiteShell) -> VolumeCopies:
        script = f"echo {LACKS}*; {snapshot_command(shell, 'list', '--json')}"
        files, _, listed = shell.run(script).decode(errors="replace").partition("\n")
        try:
            rows = decode(tuple[SnapshotRow, ...], json.loads(listed))
        except (ValueError, TypeError, AttributeError):
            raise HaError("hactl at the second site has printed no list of snapshots") from None
        marked = set(filter(is_name, (name.removeprefix(f"{LACKS}-") for name in files.split())))
        return cls([row for row in rows if not (row.scheduled or row.discarded)], marked, LACKS in files.split())

    @property
    def copies(self) -> list[SiteCopy]:
        """A run marks and holds the newest snapshot before it writes `.hactl-lacks` again."""
        doubtful = {row.name for row in self.rows[-1:] if self.has_lacks and not row.holds}
        return [SiteCopy(row.name, row.name not in self.marked | doubtful) for row in self.rows]
