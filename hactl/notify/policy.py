"""Decides when a message is due on one channel, and what it covers. Pure.

Every node follows all problems, so that any of them can take over the reporting without a new delay.

- A problem is due after `REPORT_AFTER_S`, once no further symptom has appeared for `SETTLE_S`, and after
  `REPORT_AT_LATEST_S` in any case. The message covers all problems of that moment, which together are one event.
- While an event is open, only `REPORT_AT_LATEST_S` applies. The brief symptoms of its recovery thus send nothing.
- A node without quorum sends nothing for `REPORT_AT_LATEST_S`. If it was only briefly cut off, the others report that.
- A problem that keeps returning is due when its appearances add up to `REPORT_AFTER_S`.
- After `NEGLECT_S`, any node makes a problem due. The reporter may have restarted, or may not see the problem.
- An event is resolved when all its problems have been absent for `CLEAR_S`. If some of them last, the others are
  resolved after `RECENT_S`. Only time in which some node could have seen the problem counts (`evidence.py`).
- A resolution or a reminder waits while a new problem is present, so that no message leaves out the worst news.
- What was reported several times in a day must be absent for much longer (`HOLD_S`). This bounds a flapping fault.
- A failover joins the message about its cause, or the one that resolves the open event. Otherwise it is sent alone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from hactl.cluster.problems import NODE_UNREACHABLE
from hactl.notify.evidence import Coverage, is_superseded
from hactl.notify.ledger import Ledger, SeenProblem
from hactl.problems.kinds import kind_by_code
from hactl.protocol.history import HistoryEntry

LOOK_S = 2.0
SETTLE_S, REPORT_AFTER_S, REPORT_AT_LATEST_S = 8, 20, 40
NEGLECT_S = 50
CLEAR_S = 30
RETURN_S = 4
"""Each return of a problem counts as much as this time."""
FORGET_S = 120
RECENT_S = 600
DAY_S = 86_400
HOLD_S = (0, 0, 0, 0, 3600, 4 * 3600, DAY_S)
"""The index is the number of reports during the last day."""
PLANNED_S = 3600
PLANNED_ABSENCE_S = 900
"""A problem that follows from an order is reported after `PLANNED_S`, and an absent host after this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """What one node sees at one moment."""

    now_s: float
    unix_s: int
    quorum: bool
    sightings: Mapping[str, SeenProblem]
    failovers: tuple[HistoryEntry, ...] = ()
    unserved: Collection[str] = ()
    """The started volumes that are not served, as far as this node knows."""
    in_transit: bool = False
    coverage: Coverage = field(default_factory=Coverage)

    def supersedes(self, sighting: SeenProblem) -> bool:
        return is_superseded(sighting.problem, (each.problem for each in self.sightings.values()))

    def disproves(self, sighting: SeenProblem) -> bool:
        """Returns whether the problem is known to be absent."""
        return self.quorum and self.coverage.includes(sighting) and not self.supersedes(sighting)


@dataclass(frozen=True, slots=True, kw_only=True)
class News:
    """What a message covers. Without any of it, the message is the daily reminder."""

    begun: Mapping[str, SeenProblem] = field(default_factory=dict)
    resolved: Mapping[str, int] = field(default_factory=dict)
    """When each of these open problems ended."""
    failovers: tuple[HistoryEntry, ...] = ()


@dataclass(slots=True, kw_only=True)
class _Episode:
    sighting: SeenProblem
    age_s: float = 0
    present_s: float = 0
    unplanned_s: float = 0
    absent_s: float = 0
    """These three count without interruption."""
    total_s: float = 0
    returns: int = 0

    def advance(self, sighting: SeenProblem | None, step_s: float) -> None:
        self.age_s += step_s
        if sighting is None:
            self.present_s, self.unplanned_s, self.absent_s = 0, 0, self.absent_s + step_s
            return
        if not sighting.problem.planned:
            self.returns += bool(self.absent_s)
            self.total_s += RETURN_S if self.absent_s else step_s
        self.unplanned_s = 0 if sighting.problem.planned else self.unplanned_s + step_s
        since_unix_s = (self.sighting if self.absent_s < CLEAR_S else sighting).problem.since_unix_s
        quorum = sighting.quorum or (self.sighting.quorum and not self.absent_s)
        self.present_s, self.absent_s = self.present_s + step_s, 0
        self.sighting = replace(sighting, problem=replace(sighting.problem, since_unix_s=since_unix_s), quorum=quorum)

    @property
    def recurs(self) -> bool:
        return bool(self.returns) and self.absent_s < REPORT_AFTER_S

    @property
    def flaps(self) -> bool:
        return self.recurs and self.returns >= 2 and self.total_s >= REPORT_AFTER_S

    @property
    def outlasts_its_order(self) -> bool:
        is_absent = self.sighting.problem.code == NODE_UNREACHABLE.code
        return self.present_s >= (PLANNED_ABSENCE_S if is_absent else PLANNED_S)


