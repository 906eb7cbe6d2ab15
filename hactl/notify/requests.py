"""Requests about mail, the webhook and the heartbeat URL (docs/recipes/notifications.md)."""

from __future__ import annotations

from dataclasses import dataclass, field

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest
from hactl.protocol.nodes import DirectiveIssued

MAIL, WEBHOOK, HEARTBEAT = "mail", "webhook", "heartbeat"
DELIVERY_S = 30
"""A server must be ready for the message within this time."""
CONFIRM_S = 600
"""A mail server may take this long to answer the end of a message (RFC 5321, 4.5.3.2.6)."""
ATTEMPT_S = CONFIRM_S + 2 * DELIVERY_S
NOTIFY_SUBJECT = "notify "
"""The subjects of the directives with the settings and the ledgers begin with this."""
SETTINGS = f"{NOTIFY_SUBJECT}settings"


@dataclass(frozen=True, slots=True, kw_only=True)
class SetNotifications(RootRequest[DirectiveIssued]):
    """`private` is an encoded `NotifySettings`. Without it, the request removes the settings."""

    VERB = "set-notifications"
    private: str = field(default="", repr=False)

    def history_text(self) -> str:
        return self.VERB if self.private else "remove-notifications"


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison(Payload):
    differs: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareNotifications(RootRequest[Comparison]):
    """Asks whether `SetNotifications` would change anything. It needs root, because it could test a password."""

    VERB = "compare-notifications"
    IN_HISTORY = False
    private: str = field(default="", repr=False)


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
    WITHIN_S = ATTEMPT_S + 10
    IN_HISTORY = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    accepted: bool
    trouble: str = ""
    """Why it failed, or which recipients of an accepted message were refused."""
    unconfirmed: bool = False
    """It was not accepted, but may have arrived."""
    deferred: bool = False
    """The server has asked for a later attempt, at least for one recipient."""
    refused: tuple[str, ...] = ()
    """The recipients that an accepted mail has not reached."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverNotice(RootRequest[Delivery]):
    """Has a node deliver the JSON of a notice."""

    VERB = "deliver"
    RUNS_ON = Place.NODE
    WITHIN_S = ATTEMPT_S + 5
    IN_HISTORY = False
    node: str = ""
    channel: str
    notice: str
