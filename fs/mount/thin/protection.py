"""Which snapshots must not be removed for lack of space. Pure.

The notes are a second record beside the catalog, in a place that releases before 0.5.0 neither read nor write.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum

from fs.mount.snapshots import Snapshot, made_unix_s
from fs.mount.thin.catalog import Catalog, ThinSnapshot
from fs.mount.thin.changes import BURST_S, DAY_S, HOUR_S, WINDOW_S, ChangeLog

NOTES_OFFSET, NOTES_BYTES = 32 << 10, 32 << 10
ADAPTIVE = -2
"""Instead of a number of days, it protects only the last day, and the snapshots before a burst (`changes.py`)."""
DEFAULT_DAYS = 7
"""A new volume gets it while a node does not know `ADAPTIVE`."""
_RECENT_S_MAX = 2 * DAY_S
"""A sparse schedule must not make the volume keep more change than that."""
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
    BURST = "burst"
    """An unusually large change followed it."""
    RECENT = "recent"
    """It is not known yet whether the change that followed it is unusually large."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notes:
    """Snapshots are named by their thin devices, whose numbers are never reused."""

    catalog_offset: int = 0
    """The second copy of what the marker says."""
    holds: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    read_unix_s: Mapping[int, int] = field(default_factory=dict)
    discarded: tuple[int, ...] = ()
    ballast_blocks: int = 0
    cushion_blocks: tuple[int, int] = (0, 0)
    changes: ChangeLog = field(default_factory=ChangeLog)
    checked_unix_s: int = 0
    damaged: bool = False
    """The last check of the metadata has failed."""
    entered: tuple[int, ...] = ()
    """Clients may have file handles from within these snapshots."""
    entered_known_from: int = 0
    """That is known only for this device and later ones, or for none if it is 0. 0.5.0 drops both when it mounts."""

    def encode(self) -> bytes:
        return json.dumps({**asdict(self), "changes": self.changes.stored()}, separators=(",", ":")).encode()

    def of(self, catalog: Catalog) -> Notes:
        """Forgets the snapshots that are gone."""
        kept = {catalog.live, *catalog.devices.values()}
        return replace(
            self,
            catalog_offset=catalog.layout.catalog * catalog.layout.block_bytes,
            holds={device: tags for device, tags in self.holds.items() if device in kept and tags},
            read_unix_s={device: unix_s for device, unix_s in self.read_unix_s.items() if device in kept},
            discarded=tuple(device for device in self.discarded if device in kept),
            entered=tuple(device for device in self.entered if device in kept),
        )

    def may_be_entered(self, device: int) -> bool:
        return device in self.entered or not 0 < self.entered_known_from <= device

    def entering(self, device: int) -> Notes:
        return self if self.may_be_entered(device) else replace(self, entered=(*self.entered, device))

    def holding(self, device: int, tag: str, *, held: bool) -> Notes:
        tags = set(self.holds.get(device, ())) - {tag} | ({tag} if held else set())
        return replace(self, holds={**self.holds, device: tuple(sorted(tags))})

    def reading(self, devices: Collection[int], unix_s: int) -> Notes:
        """A time that is recent enough stays, so that a long copy does not rewrite the notes continuously."""
        late = (device for device in devices if abs(unix_s - self.read_unix_s.get(device, 0)) >= _READ_NOTED_S)
        return replace(self, read_unix_s={**self.read_unix_s, **dict.fromkeys(late, unix_s)})

    def protections(
        self, catalog: Catalog, days: int, in_use: Collection[str], unix_s: float
    ) -> dict[str, tuple[Reason, ...]]:
        """A snapshot from the future had a wrong clock, or the clock is wrong now. It counts as young."""
        made = {snapshot: made_unix_s(snapshot.name) for snapshot in catalog.snapshots}
        onsets = (onset for onset in self.changes.burst_onsets if unix_s - onset < BURST_S + 2 * HOUR_S)
        before_bursts, recent = _before(onsets, made), self._recent(made, int(unix_s))

        def reasons(snapshot: ThinSnapshot) -> tuple[Reason, ...]:
            age_s = unix_s - made[snapshot]
            is_young = days > 0 and age_s < days * DAY_S
            was_replaced = days == ADAPTIVE and snapshot.device in self.discarded and age_s < BURST_S
            applies = {
                Reason.HELD: snapshot.device in self.holds,
                Reason.IN_USE: snapshot.name in in_use,
                Reason.READ: abs(unix_s - self.read_unix_s.get(snapshot.device, -READ_S)) < READ_S,
                Reason.AGE: is_young or was_replaced,
                Reason.BURST: (days == ADAPTIVE or is_young) and snapshot in before_bursts,
                Reason.RECENT: days == ADAPTIVE and snapshot in recent and age_s < _RECENT_S_MAX,
            }
            return tuple(reason for reason in Reason if applies[reason])

        return {snapshot.name: reasons(snapshot) for snapshot in made}

    def _recent(self, made: Mapping[ThinSnapshot, int], unix_s: int) -> set[ThinSnapshot]:
        """The others of the last day may go, or a few files that change every hour would fill the volume."""
        log, usable = self.changes, [snapshot for snapshot in made if unix_s - made[snapshot] < _RECENT_S_MAX]
        a_day_old = [snapshot for snapshot in usable if made[snapshot] <= unix_s - WINDOW_S][-1:] or usable[:1]
        unmeasured = [each for each in usable if each.device == log.open_device or each.device > log.last_device]
        onsets = (*log.recent_onsets(unix_s), *(made[snapshot] for snapshot in unmeasured))
        return {*a_day_old, *unmeasured, *_before(onsets, made)}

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


def _before(onsets: Iterable[int], made: Mapping[ThinSnapshot, int]) -> set[ThinSnapshot]:
    """Returns the last snapshot before each change, and the one an hour earlier, after which it may have begun
    unnoticed. If those have expired, the first one of that hour is the best that is left."""
    found = set[ThinSnapshot]()
    for onset in onsets:
        earlier: Sequence[ThinSnapshot] = [snapshot for snapshot in made if made[snapshot] <= onset]
        found.update(earlier[-1:] or [snapshot for snapshot in made if made[snapshot] < onset + HOUR_S][:1])
        found.update(snapshot for snapshot in earlier[-2:] if onset - made[snapshot] < 2 * HOUR_S)
    return found


def may_expire(reasons: Collection[str]) -> bool:
    """Returns whether the schedule may remove a snapshot that is protected for these reasons."""
    return set(reasons) <= {Reason.AGE, Reason.RECENT}


def may_be_surplus(reasons: Collection[str], *, spare: bool) -> bool:
    """The same for `create`. Without `spare`, an administrator has said how many are to be kept."""
    return not reasons if spare else set(reasons) <= {Reason.AGE, Reason.RECENT, Reason.BURST}
