"""Decides who wakes up in a round, and when. Pure."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from random import Random

KILL, MOVE = "kill", "move"
HELD_MOVE, HELD_KILL = HOLDER_FAULTS = "move with idle holders", "kill of hactld in such a move"
HOLDERS_EVERY = 10
"""After so many rounds, and after the last one, there is one more round for each of these faults."""
LEAD_S = 0.4
"""The earliest sleeper wakes up this long before the fault."""
WINDOWS_S = ((-LEAD_S, -0.05), (0.0, 0.15), (-LEAD_S, 0.0), (-0.1, 0.1), (0.1, 1.5), (-LEAD_S, 3.0))
"""One sleeper wakes up in each of these periods around the fault. A failover takes about a second."""
QUIET_S = 2.0
"""A silent lock holder delays the end of the grace period, so it speaks again after at most this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wake:
    """`at_s` counts from the fault. The sleeper is silent for `quiet_s` after it got its lock. With `keep`, it holds
    the lock silently until after the next round's fault."""

    client: str
    at_s: float
    quiet_s: float = 0.0
    keep: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundPlan:
    """If there is a `trigger`, the fault follows as soon as that sleeper's lock is acknowledged."""

    fault: str
    wakes: tuple[Wake, ...]
    trigger: str | None


def fault_of(number: int) -> str:
    """Kills and moves alternate, so that the killed node boots during the move."""
    return KILL if number % 2 else MOVE


def plan_round(
    seed: int, number: int, *, groups: Sequence[Sequence[str]], dormant: Collection[str], holding: Collection[str]
) -> RoundPlan:
    """Rounds count from 1. `groups` has the sleepers of each kind, and `holding` those that have kept their lock.

    The kinds take turns, and dormant sleepers go first. The last window goes to any sleeper, which may be just about
    to become dormant.
    """
    random = Random(f"{seed} {number}")
    free = [[name for name in random.sample(group, len(group)) if name not in holding] for group in groups]
    random.shuffle(free)
    wakes = []
    for index, window in enumerate(WINDOWS_S):
        group, last = free[index % len(free)], index == len(WINDOWS_S) - 1
        client = next((name for name in group if name in dormant or last), group[0])
        group.remove(client)
        quiet_s = random.uniform(0, QUIET_S) if random.random() < 0.25 else 0.0
        keep = index == 0 and random.random() < 0.3
        wakes.append(Wake(client=client, at_s=random.uniform(*window), quiet_s=quiet_s, keep=keep))
    wakes += [Wake(client=name, at_s=random.uniform(0.2, QUIET_S)) for name in sorted(holding)]
    triggered = number % 4 in (1, 2)
    return RoundPlan(fault=fault_of(number), wakes=tuple(wakes), trigger=wakes[0].client if triggered else None)
