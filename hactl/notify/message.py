"""The words of a message, and its JSON, which the webhook posts (docs/recipes/notifications.md). Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from fs.shared.text import printable
from hactl.notify.forms import LISTS_MAX, clipped, size_of
from hactl.notify.ledger import DeferredMail, Ledger, SeenProblem
from hactl.notify.policy import News, Overview
from hactl.problems import Problem, Severity, ranked
from hactl.problems.incidents import Incident, Symptom, incidents
from hactl.protocol.codec import convert, encode
from hactl.protocol.history import HistoryEntry

DOCS = "/usr/share/doc/hactl"
INFO = "info"
_TITLE_MAX, _HEADLINE_MAX, _LINE_MAX = 200, 150, 500
_LISTED_MAX = 20
_CONSEQUENCES_MAX = 4
_SUBJECTS_MAX = 5
_Sections = Mapping[str, list[list[str]]]
"""The lines of each item, by the heading."""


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
    truncated: bool = False


def trial_notice(cluster: str, node: str, unix_s: int) -> Notice:
    title, text = f"{cluster}: test from {node}", f"This is a test. Node {node} of {cluster} can reach you.\n"
    return Notice(kind="test", cluster=cluster, node=node, unix_s=unix_s, title=title, text=text)


def compose(news: News, now: Overview, ledger: Ledger, *, cluster: str, node: str, text_max: int) -> Notice:
    def attributed(sightings: Iterable[SeenProblem]) -> list[Problem]:
        return ranked(_attributed(sighting, node) for sighting in sightings)

    unseen = [each for key, each in ledger.open.items() if key not in now.sightings]
    begun = attributed(news.begun.values())
    ended = attributed(each for key, each in news.begun.items() if key not in now.sightings and now.disproves(each))
    lasting = attributed(now.sightings[key] for key in ledger.open if key in now.sightings)
    unknown = attributed(each for each in unseen if not (now.disproves(each) or now.supersedes(each)))
    resolved = {_attributed(ledger.open[key], node): ended_unix_s for key, ended_unix_s in news.resolved.items()}
    closed = [problem for problem in resolved if now.coverage.lacks_subject(problem)]

    def lasted(incident: Incident) -> list[str]:
        span = _span(incident.cause.problem, resolved[incident.cause.problem])
        return [f"{_sentence(incident.cause)} (lasted {span})", *_consequences(incident, with_steps=False)]

    sections = {
        "Clients": [[line] for line in _effects(news, now, ended, resolved)],
        "Failovers": _failover_items(news.failovers),
        "Wrong": _items(problem for problem in begun if problem not in ended),
        "Still wrong": _items(lasting),
        "Reported earlier, and no node can check it now": _items(unknown, _sentences),
        "Wrong before this message, but not at the moment": _items(ended),
        "Resolved": _items((problem for problem in resolved if problem not in closed), lasted),
        "Closed, because its volume or node is no longer listed": _items(closed, _sentences),
        "Earlier mail that has not reached all recipients": [[line] for line in _subjects(ledger)],
    }
    kind = "problem" if begun else "resolved" if resolved else "failover" if news.failovers else "reminder"
    ending = f"Seen from {node} at {_time(now.unix_s)}. `hactl status` shows the present state.\n"
    title = "; ".join(_headlines(begun, news.failovers, lasting, resolved, closed))
    notice = Notice(
        kind=kind,
        severity=(begun or lasting)[0].severity if kind in ("problem", "reminder") else INFO,
        cluster=cluster,
        node=node,
        unix_s=now.unix_s,
        title=clipped(printable(f"{cluster}: {title}"), _TITLE_MAX),
        text=_fitted(sections, text_max - size_of(ending)) + ending,
    )
    states = {"new": begun, "resolved": ranked(resolved), "open": [*lasting, *unknown]}
    return _with_lists(notice, states, news.failovers)


def deferred_mail(notice: Notice, recipients: tuple[str, ...], ledger: Ledger) -> DeferredMail:
    plain = json.dumps(encode(replace(notice, problems=(), failovers=())))
    subjects = (*_subjects(ledger), f"{_time(notice.unix_s)}: {notice.title}")
    return DeferredMail(recipients=recipients, notice=plain, subjects=subjects[-_SUBJECTS_MAX:])


def _subjects(ledger: Ledger) -> tuple[str, ...]:
    return ledger.deferred.subjects if ledger.deferred else ()


def _attributed(sighting: SeenProblem, node: str) -> Problem:
    problem = sighting.problem
    is_clear = sighting.observer in ("", node, *problem.nodes)
    return problem if is_clear else replace(problem, text=f"{problem.text} (seen from {sighting.observer})")


def _headlines(
    begun: Sequence[Problem],
    failovers: Sequence[HistoryEntry],
    lasting: Sequence[Problem],
    resolved: Collection[Problem],
    closed: Collection[Problem],
) -> Iterator[str]:
    """Yields the parts of the subject, the worst first. The problems are ranked."""

    def headline(problems: Sequence[Problem]) -> str:
        return clipped(incidents(problems)[0].headline, _HEADLINE_MAX)

    def is_critical(problems: Sequence[Problem]) -> bool:
        return any(problem.severity == Severity.CRITICAL for problem in problems)

    if leads := is_critical(lasting) and not is_critical(begun):
        yield f"still wrong: {headline(lasting)}"
    if begun:
        yield f"new: {headline(begun)}" if leads else headline(begun)
    if failovers[1:]:
        yield f"{len(failovers)} failovers from {', '.join(sorted({entry.from_ for entry in failovers}))}"
    elif failovers:
        yield f"volume {failovers[0].volume} {_moved(failovers[0])}"
    if lasting and not (begun or leads):
        yield f"still wrong: {headline(lasting)}"
    if resolved and not begun:
        cause = incidents(resolved)[0].cause
        yield f"{'closed' if cause.problem in closed else 'resolved'}: {cause.sentence}"


def _with_lists(notice: Notice, states: Mapping[str, Sequence[Problem]], moves: Sequence[HistoryEntry]) -> Notice:
    """Both lists lose items from their ends until they fit."""
    failovers = [convert(NoticeFailover, entry) for entry in moves]
    problems = [
        convert(NoticeProblem, each, text=clipped(each.text, 4 * _LINE_MAX), state=state)
        for state, found in states.items()
        for each in found
    ]
    size = size_of(encode([*problems, *failovers]))
    truncated = size > LISTS_MAX
    while size > LISTS_MAX:
        size -= size_of(encode(failovers.pop() if len(failovers) > len(problems) else problems.pop()))
    return replace(notice, problems=tuple(problems), failovers=tuple(failovers), truncated=truncated)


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
    if news.failovers:
        is_part = present or past or critical(ended)  # The history does not count the time without a leader.
        words = "The failover of {} took {}." if is_part else "Clients of {} paused for {}."
        yield words.format(_volumes(news.failovers), _pause(news.failovers))
    if now.quorum and not (now.unserved or present):
        yield "They are served now." if news.failovers or past or critical(ended) else "Clients are served normally."


def _moved(entry: HistoryEntry) -> str:
    return f"restarted on {entry.to}" if entry.from_ == entry.to else f"failed over from {entry.from_} to {entry.to}"


def _volumes(failovers: Iterable[HistoryEntry]) -> str:
    return ", ".join(sorted({entry.volume for entry in failovers}))


def _pause(failovers: Sequence[HistoryEntry]) -> str:
    known_ms = [entry.stall_ms for entry in failovers if entry.stall_ms is not None]
    if len(known_ms) < len(failovers):
        return "an unknown time"
    return f"{'up to ' if failovers[1:] else ''}{max(known_ms) / 1000:.1f} s"


def _failover_items(failovers: Iterable[HistoryEntry]) -> list[list[str]]:
    """Volumes that went the same way within a minute share an item."""
    groups: list[list[HistoryEntry]] = []
    for entry in sorted(failovers, key=lambda entry: entry.unix_ms):
        way = entry.from_, entry.to, entry.cause
        alike = (group for group in groups if (group[0].from_, group[0].to, group[0].cause) == way)
        if group := next((group for group in alike if entry.unix_ms - group[0].unix_ms < 60_000), None):
            group.append(entry)
        else:
            groups.append([entry])
    return [
        [
            f"volume{'s' if others else ''} {_volumes([first, *others])} {_moved(first)}: {first.cause}",
            f"Time: {_time(first.unix_ms // 1000)}",
            f"Next: look for the cause with `hactl history`, and in the journal of {first.from_}",
        ]
        for first, *others in groups
    ]


def _sentence(symptom: Symptom) -> str:
    return symptom.sentence if symptom.volumes[_LISTED_MAX:] else symptom.full_sentence


def _consequences(incident: Incident, *, with_steps: bool) -> Iterator[str]:
    for symptom in incident.consequences[:_CONSEQUENCES_MAX]:
        yield f"Consequence: {_sentence(symptom)}" + (f"; next: {symptom.step}" if with_steps and symptom.step else "")
    if more := incident.consequences[_CONSEQUENCES_MAX:]:
        yield f"Further consequences: {len(more)}"


def _sentences(incident: Incident) -> list[str]:
    return [_sentence(incident.cause), *_consequences(incident, with_steps=False)]


def _details(incident: Incident) -> list[str]:
    problem = incident.cause.problem
    since = [f"Since: {_time(problem.since_unix_s)}"] if problem.since_unix_s else []
    advice = [f"Next: {incident.cause.step}", f"Runbook: {DOCS}/{problem.runbook}"]
    return [_sentence(incident.cause), *_consequences(incident, with_steps=True), *since, *advice]


def _items(problems: Iterable[Problem], lines: Callable[[Incident], list[str]] = _details) -> list[list[str]]:
    return [lines(incident) for incident in incidents(problems)]


def _fitted(sections: _Sections, size: int) -> str:
    """All sections lose their last and least harmful items until the text fits."""
    shown = {heading: [*map(_item, items[:_LISTED_MAX])] for heading, items in sections.items() if items}
    for most in range(_LISTED_MAX, 0, -1):
        text = "".join(_section(heading, items[:most], len(sections[heading])) for heading, items in shown.items())
        if size_of(text) <= size:
            return text
    return clipped(text, size - 4) + "\n\n"


def _item(lines: list[str]) -> str:
    """A name cannot begin a line of its own, because all control characters are escaped."""
    return "  " + "\n    ".join(clipped(printable(line[:_LINE_MAX]), _LINE_MAX) for line in lines) + "\n"


def _section(heading: str, shown: list[str], count: int) -> str:
    more = f"  There are {count - len(shown)} more.\n" if count > len(shown) else ""
    return f"{heading}:\n{''.join(shown)}{more}\n"


def _span(problem: Problem, until_unix_s: int) -> str:
    seconds = max(0, until_unix_s - (problem.since_unix_s or until_unix_s))
    return f"{seconds} s" if seconds < 120 else f"{seconds // 60} min" if seconds < 7200 else f"{timedelta(0, seconds)}"


def _time(unix_s: int) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
