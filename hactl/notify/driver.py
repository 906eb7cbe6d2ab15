"""Stores the settings, and sends the messages that are due.

One node reports for all that it can reach: the leader, or else the first by name that can. Each side of a
partition therefore has its own reporter. If the reporter cannot deliver a message, it asks the other nodes in turn.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any

from hactl.api.directives import store_settings
from hactl.api.routing import Router
from hactl.background import Job
from hactl.cluster.messages import Report
from hactl.config.directives import NO_DIRECTIVE, Directive
from hactl.errors import HaError, RequestRefused
from hactl.feature import Feature
from hactl.node import Node
from hactl.notify import courier
from hactl.notify.attempts import Attempts
from hactl.notify.forms import TEXT_MAX
from hactl.notify.ledger import DeferredMail, Ledger, merged
from hactl.notify.message import compose, deferred_mail, trial_notice
from hactl.notify.policy import LOOK_S, News, NotifyPolicy, Overview, delivered
from hactl.notify.problems import NOTIFICATION_FAILED, DeliveryFailure, failure_of, failures
from hactl.notify.requests import (
    HEARTBEAT,
    NOTIFY_SUBJECT,
    SETTINGS,
    ChannelRow,
    CompareNotifications,
    Comparison,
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

HEARTBEAT_S = 60.0
_BROKEN = Delivery(accepted=False, trouble="an error in hactld")


@dataclass(slots=True)
class _Channel:
    name: str
    since_unix_s: int
    since_number: int | None = None
    policy: NotifyPolicy = field(default_factory=NotifyPolicy)
    attempts: Attempts = field(default_factory=Attempts)
    sending: asyncio.Task[object] | None = None
    failure: DeliveryFailure | None = None
    """It is that of the last look."""

    def was_on_for(self, entry: HistoryEntry) -> bool:
        is_numbered_later = self.since_number is not None and entry.number > self.since_number
        return is_numbered_later or entry.unix_ms // 1000 >= self.since_unix_s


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
    async def compare(self, request: CompareNotifications) -> Comparison:
        stored = replace(self._settings(), since_unix_s={}, since_number={})
        return Comparison(differs=stored != NotifySettings.decode(request.private))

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
                error = (await self._ask(name, channel, json.dumps(encode(notice)))).trouble or None
            return DeliveryRow(node=name, channel=channel, error=error)

        rows = await asyncio.gather(*(attempt(name, each) for name in sorted(node.facts().nodes) for each in channels))
        for channel in sorted({row.channel for row in rows if not row.error}):
            self._note_failure(channel, None)
        return rows

    @handler
    async def carry_out(self, request: DeliverNotice) -> Delivery:
        if request.channel not in self._settings().destinations():
            raise RequestRefused(f"it has no settings for the {request.channel}")
        return await courier.deliver(request.channel, self.node.directives[SETTINGS].value, request.notice)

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
                channel.attempts.next_s = 0.0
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
        for name, channel in self._channels.items():
            if name != HEARTBEAT:
                self._report(channel, now, ledgers[name], is_reporter=is_reporter)
            elif is_reporter and state.quorum and channel.attempts.is_due(News(), now.now_s):
                self._begin(channel, News(), self._beat(channel))

    def _report(self, channel: _Channel, now: Overview, ledger: Ledger, *, is_reporter: bool) -> None:
        before, channel.failure = channel.failure, failures(self.node.directives.known).get(channel.name)
        if not is_reporter or (before and not channel.failure):  # Another node has taken over, or a test has succeeded.
            channel.attempts.next_s = 0.0
        elif channel.failure and channel.failure.sent_unix_s != ledger.sent_unix_s:
            self._note_failure(channel.name, None)
        now = _seen_by(channel, now, ledger)
        channel.policy.observe(now, ledger)
        news = channel.policy.due(now, ledger) if is_reporter else None
        if news and news.begun.keys() - ledger.owed.keys():
            self._store(channel, replace(ledger, owed=dict(news.begun)))
        elif news is None and (neglected := channel.policy.neglected(now, ledger, self.node.config.me)):
            self._store(channel, replace(ledger, owed=ledger.owed | neglected))
        if news and channel.attempts.is_due(news, now.now_s):
            self._begin(channel, news, self._send_news(channel, news, now, ledger))
        elif is_reporter and not news and ledger.deferred and channel.attempts.is_due(News(), now.now_s):
            self._begin(channel, News(), self._send_deferred(channel, ledger.deferred, ledger.sent_unix_s))

    def _begin(self, channel: _Channel, news: News, sending: Coroutine[Any, Any, None]) -> None:
        if channel.sending:
            channel.sending.cancel()
        channel.attempts.begin(news, self.node.clock.monotonic_s())
        channel.sending = self.node.background.start(sending)

    def _ledger(self, channel: _Channel) -> Ledger:
        known, prefix = self.node.directives.known.items(), f"{NOTIFY_SUBJECT}{channel.name} "
        return merged({subject: each for subject, each in known if subject.startswith(prefix)}, channel.since_unix_s)

    def _store(self, channel: _Channel, ledger: Ledger) -> None:
        subject = f"{NOTIFY_SUBJECT}{channel.name} {self.node.config.number}"
        self.node.directives.issue(subject, ledger.stored(), self.node.view.term)

    def _note_failure(self, channel: str, failure: DeliveryFailure | None) -> None:
        """A node without quorum may be cut off from the server, and its failure would outlast that."""
        directives, view = self.node.directives, self.node.view
        if (view.quorum or not failure) and failure != failures(directives.known).get(channel):
            directives.issue(failure_of(channel), failure.stored() if failure else NO_DIRECTIVE, view.term)

    async def _beat(self, channel: _Channel) -> None:
        began_s = self.node.clock.monotonic_s()
        delivery = await self._deliver(channel, "null", self._senders(channel))
        channel.attempts.end(delivery, began_s)
        self._note_outcome(channel, delivery, 0, is_total=True)
        channel.attempts.next_s = began_s + HEARTBEAT_S

    async def _send_news(self, channel: _Channel, news: News, now: Overview, ledger: Ledger) -> None:
        config, delivery = self.node.config, _BROKEN
        with self.node.background.attempt(f"writing a {channel.name} message"):
            text_max = TEXT_MAX[channel.name]
            notice = compose(news, now, ledger, cluster=config.cluster.name, node=config.me, text_max=text_max)
            delivery = await self._deliver(channel, json.dumps(encode(notice)), self._senders(channel))
        is_reported = channel.attempts.end(delivery, self.node.clock.monotonic_s())
        sent_unix_s = now.unix_s if is_reported else ledger.sent_unix_s
        self._note_outcome(channel, delivery, sent_unix_s, is_total=not delivery.accepted)
        if is_reported:
            deferred = deferred_mail(notice, delivery.refused, ledger) if delivery.deferred else None
            self._store(channel, replace(delivered(news, now, self._ledger(channel)), deferred=deferred))

    async def _send_deferred(self, channel: _Channel, mail: DeferredMail, sent_unix_s: int) -> None:
        """The previous release would send it to all recipients."""
        delivery = Delivery(accepted=True)
        if recipients := [address for address in mail.recipients if address in self._settings().recipients]:
            senders = [name for name in self._senders(channel) if not self.node.releases.differing([name])]
            delivery = await self._deliver(channel, json.dumps(json.loads(mail.notice) | {"to": recipients}), senders)
        is_reported = channel.attempts.end(delivery, self.node.clock.monotonic_s())
        self._note_outcome(channel, delivery, sent_unix_s, is_total=False)
        if is_reported and (ledger := self._ledger(channel)).deferred == mail:
            rest = replace(mail, recipients=delivery.refused) if delivery.deferred else None
            self._store(channel, replace(ledger, deferred=rest))

    def _note_outcome(self, channel: _Channel, delivery: Delivery, sent_unix_s: int, *, is_total: bool) -> None:
        if not delivery.trouble:
            self._note_failure(channel.name, None)
        elif not channel.attempts.is_greylisted(self.node.clock.monotonic_s()):
            failure = DeliveryFailure(
                since_unix_s=channel.since_unix_s, sent_unix_s=sent_unix_s, trouble=delivery.trouble, is_total=is_total
            )
            self._note_failure(channel.name, failure)

    def _senders(self, channel: _Channel) -> list[str]:
        """Another node begins each repetition, because the way from this one may lose the answers."""
        names = [self.node.config.me, *sorted(self.survey.peers())]
        first = channel.attempts.unconfirmed % len(names)
        return names[first:] + names[:first]

    async def _deliver(self, channel: _Channel, notice: str, senders: list[str]) -> Delivery:
        """Returns the first attempt that may have arrived. Otherwise it returns the first deferral, or else the first
        failure."""
        failed, title = [], (json.loads(notice) or {}).get("title")
        with self.node.background.attempt(f"sending a {channel.name} message"):
            for name in senders:
                delivery = await self._ask(name, channel.name, notice)
                if delivery.accepted and title:
                    _log.info("%s sent from %s: %s", channel.name, name, title)
                if delivery.trouble:
                    _log.warning("%s not delivered from %s: %s", channel.name, name, delivery.trouble)
                if delivery.accepted or (delivery.unconfirmed and title):
                    return delivery
                failed.append(delivery)
        return max(failed, key=lambda delivery: delivery.deferred, default=_BROKEN)

    async def _ask(self, name: str, channel: str, notice: str) -> Delivery:
        """The time limit of the request allows for a slow server, so it is too long for a node whose hactld hangs."""
        request = DeliverNotice(node=name, channel=channel, notice=notice)
        is_own = name == self.node.config.me
        asking = asyncio.create_task((self.carry_out if is_own else self.router.ask)(request))
        try:
            while not asking.done() and (is_own or name in dict(self.node.facts().working())):
                await asyncio.wait([asking], timeout=LOOK_S)
            return asking.result() if asking.done() else Delivery(accepted=False, trouble=f"{name} did not answer")
        except HaError as error:
            return Delivery(accepted=False, trouble=str(error))
        finally:
            asking.cancel()


def _seen_by(channel: _Channel, now: Overview, ledger: Ledger) -> Overview:
    """A failing channel does not announce failed deliveries, because its own has ended when the message arrives."""
    hidden = NOTIFICATION_FAILED.code if channel.failure and channel.failure.is_total else None
    seen = {key: each for key, each in now.sightings.items() if each.problem.code != hidden or key in ledger.open}
    return replace(now, sightings=seen, failovers=tuple(filter(channel.was_on_for, now.failovers)))
