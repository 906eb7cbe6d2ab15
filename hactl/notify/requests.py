"""Requests about mail, the webhook and the heartbeat URL (docs/recipes/notifications.md)."""

from __future__ import annotations

from dataclasses import dataclass, field

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest
from hactl.protocol.nodes import DirectiveIssued

MAIL, WEBHOOK, HEARTBEAT = "mail", "webhook", "heartbeat"
DELIVERY_S = 30.0
NOTIFY_SUBJECT = "notify "
"""The subjects of the directives with the settings and the ledgers begin with this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetNotifications(RootRequest[DirectiveIssued]):
    """`private` is an encoded `NotifySettings`. Without it, the request removes the settings."""

    VERB = "set-notifications"
    private: str = field(default="", repr=False)

    def history_text(self) -> str:
        return self.VERB if self.private else "remove-notifications"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelRow(Payload):
    channel: str
    destination: str
    """It contains no secrets."""


class GetNotifications(DaemonRequest[tuple[ChannelRow, ...]]):
    VERB = "notifications"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryRow(Payload):
    node: str
    channel: str
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class SendTestMessages(RootRequest[tuple[DeliveryRow, ...]]):
    """Makes every node use every channel once."""

    VERB = "test-notifications"
    WITHIN_S = DELIVERY_S + 10
    IN_HISTORY = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    accepted: bool
    trouble: str = ""
    """Why it failed, or which recipients of an accepted message were refused."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverNotice(RootRequest[Delivery]):
    """Has a node deliver the JSON of a notice."""

    VERB = "deliver"
    RUNS_ON = Place.NODE
    WITHIN_S = DELIVERY_S + 5
    IN_HISTORY = False
    node: str = ""
    channel: str
    notice: str