@dataclass(slots=True)
class NotifyPolicy:
    _episodes: dict[str, _Episode] = field(default_factory=dict)
    _absent_s: dict[str, float] = field(default_factory=dict)
    """For how long each open problem has been known to be absent."""
    _waited_s: dict[str, float] = field(default_factory=dict)
    """For how long each unreported failover has been known."""
    _isolated_s: float = 0
    _last_s: float | None = None

    def observe(self, now: Overview, ledger: Ledger) -> None:
        """A long gap between two calls counts only in part, because nothing was observed during it."""
        step_s, self._last_s = 0 if self._last_s is None else min(now.now_s - self._last_s, 5 * LOOK_S), now.now_s
        self._isolated_s = 0 if now.quorum else self._isolated_s + step_s
        for key, episode in list(self._episodes.items()):
            episode.advance(now.sightings.get(key), step_s)
            # What has been reported must not count towards another message after its resolution.
            if episode.absent_s >= FORGET_S or key in ledger.open:
                del self._episodes[key]
        for key, sighting in now.sightings.items():
            if key not in self._episodes:
                self._episodes[key] = _Episode(sighting=sighting)
        self._absent_s = {
            key: self._absent_s.get(key, -step_s) + step_s
            for key, sighting in ledger.open.items()
            if key not in now.sightings and now.disproves(sighting)
        }
        untold = (entry.id for entry in now.failovers if entry.id not in ledger.failovers)
        self._waited_s = {ident: self._waited_s.get(ident, -step_s) + step_s for ident in untold}

    def due(self, now: Overview, ledger: Ledger) -> News | None:
        """Call it after `observe`, with the same arguments."""
        if not now.quorum and self._isolated_s < REPORT_AT_LATEST_S:
            return None
        untold = {key: episode for key, episode in self._episodes.items() if key not in ledger.open}
        is_recent = bool(ledger.open) and abs(now.unix_s - ledger.sent_unix_s) < RECENT_S
        is_settled = not now.in_transit and all(episode.age_s >= SETTLE_S for episode in untold.values())
        after_s = REPORT_AFTER_S if is_settled and not ledger.open else REPORT_AT_LATEST_S
        lasts = any(episode.unplanned_s >= after_s for episode in untold.values())
        flaps = now.quorum and any(episode.flaps for episode in untold.values())
        overdue = any(episode.outlasts_its_order for episode in untold.values())
        failovers = tuple(entry for entry in now.failovers if entry.id in self._waited_s)
        is_calm = all(episode.absent_s >= REPORT_AFTER_S or not episode.total_s for episode in untold.values())
        usual_s = REPORT_AFTER_S if is_calm else REPORT_AT_LATEST_S
        wait_s = RECENT_S if is_recent else REPORT_AT_LATEST_S + CLEAR_S if self._absent_s else usual_s
        wait_s = max(wait_s, _hold_s(map(_failover_key, failovers), now, ledger))
        failed_over = any(waited_s >= wait_s for waited_s in self._waited_s.values())
        begun = _owed(now, ledger)
        if begun or lasts or (flaps and not is_recent) or overdue or failed_over:
            begun |= {
                key: replace(episode.sighting, unix_s=now.unix_s)
                for key, episode in untold.items()
                if episode.recurs or (key in now.sightings and (overdue or not episode.sighting.problem.planned))
            }
        present = (sighting.problem for key, sighting in now.sightings.items() if key not in ledger.open)
        if not begun and not all(problem.planned for problem in present):
            return None
        resolved = {} if flaps and is_recent else self._resolved(now, ledger)  # It may be a symptom of the open event.
        news = News(begun=begun, resolved=resolved, failovers=failovers)
        reminds = bool(ledger.open.keys() & now.sightings.keys()) and abs(now.unix_s - ledger.sent_unix_s) >= DAY_S
        return news if begun or failed_over or news.resolved or reminds else None

    def neglected(self, now: Overview, ledger: Ledger, me: str) -> dict[str, SeenProblem]:
        """Returns the problems that the reporter should have found due by now."""
        return {
            key: replace(episode.sighting, observer=episode.sighting.observer or me, unix_s=now.unix_s)
            for key, episode in self._episodes.items()
            if episode.unplanned_s >= NEGLECT_S and key not in ledger.open and key not in ledger.owed
        }

    def _is_gone(self, key: str, ledger: Ledger) -> bool:
        return self._absent_s.get(key, -1) >= kind_by_code(ledger.open[key].problem.code).found_within_s

    def _resolved(self, now: Overview, ledger: Ledger) -> dict[str, int]:
        """Events that end at about the same time share a message."""
        events: dict[int, list[str]] = {}
        for key, sighting in ledger.open.items():
            events.setdefault(sighting.unix_s, []).append(key)
        ended: dict[str, float] = {}
        for keys in events.values():
            absent = {key: self._absent_s[key] for key in keys if self._is_gone(key, ledger)}
            wait_s = max(CLEAR_S if len(absent) == len(keys) else RECENT_S, _hold_s(absent, now, ledger))
            if absent and min(absent.values()) >= wait_s:
                ended |= absent
            elif absent and wait_s == CLEAR_S and max(absent.values()) < RECENT_S:
                return {}
        return {key: now.unix_s - round(absent_s) for key, absent_s in ended.items()}


