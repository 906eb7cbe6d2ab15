"""Draws the rounds of the drill from a seed."""

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from hwlab.runner.programs.jobs import HOLDS

CUT_S = (0.5, 3.0)
"""A brief cut is too short for a client to miss the grace period."""

RIVAL_AFTER_S = (0.0, 1.0)
"""After a lost reply, the other client creates the lock again on the old primary, or on the new one."""


class Fault(StrEnum):
    MOVE = "planned move"
    CRASH = "crash"
    NONE = "no failover"


class Condition(StrEnum):
    """What happens to one of the clients around the fault."""

    BUSY = "busy"
    DORMANT = "dormant"
    CUT = "briefly cut off"
    UNANSWERED = "missing the reply to its removal of the lock"
    SILENT = "cut off for a minute"
    ABSENT = "cut off for the whole grace period"


WEIGHTS = {Condition.BUSY: 3, Condition.DORMANT: 1, Condition.CUT: 1, Condition.UNANSWERED: 1}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    seed: int = 1
    moves: int = 10
    crashes: int = 5
    long_cuts: int = 0
    """Each adds one round with a silent client and one with an absent client."""
    conditions: Sequence[str] = ()
    """The names of the conditions in `WEIGHTS` that are drawn, if not all are."""
    strict: bool = False
    keep_going: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    fault: Fault
    condition: Condition
    client: str
    holds: Mapping[str, Sequence[str]]
    """The jobs with which each client keeps files open during the fault."""
    delay_s: float
    cut_s: float
    rival_after_s: float

    def __str__(self) -> str:
        return f"{self.fault} while {self.client} is {self.condition}"


def draw(settings: Settings, clients: Sequence[str]) -> list[Round]:
    """Each kind of fault meets the conditions in the proportions of `WEIGHTS`, so that a short run has them too."""
    rng = random.Random(settings.seed)
    deck = [condition for condition, weight in WEIGHTS.items() for _ in range(weight)]
    deck = [each for each in deck if each.name.lower() in settings.conditions] or deck
    pairs: list[tuple[Fault, Condition]] = []
    for fault, count in ((Fault.MOVE, settings.moves), (Fault.CRASH, settings.crashes)):
        rng.shuffle(deck)
        pairs += [(fault, deck[number % len(deck)]) for number in range(count)]
    for _ in range(settings.long_cuts):
        pairs += [(Fault.NONE, Condition.SILENT), (rng.choice((Fault.MOVE, Fault.CRASH)), Condition.ABSENT)]
    rng.shuffle(pairs)
    return [_round(rng, fault, condition, clients) for fault, condition in pairs]


def _round(rng: random.Random, fault: Fault, condition: Condition, clients: Sequence[str]) -> Round:
    client = rng.choice(clients)
    holds = {name: [job for job in HOLDS if rng.random() < 0.5] for name in clients}
    if condition is Condition.DORMANT:  # A client with a lock never becomes dormant.
        holds[client] = [job for job in holds[client] if job != "locked"]
    elif condition is Condition.SILENT:
        holds[client] = list(HOLDS)
    elif condition is Condition.ABSENT:  # It loses all that it has open.
        holds[client] = []
    times = {"delay_s": rng.uniform(0, 0.5), "cut_s": rng.uniform(*CUT_S), "rival_after_s": rng.choice(RIVAL_AFTER_S)}
    return Round(fault=fault, condition=condition, client=client, holds=holds, **times)
