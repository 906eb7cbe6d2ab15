"""The changes that an administrator can make to a served volume, and their results.

Each change is a dataclass. On the socket and between nodes, all of them share the flat format `VolumeChange`:
`to_json` writes it, and `VolumeChange.request` reads it.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import asdict, dataclass, field, fields

from fencing.label import ADAPTIVE
from fencing.settings import PLACEMENT, SettingChanges
from fs.shared.decode import FromAnyRelease


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeSettings(SettingChanges):
    """Writes settings to the label; None keeps a setting. The history lists them in the order of these fields."""

    volume: str
    force: bool = False
    """Gives up a floating IP although clients use it."""
    name: str | None = None
    snapshot_schedule: str | None = None
    protect_days: int | None = None
    adaptive_protection: bool | None = None
    replaces: str | None = None
    """The `exports_digest` from which the new `clients` and `exports` were derived. They then take effect at once."""
    accept_risk: bool | None = None
    """Lets clients write to an XFS volume for the first time."""

    def settings(self) -> dict[str, object]:
        """Returns the settings that change, under their names in the label."""
        names = (*(each.name for each in fields(SettingChanges)), "snapshot_schedule", "protect_days")
        named = {name: getattr(self, name) for name in names} | {"volume": self.name}
        named |= {"protect_days": ADAPTIVE} if self.adaptive_protection else {}
        return {name: value for name, value in named.items() if value is not None}

    @property
    def needs_move(self) -> bool:
        """New `interfaces` must not need one, because the old ones may be the reason why no other node is ready."""
        at_once = {*PLACEMENT, "interfaces", "snapshot_schedule", "protect_days"}
        return bool(self.settings().keys() - at_once)


@dataclass(frozen=True, slots=True, kw_only=True)
class Grow:
    """Grows a volume after its LUNs were enlarged. The result is `Grown`."""

    volume: str
    snapshot_percent: int | None = None
    """The share of an LVM volume that is kept free for snapshots from now on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LunEdit(FromAnyRelease):
    """The WWIDs that join and leave a volume. `witness` is given when the volume becomes a mirror."""

    joins: tuple[str, ...] = ()
    witness: str = ""
    leaves: str = ""

    @property
    def new(self) -> tuple[str, ...]:
        return (*self.joins, self.witness) if self.witness else self.joins

    def holds_for(self, wwids: Collection[str]) -> bool:
        return set(self.new) <= set(wwids) and self.leaves not in wwids


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeLuns(LunEdit):
    """Adds the LUNs in `joins`. With `leaves`, they replace that LUN, which may be part of a mirror.

    With `witness`, it turns a volume on one LUN into a mirror, with the leg in `joins`. With only `leaves`, it turns a
    mirror into a volume on its other leg."""

    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LunLayout(FromAnyRelease):
    """The LUNs of a served volume, by the last label that its primary has committed."""

    wwids: tuple[str, ...]
    leaving: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    change: str = ""
    """It describes the change in progress, and is empty if there is none."""
    needs_move: bool = False

    @property
    def staying(self) -> set[str]:
        return set(self.wwids) - set(self.leaving)


@dataclass(frozen=True, slots=True, kw_only=True)
class TuneMirror:
    """Sets the site of legs, by WWID, and the other settings of a mirror. Their defaults here keep them."""

    volume: str
    sites: dict[str, str] = field(default_factory=dict)
    copy_mb_s: int = 0
    leg_deadline_s: int | None = None
    compare_days: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryLeg:
    """Forgets the failures of the leg with the WWID `retry`. `force` overwrites a leg that has diverged."""

    volume: str
    retry: str
    force: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ZeroBlocks:
    """Gives up the unreadable blocks at these offsets."""

    volume: str
    zero: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelChange:
    """Cancels the change of LUNs that is in progress. The result is `Cancelled`."""

    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareLegs:
    """Controls the comparison of a mirror's legs. The result is `Compared`."""

    volume: str
    compare: str
    """It is "start", "show" or "cancel". A comparison that is running is not started again."""


LegRepair = RetryLeg | ZeroBlocks
ChangeRequest = ChangeSettings | Grow | ChangeLuns | TuneMirror | CancelChange | CompareLegs | LegRepair


@dataclass(frozen=True, slots=True, kw_only=True)
class Grown(FromAnyRelease):
    """The size of the file system."""

    bytes_before: int
    bytes_after: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancelled(FromAnyRelease):
    cancelled: list[str]
    """The LUNs that leave again."""
    abandoned: list[str] = field(default_factory=list)
    """The LUNs that could not be reached, and were given up without being emptied."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared(FromAnyRelease):
    running: bool
    percent: int = 0
    left_s: int | None = None
    differing_bytes: int | None = None
    """It is None unless the comparison has reached the end."""


def to_json(change: ChangeRequest) -> str:
    """Returns the `change` argument of the socket request `set-volume`: some fields of a `VolumeChange`."""
    flags = {"grow": isinstance(change, Grow) or None, "cancel": isinstance(change, CancelChange) or None}
    flat = {"volume": change.volume} | flags | asdict(change)
    return json.dumps({name: value for name, value in flat.items() if value is not None})


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeChange(ChangeSettings, FromAnyRelease):
    """Any `ChangeRequest`, as it is sent to the node that serves the volume."""

    grow: bool = False
    snapshot_percent: int | None = None
    joins: tuple[str, ...] = ()
    leaves: str = ""
    witness: str = ""
    sites: dict[str, str] = field(default_factory=dict)
    copy_mb_s: int = 0
    cancel: bool = False
    compare: str = ""
    leg_deadline_s: int | None = None
    compare_days: int | None = None
    retry: str = ""
    zero: tuple[int, ...] = ()

    def request(self) -> ChangeRequest:
        """Returns the change that the fields describe. If they describe several, the first of this list wins."""
        kinds: list[tuple[object, type[ChangeRequest]]] = [
            (self.cancel, CancelChange),
            (self.compare, CompareLegs),
            (self.witness or self.joins or self.leaves, ChangeLuns),
            (self.retry, RetryLeg),
            (self.zero, ZeroBlocks),
            (self.sites or self.copy_mb_s or (self.leg_deadline_s, self.compare_days) != (None, None), TuneMirror),
            (self.grow, Grow),
        ]
        kind = next((kind for given, kind in kinds if given), ChangeSettings)
        return kind(**{each.name: getattr(self, each.name) for each in fields(kind)})