def delivered(news: News, now: Overview, ledger: Ledger) -> Ledger:
    """Returns the ledger that includes this message."""

    def recent(times: Mapping[str, int]) -> dict[str, int]:
        return {key: unix_s for key, unix_s in times.items() if unix_s > now.unix_s - 3 * DAY_S}

    still_open = {key: sighting for key, sighting in ledger.open.items() if key not in news.resolved}
    repeats = {key: _last_day(times, now) for key, times in ledger.repeats.items()}
    for key in {*news.begun, *map(_failover_key, news.failovers)}:
        repeats[key] = (*repeats.get(key, ()), now.unix_s)
    return replace(
        ledger,
        sent_unix_s=now.unix_s,
        owed={key: sighting for key, sighting in _owed(now, ledger).items() if key not in news.begun},
        open=still_open | {key: replace(sighting, unix_s=now.unix_s) for key, sighting in news.begun.items()},
        resolved=recent(ledger.resolved) | dict.fromkeys(news.resolved, now.unix_s),
        failovers=recent(ledger.failovers) | {entry.id: entry.unix_ms // 1000 for entry in news.failovers},
        repeats={key: times for key, times in repeats.items() if times},
    )


def _owed(now: Overview, ledger: Ledger) -> dict[str, SeenProblem]:
    """What a node saw while it was cut off needs no message if the other side has reported that time."""

    def is_covered(sighting: SeenProblem) -> bool:
        is_over = now.quorum and not sighting.quorum
        return is_over and (bool(ledger.open) or ledger.sent_unix_s >= (sighting.problem.since_unix_s or 0))

    return {key: sighting for key, sighting in ledger.owed.items() if not is_covered(sighting)}


def _failover_key(entry: HistoryEntry) -> str:
    return f"failover {entry.volume}"


def _last_day(times: Iterable[int], now: Overview) -> tuple[int, ...]:
    return tuple(unix_s for unix_s in times if abs(now.unix_s - unix_s) < DAY_S)


def _hold_s(keys: Iterable[str], now: Overview, ledger: Ledger) -> int:
    """An event is a repetition only as far as all its parts are."""
    count = min((len(_last_day(ledger.repeats.get(key, ()), now)) for key in keys), default=0)
    return HOLD_S[min(count, len(HOLD_S) - 1)]
