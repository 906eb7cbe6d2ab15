"""The problems of mail, webhooks and heartbeat requests. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from hactl.cluster.problems import ClusterScene
from hactl.config.directives import NO_DIRECTIVE, Directive, DirectiveValue
from hactl.notify.requests import NOTIFY_SUBJECT, SETTINGS
from hactl.notify.settings import NotifySettings
from hactl.problems import Problem
from hactl.problems.kinds import WARNING, ProblemKind
from hactl.volume.problems import Checks

NOTIFICATION_FAILED = ProblemKind(
    "notification-failed",
    WARNING,
    "A mail, a webhook or a heartbeat request could not be delivered.",
    "correct the server or the way to it, and run `hactl notify test`",
    "recipes/notifications.md#undelivered-messages",
    advisory=True,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryFailure(DirectiveValue):
    """It is a directive, so that only a delivery ends it, and neither a restart nor a new sender."""

    since_unix_s: int = 0
    """When the channel was switched on."""
    sent_unix_s: int = 0
    """That field of the ledger after the attempt. Once they differ, another node has delivered a message."""
    trouble: str = ""
    is_total: bool = False
    """No recipient has got the message."""


def failure_of(channel: str) -> str:
    return f"{NOTIFY_SUBJECT}failure {channel}"


def failures(directives: Mapping[str, Directive]) -> dict[str, DeliveryFailure]:
    """Returns the failure of each channel that is in use and has one."""
    channels = NotifySettings.of(directives.get(SETTINGS, NO_DIRECTIVE)).since_unix_s
    stored = {name: DeliveryFailure.of(directives.get(failure_of(name), NO_DIRECTIVE)) for name in channels}
    return {name: each for name, each in stored.items() if each.trouble and each.since_unix_s == channels[name]}


def undelivered(scene: ClusterScene) -> Iterator[Problem]:
    for channel, failure in failures(scene.facts.orders.directives).items():
        yield NOTIFICATION_FAILED(f"a {channel} message was not delivered: {failure.trouble}")


CHECKS = Checks(cluster=(undelivered,))
