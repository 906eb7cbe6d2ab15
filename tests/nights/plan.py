"""What goes wrong in which night. One seed determines it."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from typing import NamedTuple


class Job(NamedTuple):
    volume: str
    kind: str

    def __str__(self) -> str:
        return f"{self.volume} {self.kind}"


VOLUMES = ("v1", "v2")
JOBS = tuple(Job(volume, kind) for kind in ("restic", "offsite") for volume in VOLUMES)
MOVE, CRASH, KILL_RUN, FREEZE_RUN, KILL_PROGRAM, HANG_PROGRAM = BLOWS = (
    *("move", "crash", "kill the run", "freeze the run", "kill the program", "hang the program"),
)
_TARGETS = {
    "restic": ("backup", "backup", "backup", "snapshots", "forget", "prune", "prune"),
    "offsite": ("rsync", "rsync", "ssh"),
}
_CALLS = {"snapshots": 3, "forget": 2, "rsync": 3, "ssh": 12}
"""A run starts these programs at least so often."""


class Strike(NamedTuple):
    """It hits a run `delay_s` after that has started `program` for the time with this `number`."""

    blow: str
    program: str
    number: int
    delay_s: float


@dataclass(slots=True, kw_only=True)
class Night:
    strikes: dict[Job, Strike] = field(default_factory=dict)
    unreadable: dict[str, str] = field(default_factory=dict)
    """The cause, by volume: "read error" or "long path"."""
    full: set[str] = field(default_factory=set)
    """The kinds of backup whose destination has no free space."""
    damaged: bool = False
    moves: list[str] = field(default_factory=list)
    """These volumes move in the morning, before the status is read."""


def plan(random: Random, count: int) -> list[Night]:
    """The first and the last night have no lasting fault. Every kind of fault occurs if there are enough nights."""
    nights = [Night() for _ in range(count)]

    def episode(length: int) -> list[Night]:
        length = min(length, max(1, count // 5))
        start = random.randint(1, count - 1 - length)
        return nights[start : start + length]

    for night in episode(11):  # A weekly check follows the one that has found it.
        night.damaged = True
    for length in (4, 1, 2, 9)[: 1 + count // 20]:  # The last is longer than any number of copies that is kept.
        volume, cause = random.choice(VOLUMES), random.choice(("read error", "long path"))
        for night in episode(length):
            night.unreadable[volume] = cause
    for kind in ("restic", "offsite"):
        for night in (night for length in (3, 1)[: (count + 25) // 30] for night in episode(length)):
            night.full.add(kind)
    blows = {kind: cycle(random.sample(BLOWS, len(BLOWS))) for kind in _TARGETS}
    for night in nights:
        for job in random.sample(JOBS, random.choice((0, 1, 1, 2))):
            program = random.choice(_TARGETS[job.kind])
            delay_s = random.uniform(0, 0.4 if job.kind == "restic" else 0.1)
            number = random.randint(1, _CALLS.get(program, 1))
            night.strikes[job] = Strike(next(blows[job.kind]), program, number, delay_s)
        night.moves = [volume for volume in VOLUMES if random.random() < 0.25]
    return nights
