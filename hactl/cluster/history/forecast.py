"""How long clients will stand still when the server of a volume fails: a forecast from the takeovers on record. Pure.

It has two parts. Until the address is open a takeover takes what the last ones took. Then the clients come back, which
takes longer the more they are and the more they have open: `_effort`, in units that only compare two takeovers. The
takeovers most like the one to come say what a unit takes. Hosts differ, so those by the present backup are preferred.

The primary estimates how long the replay of its journal would take, and that replaces the replays on record. While it
has no estimate, the time for a full journal is given apart, at the speed of the largest replay on record.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from math import log2
from statistics import fmean, median
from typing import TYPE_CHECKING

from hactl.protocol.history import HistoryEntry, TimedStep

if TYPE_CHECKING:
    from hactl.cluster.messages import ClientCounts

ALIKE = 5
"""Takeovers that count at most: the newest of those within a factor of two of the most alike."""
_PER_CLIENT, _PER_STATE = 10, 1
"""Round trips: a client needs some ten for a new session, and one for each open or lock."""
_AT_LEAST = 20
_REPLAY_SAMPLES = 15
_MOUNT_STEPS = ("replay", "mount")
_DETAIL = re.compile(r"(?P<back>\d+) of (?P<known>\d+) clients, (?P<states>\d+) opens and locks")
_JOURNAL = re.compile(r"\((?P<read>[1-9]\d*) of (?P<size>\d+) KiB\)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    opened_ms: float
    back_ms: float
    """Until the last client is back, from the failure on."""
    full_journal_ms: float
    """So much later if all of the journal has to be replayed; 0 = not known, or the primary limits it."""
    takeovers: int
    """On which it rests."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentReplays:
    """The primary's latest estimates. The journal fills and empties, and a crash may come at any point of the cycle."""

    samples_ms: tuple[float, ...] = ()

    def add(self, sample_ms: float | None) -> RecentReplays:
        return RecentReplays(samples_ms=() if sample_ms is None else (*self.samples_ms, sample_ms)[-_REPLAY_SAMPLES:])

    @property
    def expected_ms(self) -> int | None:
        """It is rounded, because every change is sent to all nodes."""
        return round(fmean(self.samples_ms) / 10) * 10 if self.samples_ms else None


def reclaimed(clients: ClientCounts) -> str:
    """For the history. `forecast` reads it again."""
    missing = f"; NOT BACK: {', '.join(clients.awaited)}" if clients.awaited else ""
    return f"{clients.back} of {clients.known} clients, {clients.states} opens and locks{missing}"


def forecast(
    takeovers: Sequence[HistoryEntry],
    volume: str,
    clients: int,
    states: int,
    replay_ms: int | None = None,
    backup: str | None = None,
) -> Forecast | None:
    """Returns None if no failover of that volume is on record after which all clients came back."""
    wanted = _effort(clients, states)
    served = [each for each in takeovers if each.volume == volume and each.verdict == "serving"]
    # The fastest mount on record is taken for one that had nothing to replay.
    clean_mount_ms = min(filter(None, map(_mount_ms, served)), default=0)
    found = []
    for each in served:
        steps = {step.name: step for step in each.steps}
        if each.stall_ms is None or not {"detect", "address", "reclaim"} <= steps.keys():
            continue
        detail = _DETAIL.fullmatch(steps["reclaim"].detail)
        if detail is None or detail["back"] != detail["known"]:
            continue
        effort = _effort(int(detail["known"]), int(detail["states"]))
        took_ms = steps["reclaim"].end_unix_ms - steps["address"].end_unix_ms
        stall_ms = each.stall_ms + (0 if replay_ms is None else clean_mount_ms + replay_ms - _mount_ms(each))
        found.append((abs(log2(effort / wanted)), each.to, stall_ms, took_ms / effort))
    if not found:
        return None
    nearest = min(found)[0]
    alike = [each for each in found if each[0] <= nearest + 1]
    alike = ([each for each in alike if each[1] == backup] or alike)[-ALIKE:]
    opened_ms = median(opened for _, _, opened, _ in alike)
    return Forecast(
        opened_ms=opened_ms,
        back_ms=opened_ms + wanted * median(unit_ms for *_, unit_ms in alike),
        full_journal_ms=_full_journal_ms([step for each in served for step in each.steps]) if replay_ms is None else 0,
        takeovers=len(alike),
    )


def _mount_ms(takeover: HistoryEntry) -> float:
    return sum(step.end_unix_ms - step.start_unix_ms for step in takeover.steps if step.name in _MOUNT_STEPS)


def _full_journal_ms(steps: Sequence[TimedStep]) -> float:
    replays = [
        (int(found["read"]) / int(found["size"]), float(step.end_unix_ms - step.start_unix_ms))
        for step in steps
        if (found := _JOURNAL.search(step.detail))
    ]
    share, took_ms = max(replays, default=(1.0, 0.0))
    return took_ms / share


def _effort(clients: int, states: int) -> int:
    return _AT_LEAST + _PER_CLIENT * clients + _PER_STATE * states
