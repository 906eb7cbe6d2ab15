"""What has been reported on one channel. It survives restarts and changes of the reporting node. Pure.

The reporter stores the ledger in a directive of its own before and after each message, and names the directives from
which it derived that. If both sides of a partition have done so, neither ledger replaces the other, and both count.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from fs.shared.decode import FromAnyRelease
from hactl.cluster.messages import ProblemReport
from hactl.config.directives import Directive, DirectiveValue


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenProblem(FromAnyRelease):
    problem: ProblemReport
    observer: str = ""
    """Only this node can tell whether the problem has ended. It is empty if any node with quorum can."""
    quorum: bool = True
    """It is false if the observer has seen the problem only while it had no quorum."""
    unix_s: int = 0
    """When it became due, or was reported. The sightings of one message share this time, and make up one event."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeferredMail(FromAnyRelease):
    """The last mail, while some of its recipients lack it. The next mail replaces it, and lists its `subjects`."""

    recipients: tuple[str, ...]
    notice: str
    """The JSON of the message, without its lists."""
    subjects: tuple[str, ...]
    """The time and the subject of this mail, and of the last ones that it has replaced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger(DirectiveValue):
    since_unix_s: int = 0
    """When the channel was switched on."""
    sent_unix_s: int = 0
    owed: dict[str, SeenProblem] = field(default_factory=dict)
    """The problems that are due. They are reported even if they end before a message can be delivered."""
    open: dict[str, SeenProblem] = field(default_factory=dict)
    """The problems that were reported, but not yet as resolved."""
    resolved: dict[str, int] = field(default_factory=dict)
    """When each problem of the last days was reported as resolved."""
    failovers: dict[str, int] = field(default_factory=dict)
    """The time of each recent failover that was reported, by its id in the history."""
    repeats: dict[str, tuple[int, ...]] = field(default_factory=dict)
    """When each problem, and a failover of each volume, was reported during the last day."""
    deferred: DeferredMail | None = None
    replaces: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The serial of each directive that this ledger includes, by its subject."""


def merged(directives: Mapping[str, Directive], since_unix_s: int) -> Ledger:
    """Combines the directives of all nodes. A damaged ledger is ignored, which can only cause a duplicate."""
    ledgers = {subject: Ledger.of(each) for subject, each in directives.items()}
    current = [
        ledger
        for subject, ledger in sorted(ledgers.items(), key=lambda item: item[1].sent_unix_s)
        if ledger.since_unix_s == since_unix_s
        and all(other.replaces.get(subject, (0, 0)) < directives[subject].serial for other in ledgers.values())
    ]

    def unresolved(of: Ledger, sightings: dict[str, SeenProblem]) -> Iterator[tuple[str, SeenProblem]]:
        for key, sighting in sightings.items():
            if all(other is of or other.resolved.get(key, 0) <= sighting.unix_s for other in current):
                yield key, sighting

    told = {key: sighting for ledger in current for key, sighting in unresolved(ledger, ledger.open)}
    return Ledger(
        since_unix_s=since_unix_s,
        sent_unix_s=current[-1].sent_unix_s if current else 0,
        owed={key: each for ledger in current for key, each in unresolved(ledger, ledger.owed) if key not in told},
        open=told,
        resolved={key: unix_s for ledger in current for key, unix_s in ledger.resolved.items()},
        failovers={ident: unix_s for ledger in current for ident, unix_s in ledger.failovers.items()},
        repeats={key: times for ledger in current for key, times in ledger.repeats.items()},
        deferred=next((ledger.deferred for ledger in reversed(current) if ledger.deferred), None),
        replaces={subject: directive.serial for subject, directive in directives.items()},
    )
