"""The problems of mail, webhooks and heartbeat requests. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.cluster.problems import ClusterScene
from hactl.problems import Problem
from hactl.problems.kinds import WARNING, ProblemKind
from hactl.volume.problems import Checks

NOTIFICATION_FAILED = ProblemKind(
    "notification-failed",
    WARNING,
    "A mail, a webhook or a heartbeat request could not be delivered.",
    "run `hactl notify test`, and check the server and the way to it from each node",
    "recipes/notifications.md#undelivered-messages",
    advisory=True,
)


def undelivered(scene: ClusterScene) -> Iterator[Problem]:
    """Yields the failed notifications of the other nodes."""
    for name, report in scene.facts.working():
        for problem in (report.problems or {}).values() if report and name != scene.facts.me else ():
            if problem.local and problem.code == NOTIFICATION_FAILED.code:
                yield NOTIFICATION_FAILED(problem.text, node=name)


CHECKS = Checks(cluster=(undelivered,))
