"""The one form of a problem. The status, its JSON, the metrics and the notifications all show these objects.

This package knows no particular problem. Each kind is declared beside its check, and `hactl/api/status/problems.py`
lists the modules that have checks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum, StrEnum


class Severity(StrEnum):
    """The values of `Problem.severity`. That field is a string, because a newer release may add values."""

    CRITICAL = "critical"
    """Clients or their data are affected."""
    WARNING = "warning"
    """Clients are served, but redundancy is reduced, or something needs attention soon."""


class Harm(IntEnum):
    """The values of `Problem.harm`, which ranks the problems of one severity."""

    MINOR = 0
    LESS_REDUNDANCY = 10
    NO_FAILOVER = 20
    UNKNOWN = 30
    SINGLE_COPY = 40
    OUTAGE = 50
    DAMAGE = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    code: str
    severity: str
    volume: str | None = None
    nodes: tuple[str, ...] = ()
    """These two are its subject. A problem of the whole cluster has neither."""
    item: str = ""
    """It tells apart the problems of one kind and subject that each deserve a message, such as those of two users."""
    text: str
    """The sentence, without its subject. It may contain names that clients have chosen."""
    step: str
    """A check leaves it empty unless it knows more than the kind. The status then fills it in."""
    runbook: str
    """A path below docs/."""
    since_unix_s: int | None = None
    """When the reporting hactld first saw it."""
    fails_check: bool = True
    """`hactl status --check` fails because of it, also without `--warnings`."""
    planned: bool = False
    """It follows from an administrator's order, such as a drain, a planned move or a rolling reboot."""
    local: bool = False
    """Only the reporting node knows of it."""
    harm: int = 0
    cause: str | None = None
    """The `key` of the problem from which it follows, or with which it shares its cause."""

    @property
    def key(self) -> str:
        """It stays the same while the problem lasts, although the text may change. Several problems may share it."""
        return " ".join([self.code, self.volume or "-", *self.nodes, *filter(None, [self.item])])

    @property
    def rank(self) -> tuple[bool, bool, int]:
        """The worst problem has the lowest one."""
        return self.severity != Severity.CRITICAL, not self.fails_check, -self.harm

    @property
    def advice(self) -> str:
        """The step without the name of the volume. It is equal for all volumes that need the same remedy."""
        return re.sub(rf"(?<![\w-]){re.escape(self.volume)}(?![\w-])", "", self.step) if self.volume else self.step

    @property
    def subject(self) -> str:
        if self.volume:
            return f"volume {self.volume}"
        return f"node {', '.join(self.nodes)}" if self.nodes else ""

    @property
    def sentence(self) -> str:
        return f"{self.subject}: {self.text}" if self.subject else self.text


def ranked(problems: Iterable[Problem]) -> list[Problem]:
    """Puts the worst problems first, and otherwise keeps their order."""
    return sorted(problems, key=lambda problem: problem.rank)
