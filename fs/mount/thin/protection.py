"""Which snapshots must not be removed for lack of space. Pure.

The notes are a second record beside the catalog, in a place that releases before 0.5.0 neither read nor write.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum

from fs.mount.snapshots import Snapshot, made_unix_s
from fs.mount.thin.catalog import Catalog, ThinSnapshot

NOTES_OFFSET, NOTES_BYTES = 32 << 10, 32 << 10
DEFAULT_DAYS = 7
DEFAULT_TAG, TAG = "admin", re.compile(r"[a-z][a-z0-9-]{0,31}")
READ_S = 3600
"""NFS does not say when a copy has ended, so a snapshot counts as being read for this long after a read."""
_READ_NOTED_S = 300


class Reason(StrEnum):
    HELD = "held"
    IN_USE = "in-use"
    """A process on the primary, such as a backup, uses it."""
    READ = "read"
    """It has been read recently."""
    AGE = "age"


@dataclass(frozen=True, slots=True, kw_only=True)
class Notes:
    """Snapshots are named by their thin devices, whose numbers are never reused."""

    catalog_offset: int = 0
    """The second copy of what the marker says."""
    holds: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    read_unix_s: Mapping[int, int] = field(default_factory=dict)
    discarded: tuple[int, ...] = ()
    ballast_blocks: int = 0
    checked_unix_s: int = 0
    damaged: bool = False
    """The last check of the metadata has failed."""

    def encode(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def decode(cls, content: bytes) -> Notes:
        """Raises ValueError. It ignores the fields of later releases."""
        try:
            found = json.loads(content)
            holds = {int(device): tuple(tags) for device, tags in found["holds"].items()}
            if not all(TAG.fullmatch(tag) for tags in holds.values() for tag in tags):
                raise ValueError("a hold has a malformed tag")
            return cls(
                catalog_offset=int(found["catalog_offset"]),
                holds=holds,
                read_unix_s={int(device): int(unix_s) for device, unix_s in found["read_unix_s"].items()},
                discarded=tuple(map(int, found["discarded"])),
                ballast_blocks=int(found["ballast_blocks"]),
                checked_unix_s=int(found["checked_unix_s"]),
                damaged=bool(found["damaged"]),
            )
        except (TypeError, LookupError, AttributeError, OverflowError, RecursionError) as error:
            raise ValueError(f"the notes are malformed: {error!r}") from error

    def of(self, catalog: Catalog) -> Notes:
        """Forgets the snapshots that are gone."""
        kept = {catalog.live, *catalog.devices.values()}
        return replace(
            self,
            catalog_offset=catalog.layout.catalog * catalog.layout.block_bytes,
            holds={device: tags for device, tags in self.holds.items() if device in kept and tags},
            read_unix_s={device: unix_s for device, unix_s in self.read_unix_s.items() if device in kept},
            discarded=tuple(device for device in self.discarded if device in kept),
        )

    def holding(self, device: int, tag: str, *, held: bool) -> Notes:
        tags = set(self.holds.get(device, ())) - {tag} | ({tag} if held else set())
        return replace(self, holds={**self.holds, device: tuple(sorted(tags))})

    def reading(self, devices: Collection[int], unix_s: int) -> Notes:
        """A time that is recent enough stays, so that a long copy does not rewrite the notes continuously."""
        late = (device for device in devices if abs(unix_s - self.read_unix_s.get(device, 0)) >= _READ_NOTED_S)
        return replace(self, read_unix_s={**self.read_unix_s, **dict.fromkeys(late, unix_s)})

    def reasons(self, snapshot: ThinSnapshot, days: int, in_use: Collection[str], unix_s: float) -> tuple[Reason, ...]:
        """A snapshot from the future had a wrong clock, or the clock is wrong now. It counts as young."""
        applies = {
            Reason.HELD: snapshot.device in self.holds,
            Reason.IN_USE: snapshot.name in in_use,
            Reason.READ: abs(unix_s - self.read_unix_s.get(snapshot.device, -READ_S)) < READ_S,
            Reason.AGE: days > 0 and unix_s - made_unix_s(snapshot.name) < days * 86400,
        }
        return tuple(reason for reason in Reason if applies[reason])

    def describe(self, snapshot: ThinSnapshot, reasons: tuple[Reason, ...]) -> Snapshot:
        return Snapshot(
            name=snapshot.name,
            size_bytes=0,
            used_percent=None,
            scheduled=snapshot.scheduled,
            discarded=snapshot.device in self.discarded,
            holds=self.holds.get(snapshot.device, ()),
            protected=tuple(map(str, reasons)),
        )


def may_expire(reasons: Collection[str], *, spare_young: bool = False) -> bool:
    """Returns whether a schedule or a count may remove a snapshot that is protected for these reasons."""
    return not reasons or (set(reasons) == {Reason.AGE} and not spare_young)
