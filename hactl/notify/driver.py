"""Stores the settings, and sends the messages that are due.

One node reports for all that it can reach: the leader, or else the first by name that can. Each side of a
partition therefore has its own reporter. If the reporter cannot deliver a message, it asks the other nodes in turn.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from hactl.api.directives import store_settings
from hactl.api.routing import Router
from hactl.background import Job
from hactl.cluster.messages import Report
from hactl.config.directives import Directive
from hactl.errors import HaError, RequestRefused
from hactl.feature import Feature
from hactl.node import Node
from hactl.notify import courier
from hactl.notify.ledger import Ledger, merged
from hactl.notify.message import Notice, compose, trial_notice
from hactl.notify.policy import LOOK_S, News, NotifyPolicy, Overview, delivered
from hactl.notify.problems import NOTIFICATION_FAILED
from hactl.notify.requests import (
    HEARTBEAT,
    NOTIFY_SUBJECT,
    ChannelRow,
    DeliverNotice,
    Delivery,
    DeliveryRow,
    GetNotifications,
    SendTestMessages,
    SetNotifications,
)
from hactl.notify.settings import NotifySettings
from hactl.notify.survey import ProblemSurvey
from hactl.protocol.codec import encode
from hactl.protocol.handling import handler
from hactl.protocol.history import HistoryEntry
from hactl.protocol.nodes import DirectiveIssued
from hactl.protocol.status import ClusterStatus

_log = logging.getLogger(__name__)

SETTINGS = f"{NOTIFY_SUBJECT}settings"
HEARTBEAT_S = 60.0
RETRY_S, RETRY_MAX_S = 10.0, 300.0


@dataclass(slots=True)
class _Channel:
    name: str
    since_unix_s: int
    since_number: int | None = None
    policy: NotifyPolicy = field(default_factory=NotifyPolicy)
    is_sending: bool = False
    next_s: float = 0.0
    retry_s: float = 0.0
    """It is 0 unless the last attempt failed."""
    trouble: str = ""

    def was_on_for(self, entry: HistoryEntry) -> bool:
        is_numbered_later = self.since_number is not None and entry.number > self.since_number
        return is_numbered_later or entry.unix_ms // 1000 >= self.since_unix_s

    def may_begin(self, now_s: float, *, is_due: bool) -> bool:
        """The caller must then send. A failure is forgotten when no message is left to send."""
        if self.is_sending:
            return False
        if self.retry_s and not is_due:
            self.trouble, self.retry_s, self.next_s = "", 0.0, 0.0
        self.is_sending = is_due and now_s >= self.next_s
        return self.is_sending


@dataclass(slots=True, kw_only=True)
class Notifier(Feature):
    """All methods run on the event loop. Those for requests raise HaError."""

    node: Node
    router: Router
    survey: ProblemSurvey
    state: Callable[[], ClusterStatus]
    _job: Job = field(init=False)
    _channels: dict[str, _Channel] = field(default_factory=dict)
    _applied: Directive | None = None

    def __post_init__(self) -> None:
        self._job = Job(self.node.jobs, "looking for problems to report", self._look_or_yield, self._period_s)

    def _period_s(self) -> float | None:
        return LOOK_S if self.node.directives[SETTINGS].on else None

    def on_directives(self) -> None:
        self._job.resume()

    def add_to_report(self, report: Report) -> Report:
        return replace(report, problems=self.survey.shared)

    def _settings(self) -> NotifySettings:
        return NotifySettings.decode(self.node.directives[SETTINGS].value)

    @handler
    async def show(self, request: GetNotifications) -> list[ChannelRow]:
        return [ChannelRow(channel=name, destination=text) for name, text in self._settings().destinations().items()]

    @handler
    async def store(self, request: SetNotifications) -> DirectiveIssued:
        node, settings = self.node, None
        if not node.view.leader:
            raise RequestRefused("there is no leader now. Nothing was changed")
        if request.private:
            (wanted := NotifySettings.decode(request.private)).check()
            before, unix_s = self._settings().since_unix_s, int(node.clock.unix_ms()) // 1000
            since = {channel: before.get(channel, unix_s) for channel in wanted.destinations()}
            numbers = self._settings().since_number | dict.fromkeys(since.keys() - before, node.history.state().newest)
            numbers = {channel: numbers[channel] for channel in since if channel in numbers}
            settings = replace(wanted, since_unix_s=since, since_number=numbers)
        return await store_settings(node, SETTINGS, settings)

    @handler
    async def test(self, request: SendTestMessages) -> list[DeliveryRow]:
        node, able = self.node, {self.node.config.me, *self.survey.peers()}
        if not (channels := self._settings().destinations()):
            raise RequestRefused("notifications are off; see `hactl notify set --help`")

        async def attempt(name: str, channel: str) -> DeliveryRow:
            error: str | None = "its hactld is unreachable, or cannot send messages now"
            if name in able:
                notice = trial_notice(node.config.cluster.name, name, int(node.clock.unix_ms()) // 1000)
                error = (await self._ask(name, channel, notice)).trouble or None
            return DeliveryRow(node=name, channel=channel, error=error)

        return await asyncio.gather(*(attempt(name, each) for name in sorted(node.facts().nodes) for each in channels))

    @handler
    async def carry_out(self, request: DeliverNotice) -> Delivery:
        if request.channel not in self._settings().destinations():
            raise RequestRefused(f"it has no settings for the {request.channel}")
        delivery = await courier.deliver(request.channel, self.node.directives[SETTINGS].value, request.notice)
        if (channel := self._channels.get(request.channel)) and channel.trouble and not delivery.trouble:
            channel.trouble, channel.next_s = "", 0.0
        return delivery

    def failures(self) -> list[str]:
        """Describes the deliveries that have failed on this node."""
        failed = (channel for channel in self._channels.values() if channel.trouble)
        return [f"a {channel.name} message was not delivered: {channel.trouble}" for channel in failed]

    async def _look_or_yield(self) -> None:
        try:
            await self._look()
        except Exception:
            self.survey.shared = None  # Another node takes over.
            raise

    def _apply_settings(self) -> None:
        """New settings are tried at once."""
        if self._applied != self.node.directives[SETTINGS]:
            kept = {(name, channel.since_unix_s): channel for name, channel in self._channels.items()}
            self._channels = {key[0]: kept.get(key) or _Channel(*key) for key in self._settings().since_unix_s.items()}
            for channel in self._channels.values():
                channel.next_s, channel.trouble = 0.0, ""
                channel.since_number = self._settings().since_number.get(channel.name)
            self._applied = self.node.directives[SETTINGS]

    async def _look(self) -> None:
        self._apply_settings()
        if not self._channels:
            self.survey.shared = {}
            return
        await self.survey.read_history()
        state = self.state()
        ledgers = {name: self._ledger(channel) for name, channel in self._channels.items()}
        entries = (entry for ledger in ledgers.values() for entry in (ledger.owed | ledger.open).items())
        now = self.survey.look(state, {key for key, sighting in entries if sighting.observer == state.me})
        able = {state.me, *self.survey.peers()}
        is_reporter = state.me == (state.leader if state.leader in able else min(able))
        for channel in self._channels.values():
            if channel.name != HEARTBEAT:
                self._report(channel, _seen_by(channel, now), ledgers[channel.name], is_reporter=is_reporter)
            elif channel.may_begin(now.now_s, is_due=is_reporter and state.quorum):
                self.node.background.start(self._send(channel, None))

    def _report(self, channel: _Channel, now: Overview, ledger: Ledger, *, is_reporter: bool) -> None:
        config = self.node.config
        channel.policy.observe(now, ledger)
        news = channel.policy.due(now, ledger) if is_reporter else None
        if news and news.begun.keys() - ledger.owed.keys():
            self._store(channel, replace(ledger, owed=dict(news.begun)))
            channel.next_s = 0.0
        elif news is None and (neglected := channel.policy.neglected(now, ledger, config.me)):
            self._store(channel, replace(ledger, owed=ledger.owed | neglected))
        notice = compose(news, now, ledger, config.cluster.name, config.me) if news else None

        async def send(news: News) -> None:
            if await self._send(channel, notice):
                self._store(channel, delivered(news, now, self._ledger(channel)))

        if channel.may_begin(now.now_s, is_due=news is not None) and news:
            self.node.background.start(send(news))

    def _ledger(self, channel: _Channel) -> Ledger:
        known, prefix = self.node.directives.known.items(), f"{NOTIFY_SUBJECT}{channel.name} "
        return merged({subject: each for subject, each in known if subject.startswith(prefix)}, channel.since_unix_s)

    def _store(self, channel: _Channel, ledger: Ledger) -> None:
        subject = f"{NOTIFY_SUBJECT}{channel.name} {self.node.config.number}"
        self.node.directives.issue(subject, ledger.stored(), self.node.view.term)

    async def _send(self, channel: _Channel, notice: Notice | None) -> bool:
        """A heartbeat has no notice."""
        delivery, began_s = Delivery(accepted=False, trouble="an error in hactld"), self.node.clock.monotonic_s()
        with self.node.background.attempt(f"sending a {channel.name} message"):
            delivery = await self._deliver(channel.name, notice)
        channel.is_sending, channel.trouble = False, delivery.trouble
        channel.retry_s = 0.0 if delivery.accepted else min(max(RETRY_S, 2 * channel.retry_s), RETRY_MAX_S)
        channel.next_s = self.node.clock.monotonic_s() + channel.retry_s if notice else began_s + HEARTBEAT_S
        return delivery.accepted

    async def _deliver(self, channel: str, notice: Notice | None) -> Delivery:
        """Returns the first success, or else this node's own failure."""
        failures = []
        for name in (self.node.config.me, *sorted(self.survey.peers())):
            delivery = await self._ask(name, channel, notice)
            if notice and delivery.accepted:
                _log.info("%s sent from %s: %s", channel, name, notice.title)
            if delivery.accepted:
                return delivery
            _log.warning("%s not delivered from %s: %s", channel, name, delivery.trouble)
            failures.append(delivery)
        return failures[0]

    async def _ask(self, name: str, channel: str, notice: Notice | None) -> Delivery:
        request = DeliverNotice(node=name, channel=channel, notice=json.dumps(encode(notice)))
        try:
            return await (self.carry_out if name == self.node.config.me else self.router.ask)(request)
        except HaError as error:
            return Delivery(accepted=False, trouble=str(error))


def _seen_by(channel: _Channel, now: Overview) -> Overview:
    """A failing channel does not report failed deliveries, because its own has ended when the message arrives."""
    hidden = NOTIFICATION_FAILED.code if channel.retry_s else None
    seen = {key: sighting for key, sighting in now.sightings.items() if sighting.problem.code != hidden}
    return replace(now, sightings=seen, failovers=tuple(filter(channel.was_on_for, now.failovers)))
