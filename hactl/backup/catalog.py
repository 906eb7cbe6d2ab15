"""What the snapshots in a restic repository stand for. Pure.

restic has no mark for a snapshot that lacks files, and changing a saved one needs the repository's exclusive lock. All
marks are therefore given when a snapshot is saved. An incomplete backup has a host name of its own, so that restic's
`latest` and `forget` do not mix it up with the complete ones.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from urllib.parse import quote, unquote

from hactl.errors import HaError

INCOMPLETE = ".incomplete"
"""This ends the host name of an incomplete backup. The name of a volume has no dot."""
DAMAGE_HOST = "hactl.damaged"
"""A snapshot of this host says that a check has found damage."""
_LACKS, _LACKS_COUNT, _REPLACES = "hactl-lacks=", "hactl-lacks-count=", "hactl-replaces="
_NAMED_FILES, _PATH_CHARS = 100, 500


@dataclass(frozen=True, slots=True, kw_only=True)
class ResticBackup:
    id: str
    host: str
    unix_s: float
    paths: tuple[str, ...]
    tags: tuple[str, ...]

    @property
    def volume(self) -> str:
        return self.host.removesuffix(INCOMPLETE)

    @property
    def complete(self) -> bool:
        return not self.host.endswith(INCOMPLETE)

    @property
    def lacks(self) -> tuple[str, ...]:
        """Returns the first of the `lacks_count` paths, relative to the root of the volume."""
        return tuple(map(unquote, self._values(_LACKS)))

    @property
    def lacks_count(self) -> int:
        return max((int(text) for text in self._values(_LACKS_COUNT) if text.isdecimal()), default=0)

    @property
    def lack_tags(self) -> list[str]:
        return sorted(tag for tag in self.tags if tag.startswith((_LACKS, _LACKS_COUNT)))

    @property
    def replaces(self) -> list[str]:
        return self._values(_REPLACES)

    def _values(self, prefix: str) -> list[str]:
        return [tag.removeprefix(prefix) for tag in self.tags if tag.startswith(prefix)]


def lack_tags(paths: Sequence[str]) -> list[str]:
    """A tag can have no comma."""
    named = {_LACKS + quote(path[:_PATH_CHARS], errors="replace") for path in paths[:_NAMED_FILES]}
    return sorted({*named, f"{_LACKS_COUNT}{len(paths)}"}) if paths else []


def replacing_tags(earlier: Iterable[ResticBackup]) -> list[str]:
    """These disown snapshots whose marks may be wrong, until they can be forgotten."""
    return [_REPLACES + each.id for each in earlier]


def snapshots(listed: bytes) -> list[ResticBackup]:
    """Reads the output of `restic snapshots --json`, and returns the oldest first. Raises HaError."""
    try:
        found = [
            ResticBackup(
                id=row["id"],
                host=row.get("hostname", ""),
                unix_s=datetime.fromisoformat(row["time"]).timestamp(),
                paths=tuple(row.get("paths") or ()),
                tags=tuple(row.get("tags") or ()),
            )
            for row in json.loads(listed) or ()
        ]
    except (ValueError, TypeError, KeyError):
        raise HaError("restic has printed no list of snapshots") from None
    return sorted(found, key=lambda each: each.unix_s)


def disowned(found: Sequence[ResticBackup]) -> list[ResticBackup]:
    replaced = {ident for each in found for ident in each.replaces}
    return [each for each in found if each.id in replaced]


def backups(listed: bytes) -> list[ResticBackup]:
    """Returns those `snapshots` that are backups, of all volumes."""
    others = disowned(found := snapshots(listed))
    return [each for each in found if each not in others and each.host != DAMAGE_HOST]


def for_volume(words: tuple[str, ...], volume: str) -> tuple[str, ...]:
    """Returns a command line of restic in which `latest` cannot be another volume's backup, or an incomplete one."""
    names_latest = any(word.partition(":")[0] == "latest" for word in words)
    command = next((word for word in words if word in ("restore", "dump", "ls", "stats")), None)
    if not (names_latest and command) or any(word.startswith(("--host", "-H")) for word in words):
        return words
    after = words.index(command) + 1
    return (*words[:after], f"--host={volume}", *words[after:])
