"""The rounds of a seed. Pure: a round depends only on the seed, its number, the weights, and the snapshot pool.

A round starts one activity of the mirror, and injects one or two faults while that runs. Faults name their disks by
role, because the primary and the disks in use change from round to round.
"""

import operator
import random
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TypeVar

from hwlab.runner.judge.blocks import COLD

T = TypeVar("T")


class Activity(StrEnum):
    CATCH_UP = "catch-up"
    FULL_COPY = "full-copy"
    COMPARISON = "comparison"
    REPLACEMENT = "replacement"
    GROWTH = "growth"


class Kind(StrEnum):
    HEALING_SECTOR = "healing-sector"
    DEAD_SECTOR = "dead-sector"
    DELAY = "delay"
    HANG = "hang"
    FAIL = "fail"
    RESET = "reset"
    CUT = "cut"
    RESTORE_DISK = "restore-disk"
    RESTORE_HOST = "restore-host"
    KILL_HOST = "kill-host"
    KILL_PRIMARY = "kill-primary"
    KILL_WITNESS = "kill-witness"
    POWER_LOSS = "power-loss"
    KILL_DAEMON = "kill-hactld"
    MOVE = "move"


class Role(StrEnum):
    TARGET = "target"
    """The disk that is copied to. In a comparison or a growth, it is just one of the legs."""
    SOURCE = "source"
    """The other leg."""
    LEAVING = "leaving"
    """The leg that a replacement takes out."""


class Aim(StrEnum):
    DATA = "data"
    BITMAP = "bitmap"
    LABEL = "label"
    POOL = "pool"


class Remedy(StrEnum):
    """What the administrator does when the status names an unreadable block."""

    ZERO = "zero"
    OVERWRITE = "overwrite"
    WAIT = "wait"


SECTORS = (Kind.HEALING_SECTOR, Kind.DEAD_SECTOR)
RESTORES = (Kind.RESTORE_DISK, Kind.RESTORE_HOST)
WITHOUT_DISK = (Kind.KILL_PRIMARY, Kind.KILL_WITNESS, Kind.POWER_LOSS, Kind.KILL_DAEMON, Kind.MOVE)
BITMAP_S = 36
"""The bitmaps forget a write within this time."""
HEALTHY_DELAY_MS = 100
"""A disk with at most this delay counts as healthy."""

FAVOURABLE = sorted({*Activity, *Kind, *Aim})
"""The names of what a run can draw more often."""
_FAVOUR = 10

