"""The form of a kind of problem, and the catalogue in which each kind registers itself. Pure.

A code never changes its meaning. docs/reference/problems.md is generated from the catalogue.
"""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto

from hactl.problems import Harm, Problem, Severity

CRITICAL, WARNING = Severity.CRITICAL, Severity.WARNING
SEE_LOG = "if this lasts, run `journalctl -u hactld` on {node}"
SEE_VOLUME_LOG = "if this lasts, run `journalctl VOLUME={volume}` and `hactl doctor` on {node}"
CATALOGUE: dict[str, ProblemKind] = {}


class SeenBy(Enum):
    """Whose reports can show that a problem has ended. Without them, its absence from the status means nothing."""

    SUBJECT = auto()
    """The nodes that it names, and the primary of the volume that it names."""
    PRIMARY = auto()
    """The present primary of its volume, also if the problem names a former one."""
    ANY_NODE = auto()
    ALL_NODES = auto()


@dataclass(frozen=True, slots=True)
class ProblemKind:
    """In `step`, {volume} and {node} stand for the subject of the problem. `page` is the name of the alert that shares
    its runbook, or a path below docs/."""

    code: str
    severity: Severity
    meaning: str
    step: str
    page: str
    _: KW_ONLY
    harm: Harm | None = None
    """By default, a critical problem is an outage, and any other is minor."""
    advisory: bool = False
    """Clients are not affected, so `status --check` succeeds without `--warnings`."""
    planned: bool = False
    """It always follows from an administrator's order."""
    excusable: bool = False
    """It counts as planned if an administrator has caused the absence of its nodes."""
    needs_nodes: bool = False
    """The loss of a node that is needed explains it, so the next step is to bring that node back."""
    of_reporter: bool = False
    """It concerns the node that reports it, and not only the volume."""
    absorbs: ProblemKind | None = None
    """If its subject has only one problem of that kind, the two are shown as one."""
    follows: tuple[ProblemKind, ...] = ()
    """A problem of one of these kinds is its cause, if that concerns its volume, its node or the whole cluster."""
    shares_cause: bool = False
    """Its problems have one cause if they have the same nodes and need the same remedy, whatever their volumes."""
    seen_by: SeenBy = SeenBy.SUBJECT
    hidden_by: tuple[str, ...] = ()
    """The codes of the problems that its check reports in its place."""
    found_within_s: int = 0
    """Its check may need this long to find it again after a failover or a restart of hactld."""

    def __post_init__(self) -> None:
        assert self.code not in CATALOGUE, f"two kinds of problems have the code {self.code}"
        CATALOGUE[self.code] = self

    @property
    def runbook(self) -> str:
        return self.page if "/" in self.page else f"runbooks/{self.page}.md"

    def __call__(
        self,
        text: str,
        step: str = "",
        *,
        node: str = "",
        volume: str = "",
        item: str = "",
        planned: bool = False,
        since_unix_s: int | None = None,
        cause: Problem | None = None,
    ) -> Problem:
        """Returns a problem of this kind. `step` replaces that of the kind, and `cause` takes precedence over
        `follows`."""
        usual_harm = Harm.OUTAGE if self.severity is CRITICAL else Harm.MINOR
        return Problem(
            code=self.code,
            severity=self.severity.value,
            volume=volume or None,
            nodes=(node,) if node else (),
            item=item,
            text=text,
            step=step,
            runbook=self.runbook,
            since_unix_s=since_unix_s,
            fails_check=not self.advisory,
            planned=planned or self.planned,
            harm=int(usual_harm if self.harm is None else self.harm),
            cause=cause.key if cause else None,
        )


REPORTED = ProblemKind(
    "reported",
    WARNING,
    "A node with another release has reported a problem, and has sent no code that this one knows.",
    "follow that advice, or look the message up in docs/manual/troubleshooting.md",
    "manual/troubleshooting.md",
    of_reporter=True,
)


def kind_by_code(code: str) -> ProblemKind:
    return CATALOGUE.get(code, REPORTED)
