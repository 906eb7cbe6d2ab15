"""The words of a message, and its JSON, which the webhook posts (docs/recipes/notifications.md). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from fs.nfs.clients import printable
from hactl.notify.ledger import Ledger, SeenProblem
from hactl.notify.policy import News, Overview
from hactl.problems import Problem, Severity
from hactl.problems.kinds import kind_by_code
from hactl.protocol.codec import convert
from hactl.protocol.history import HistoryEntry

DOCS = "/usr/share/doc/hactl"
INFO = "info"
_TITLE_MAX = 160
_LISTED_MAX = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class NoticeProblem:
    code: str
    severity: str
    volume: str | None
    nodes: tuple[str, ...]
    text: str
    step: str
    runbook: str
    since_unix_s: int | None
    state: str
    """It is "new", "open" or "resolved"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NoticeFailover:
    volume: str
    from_: str
    to: str
    cause: str
    unix_ms: int
    stall_ms: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    schema: int = 1
    kind: str
    severity: str = INFO
    cluster: str
    node: str
    unix_s: int
    title: str
    text: str
    problems: tuple[NoticeProblem, ...] = ()
    failovers: tuple[NoticeFailover, ...] = ()


def trial_notice(cluster: str, node: str, unix_s: int) -> Notice:
    title, text = f"{cluster}: test from {node}", f"This is a test. Node {node} of {cluster} can reach you.\n"
    return Notice(kind="test", cluster=cluster, node=node, unix_s=unix_s, title=title, text=text)


def compose(news: News, now: Overview, ledger: Ledger, cluster: str, node: str) -> Notice:
    def attributed(sighting: SeenProblem) -> Problem:
        problem = sighting.problem
        is_clear = sighting.observer in ("", node, *problem.nodes)
        return problem if is_clear else replace(problem, text=f"{problem.text} (seen from {sighting.observer})")

    begun = _causes_first(map(attributed, news.begun.values()))
    lasting = _causes_first(attributed(now.sightings[key]) for key in ledger.open if key in now.sightings)
    resolved = {attributed(ledger.open[key]): ended_unix_s for key, ended_unix_s in news.resolved.items()}
    moves = [f"volume {entry.volume} {_moved(entry)}" for entry in news.failovers]
    if begun:
        kind, shown, title = "problem", begun, "; ".join([*moves[:1], begun[0].sentence])
    elif resolved:
        kind, shown, title = "resolved", [], f"resolved: {_causes_first(resolved)[0].sentence}"
    elif moves:
        kind, shown, title = "failover", [], moves[0]
    else:
        kind, shown, title = "reminder", lasting, f"still wrong: {lasting[0].sentence}"
    ended = [attributed(news.begun[key]) for key in news.begun if key not in now.sightings]
    present = [problem for problem in begun if problem not in ended]
    sections = {
        "Clients": [[line] for line in _effects(news, now, ended, resolved)],
        "Failovers": [_failover_lines(entry) for entry in news.failovers],
        "Wrong": [_problem_lines(problem) for problem in present],
        "Wrong before this message, but not at the moment": [_problem_lines(problem) for problem in ended],
        "Resolved": [[f"{each.sentence} (lasted {_span(each, resolved[each])})"] for each in _causes_first(resolved)],
        "Still wrong": [_problem_lines(problem) for problem in lasting],
    }
    text = "".join(_section(heading, items) for heading, items in sections.items() if items)
    states = (("new", begun), ("resolved", resolved), ("open", lasting))
    return Notice(
        kind=kind,
        severity=shown[0].severity if shown else INFO,
        cluster=cluster,
        node=node,
        unix_s=now.unix_s,
        title=_shortened(printable(f"{cluster}: {title}")),
        text=f"{text}Seen from {node} at {_time(now.unix_s)}. `hactl status` shows the present state.\n",
        problems=tuple(convert(NoticeProblem, each, state=state) for state, problems in states for each in problems),
        failovers=tuple(convert(NoticeFailover, entry) for entry in news.failovers),
    )


def _causes_first(problems: Iterable[Problem]) -> list[Problem]:
    """A problem of the cluster or of a node usually explains those of the volumes, and a sick leg explains the loss of
    redundancy. The error of a device does not say whose disk has failed."""

    def rank(problem: Problem) -> tuple[bool, ...]:
        is_vague, is_effect = problem.code == "disk-unusable", kind_by_code(problem.code).is_effect
        return problem.severity != Severity.CRITICAL, is_vague, problem.volume is not None, is_effect

    return sorted(problems, key=rank)


def _effects(news: News, now: Overview, ended: list[Problem], resolved: dict[Problem, int]) -> Iterator[str]:
    def critical(problems: Iterable[Problem]) -> list[Problem]:
        found = (problem for problem in problems if problem.severity == Severity.CRITICAL)
        return sorted(found, key=lambda problem: problem.since_unix_s or now.unix_s)

    present = critical(sighting.problem for sighting in now.sightings.values())
    if not now.quorum:
        yield "This node has no quorum. Unless the other nodes have one, all clients are waiting."
    elif now.unserved:
        yield f"Clients of {', '.join(sorted(now.unserved))} are waiting."
    if present:
        yield f"Clients or their data have been affected for {_span(present[0], now.unix_s)}."
    if past := critical(resolved):
        yield f"Clients or their data were affected for up to {_span(past[0], max(map(resolved.__getitem__, past)))}."
    if critical(ended):
        yield "Clients or their data were affected for a time."
    for entry in news.failovers:
        pause = "an unknown time" if entry.stall_ms is None else f"{entry.stall_ms / 1000:.1f} s"
        is_part = present or past or critical(ended)  # The history does not count the time without a leader.
        yield ("The failover of {} took {}." if is_part else "Clients of {} paused for {}.").format(entry.volume, pause)
    if now.quorum and not (now.unserved or present):
        yield "They are served now." if news.failovers or past or critical(ended) else "Clients are served normally."


def _moved(entry: HistoryEntry) -> str:
    return f"restarted on {entry.to}" if entry.from_ == entry.to else f"failed over from {entry.from_} to {entry.to}"


def _failover_lines(entry: HistoryEntry) -> list[str]:
    return [
        f"volume {entry.volume} {_moved(entry)}: {entry.cause}",
        f"Time: {_time(entry.unix_ms // 1000)}",
        f"Next: look for the cause with `hactl history`, and in the journal of {entry.from_}",
    ]


def _problem_lines(problem: Problem) -> list[str]:
    since = [f"Since: {_time(problem.since_unix_s)}"] if problem.since_unix_s else []
    return [problem.sentence, *since, f"Next: {problem.step}", f"Runbook: {DOCS}/{problem.runbook}"]


def _section(heading: str, items: list[list[str]]) -> str:
    """A name cannot begin a line of its own, because all control characters are escaped."""
    more = [[f"There are {len(items) - _LISTED_MAX} more."]] if len(items) > _LISTED_MAX else []
    shown = ("  " + "\n    ".join(map(printable, lines)) + "\n" for lines in items[:_LISTED_MAX] + more)
    return f"{heading}:\n{''.join(shown)}\n"


def _shortened(title: str) -> str:
    return title if len(title) <= _TITLE_MAX else f"{title[: _TITLE_MAX - 3]}..."


def _span(problem: Problem, until_unix_s: int) -> str:
    seconds = max(0, until_unix_s - (problem.since_unix_s or until_unix_s))
    return f"{seconds} s" if seconds < 120 else f"{seconds // 60} min" if seconds < 7200 else f"{timedelta(0, seconds)}"


def _time(unix_s: int) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