_ACTIVITIES = {
    Activity.CATCH_UP: 20, Activity.FULL_COPY: 4, Activity.REPLACEMENT: 3, Activity.COMPARISON: 2, Activity.GROWTH: 2,
}  # fmt: skip
_OUTAGES = {Kind.FAIL: 6, Kind.HANG: 2, Kind.CUT: 1, Kind.KILL_HOST: 1}
_BRIEF = {Kind.RESET: 3, Kind.CUT: 4, Kind.HANG: 1, Kind.KILL_DAEMON: 1}
_SECOND = {
    Kind.HEALING_SECTOR: 9, Kind.DEAD_SECTOR: 9, Kind.DELAY: 3, Kind.HANG: 2, Kind.FAIL: 2, Kind.RESET: 3, Kind.CUT: 3,
    Kind.RESTORE_DISK: 2, Kind.RESTORE_HOST: 1, Kind.KILL_HOST: 1, Kind.KILL_PRIMARY: 1, Kind.KILL_WITNESS: 1,
    Kind.POWER_LOSS: 1, Kind.KILL_DAEMON: 2, Kind.MOVE: 3,
}  # fmt: skip
_DELAYS_MS = (20, 20, 20, 40, 80, 80, 100, 300, 1000, 2000)
_COPY_MB_S = {1: 2, 2: 3, 4: 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    kind: Kind
    role: Role
    after_s: float = 0
    """The time since the previous step of the round."""
    hold_s: float = 0
    delay_ms: int = 0
    aim: Aim = Aim.DATA
    place: float = 0
    """Chooses among the sectors at which the fault may be aimed, from 0 to 1."""

    def __str__(self) -> str:
        detail = f" in {self.aim}" if self.kind in SECTORS else f" {self.delay_ms} ms" if self.delay_ms else ""
        return f"{self.kind}{detail}" + ("" if self.kind in WITHOUT_DISK else f" on {self.role}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    number: int
    activity: Activity
    target_is_near: bool
    """Whether the target is the primary's own disk, or on the first array."""
    copy_mb_s: int
    background: Fault | None
    """A delay that is there from the start of the round."""
    background_stays: bool
    """Whether that delay outlasts the outage."""
    backup_age_s: float
    """How long the volume is in use between the backup of the disks and the first fault."""
    writes: tuple[range, range]
    """The cold blocks that are written after the backup, and those that are written during the outage."""
    outage: Fault | None
    """The fault that makes a copy necessary."""
    early: Fault | None
    """A brief fault of the other leg during the outage."""
    faults: tuple[Fault, ...]
    remedy: Remedy
    patience_s: float
    """How long the administrator waits before `retry-leg`."""
    only_reads: bool
    """Whether the client only reads during the early fault. A failed write would tell the primary about that fault."""

    def __str__(self) -> str:
        parts = [f"{self.activity} of the {'near' if self.target_is_near else 'far'} leg at {self.copy_mb_s} MB/s"]
        parts += [f"with {self.background}"] if self.background else []
        parts += [f"after {' and '.join(str(each) for each in (self.outage, self.early) if each)}"] * bool(self.outage)
        return f"{' '.join(parts)} meets {' and '.join(map(str, self.faults))}"


class Dice(random.Random):
    """Each favoured choice has `_FAVOUR` times its usual weight."""

    favoured: Collection[str] = ()

    def weighted(self, weights: Mapping[T, float]) -> T:
        factors = (_FAVOUR if choice in self.favoured else 1 for choice in weights)
        return self.choices(list(weights), list(map(operator.mul, weights.values(), factors)))[0]

    def happens(self, chance: float, kinds: Collection[Kind]) -> bool:
        """Decides whether one of these faults occurs."""
        weight = chance * (_FAVOUR if any(kind in self.favoured for kind in kinds) else 1)
        return self.random() < weight / (weight + 1 - chance)


def draw(seed: int, number: int, *, snapshots: bool, favoured: Collection[str] = ()) -> Round:
    rng = Dice(f"judge/{seed}/{number}")
    rng.favoured = favoured
    activity, copy_mb_s = rng.weighted(_ACTIVITIES), rng.weighted(_COPY_MB_S)
    outage = early = background = None
    if activity is Activity.CATCH_UP:
        outage = Fault(kind=rng.weighted(_OUTAGES), role=Role.TARGET)
        if rng.happens(0.6, _BRIEF):
            after_s, hold_s = rng.choice((0, 1, 3, 8, 12)), rng.choice((1.5, 3, 5, 8))
            early = Fault(kind=rng.weighted(_BRIEF), role=Role.SOURCE, after_s=after_s, hold_s=hold_s)
    elif activity is Activity.FULL_COPY:
        outage = Fault(kind=rng.weighted({Kind.RESTORE_DISK: 3, Kind.RESTORE_HOST: 1}), role=Role.TARGET)
    if rng.happens(0.75, [Kind.DELAY]):
        role = rng.weighted({Role.TARGET: 4, Role.SOURCE: 1})
        role = Role.LEAVING if activity is Activity.REPLACEMENT and rng.random() < 0.3 else role
        background = Fault(kind=Kind.DELAY, role=role, delay_ms=rng.choice(_DELAYS_MS))
    first = _second_fault(rng, activity, snapshots, _first_after_s(rng, activity, copy_mb_s))
    faults = [first]
    if rng.random() < 0.5:
        faults.append(_second_fault(rng, activity, snapshots, rng.choice((0, 1, 4))))
    if first.kind in RESTORES:  # A mirror survives the restore of only one disk at a time.
        faults = [first, *(fault for fault in faults[1:] if fault.kind not in RESTORES)]
    restores = any(fault.kind in RESTORES for fault in (outage, *faults) if fault)
    return Round(
        number=number,
        activity=activity,
        target_is_near=rng.random() < 0.5,
        copy_mb_s=copy_mb_s,
        background=background,
        background_stays=rng.happens(0.5, [Kind.DELAY]),
        # The manual promises nothing for a backup from the last 10 s.
        backup_age_s=(45 if rng.happens(0.5, RESTORES) else 15) if restores else 0,
        # After a restore, many writes would mark the chunks that the restore has changed, and so repair them.
        writes=(_cold_span(rng), _cold_span(rng)[: 3 if activity is Activity.FULL_COPY else None]),
        outage=outage,
        early=early,
        faults=tuple(faults),
        remedy=rng.choice(list(Remedy)),
        patience_s=rng.choice((0, 0, 25)),
        only_reads=rng.random() < 0.5,
    )


def _first_after_s(rng: random.Random, activity: Activity, copy_mb_s: int) -> float:
    if activity is Activity.GROWTH:
        return rng.choice((0, 0.5, 1, 2, 4))
    is_long = activity is not Activity.CATCH_UP and copy_mb_s == 1
    return rng.choice((2, 30, 60, 100) if is_long else (0, 1, 2, 4))


def _second_fault(rng: Dice, activity: Activity, snapshots: bool, after_s: float) -> Fault:
    kind = rng.weighted(_SECOND)
    roles = {Role.SOURCE: 4 if kind in SECTORS else 1, Role.TARGET: 1}
    roles |= {Role.LEAVING: 1} if activity is Activity.REPLACEMENT else {}
    if kind in RESTORES:  # The source of a copy is the only complete leg, and a new disk has no backup.
        replacing = activity is Activity.REPLACEMENT
        roles = {Role.SOURCE: 1, Role.LEAVING: 1} if replacing else {Role.TARGET: 1}
    fault = Fault(kind=kind, role=rng.weighted(roles), after_s=after_s, hold_s=rng.choice((1.5, 3, 5, 8, 15)))
    if kind in SECTORS:
        aim = rng.weighted({Aim.DATA: 8, Aim.BITMAP: 2, Aim.LABEL: 1, Aim.POOL: 3 if snapshots else 0})
        return replace(fault, aim=aim, place=rng.random(), hold_s=60 if aim is Aim.DATA else 15)
    return replace(fault, delay_ms=rng.choice(_DELAYS_MS), hold_s=20) if kind is Kind.DELAY else fault


def _cold_span(rng: random.Random) -> range:
    """Returns a few blocks that are spread over half or more of the cold ones."""
    length = rng.randrange(len(COLD) // 2, len(COLD))
    first = rng.randrange(COLD.start, COLD.stop - length)
    return range(first, first + length, length // 24)
