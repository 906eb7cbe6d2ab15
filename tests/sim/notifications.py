"""`python -m tests.sim.notifications SEEDS`: the shipped notifier on every node of a small model of a cluster.

The model stands in for node watch, the status and the mail server. docs/testing/simulation.md lists what is checked.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random
import selectors
from collections import Counter, defaultdict
from contextvars import ContextVar
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace as Fake
from unittest.mock import patch

from hactl.api.status.problems import CHECKS  # noqa: F401 (It fills the catalogue of kinds.)
from hactl.background import Background, JobOwner
from hactl.config.directive_store import Directives
from hactl.errors import NoAnswer
from hactl.notify import courier
from hactl.notify.driver import Notifier
from hactl.notify.problems import undelivered
from hactl.notify.requests import DELIVERY_S, SETTINGS, Delivery
from hactl.notify.settings import NotifySettings
from hactl.notify.survey import ProblemSurvey
from hactl.problems import Problem
from hactl.problems.merging import Onsets
from hactl.protocol.history import HistoryEntry

from .parallel import print_counts

EPOCH_S = 1_800_000_000
MINUTE_S = 60
STORM_S, CALM_S = 400, 1500
MESSAGES_MAX = 60
IMPAIRED = "service-impaired"
VOLUME_FAULTS = ("backup-failed", "volume-almost-full", "volume-full", IMPAIRED)
FIRST, SECOND = "a@example.org", "b@example.org"
MAIL = NotifySettings(recipients=(FIRST, SECOND), since_unix_s={"mail": EPOCH_S})
_running: ContextVar[Member] = ContextVar("the node whose code runs")


class JumpingLoop(asyncio.SelectorEventLoop):
    """Its clock jumps to the next timer."""

    def __init__(self):
        self.now_s, loop = 0.0, self

        class Selector(selectors.SelectSelector):
            def select(self, timeout=None):
                loop.now_s += timeout
                return []

        super().__init__(Selector())

    def time(self):
        return self.now_s


def problem(code, volume=None, nodes=(), **more):
    fields = {"severity": "warning", "text": code, "step": "repair it", "runbook": "README.md", **more}
    return Problem(code=code, volume=volume, nodes=nodes, **fields)


class Member:
    """One host. Its directives and its history are on its disk, and all else is lost when hactld ends. A blind one
    cannot look for problems. Its reports carry its `faults`, and only its own status has the `local` ones."""

    def __init__(self, model, number, is_blind=False):
        self.model, self.name, self.is_blind = model, f"n{number}", is_blind
        self.is_up, self.side, self.mail, self.local, self.faults = True, 0, "works", {}, {}
        self.config = Fake(me=self.name, number=number, cluster=Fake(name="sim"))
        self.clock = Fake(monotonic_s=model.now_s, unix_ms=lambda: (EPOCH_S + model.now_s() + number) * 1000)
        self.releases, self.entries = Fake(differing=lambda names: {}), {}
        self.history = Fake(known=lambda: tuple(self.entries), entry=self.entries.get)
        self.directives = Directives(Path("/nonexistent"), None)
        self.directives.learn({SETTINGS: replace(model.settings.stored(), term=1)})
        self.notifier = None

    @property
    def view(self):
        return Fake(term=1, quorum=self.has_quorum())

    def start(self):
        self.background, self.reports, self.onsets = Background(), {}, Onsets()
        self.jobs, survey = JobOwner(self.background, is_open=False), ProblemSurvey(self)
        self.notifier = Notifier(node=self, router=Fake(ask=self.ask), survey=survey, state=self.state)
        if self.is_blind:
            survey.shared = None
        else:
            token = _running.set(self)
            self.jobs.open()
            _running.reset(token)

    def spawn(self, work):
        token = _running.set(self)
        self.background.start(work)
        _running.reset(token)

    def stop(self):
        if self.notifier:
            assert not self.background.failing, self.background.failing
            self.jobs.close()
            for task in self.background._tasks:
                task.cancel()
        self.notifier = None

    def reachable(self):
        return [other for other in self.model.members if other.is_up and other.side == self.side]

    def facts(self):
        working = [(other.name, self.reports.get(other.name)) for other in self.reachable() if other.notifier]
        orders = Fake(directives=self.directives.known)
        return Fake(working=lambda: working, orders=orders, nodes=[row.name for row in self.model.rows])

    def has_quorum(self):
        return 2 * len(self.reachable()) > len(self.model.members)

    def problems(self):
        reachable, found = self.reachable(), [*self.local.values()]
        if self.has_quorum():
            found += (each for each in self.model.faults.values() if not each.volume)
            found += self.model.volume.problems() if self.model.volume.is_checked() else ()
        else:
            found.append(problem("no-quorum", severity="critical"))
        for other in self.model.members:
            if other not in reachable or not other.notifier:
                found.append(problem("daemon-down" if other in reachable else "node-unreachable", nodes=(other.name,)))
            else:
                found += other.faults.values()
        return found

    def undelivered(self):
        return [*undelivered(Fake(facts=self.facts()))]

    def state(self):
        quorum, reachable = self.has_quorum(), self.reachable()
        found = self.onsets.dated([*self.problems(), *self.undelivered()], int(self.clock.unix_ms()) // 1000)
        return Fake(
            me=self.name,
            quorum=quorum,
            leader=reachable[self.model.election % len(reachable)].name if quorum else None,
            problem_details=found,
            nodes=self.model.rows,
            volumes=[self.model.volume.row()],
            missing_volumes=(),
        )

    async def ask(self, request):
        name, timeout_s = request.node, request.time_limit_s()
        [other] = (member for member in self.model.members if member.name == name)
        reply = asyncio.get_running_loop().create_future()

        async def answer():
            reply.set_result(await other.notifier.carry_out(request))

        if other in self.reachable() and other.notifier:
            other.spawn(answer())
        for _ in range(round(timeout_s)):
            await asyncio.wait([reply], timeout=1)
            if other not in self.reachable():
                break
            if reply.done():
                return reply.result()
        raise NoAnswer(f"{name} did not answer")


class Volume:
    """Only its primary sees its faults, and a new one needs `check_s` for that."""

    def __init__(self, model):
        self.model, self.primary, self.is_stopped = model, model.members[-1], False
        self.check_s = self.checked_s = 0

    def move(self, member):
        self.primary, self.checked_s = member, self.model.now_s() + self.check_s

    def is_served(self):
        return not self.is_stopped and self.primary.notifier and self.primary.has_quorum()

    def is_checked(self):
        return self.is_served() and self.model.now_s() >= self.checked_s

    def tend(self):
        if not self.is_served():
            self.move(next((each for each in self.model.members if each.notifier and each.has_quorum()), self.primary))

    def problems(self):
        """As in the shipped checks, a full volume is not almost full, and an impaired service names the primary."""
        found = [each for each in self.model.faults.values() if each.volume]
        hidden = "volume-almost-full" if any(each.code == "volume-full" for each in found) else None
        named = (replace(each, nodes=(self.primary.name,)) if each.code == IMPAIRED else each for each in found)
        return [each for each in named if each.code != hidden]

    def row(self):
        wanted, state = "stopped" if self.is_stopped else "started", "serving" if self.is_served() else "down"
        space = self.model.now_s() >= self.checked_s
        return Fake(name="v1", wanted=wanted, state=state, is_served=self.is_served(), in_transit=False, space=space)


class Model:
    def __init__(self, nodes=3, blind=(), settings=MAIL):
        self.now_s, self.settings = asyncio.get_running_loop().time, settings
        self.members = [Member(self, number, number in blind) for number in range(1, nodes + 1)]
        self.faults, self.election, self.failovers = {}, 0, []
        self.rows, self.volume = [Fake(name=each.name, votes_only=False) for each in self.members], Volume(self)
        self.slow_s = 150
        self.received, self.second, self.requests = [], [], []
        """The mail of the first and of the second recipient, and the requests to URLs, each with its time."""
        for member in self.members:
            member.start()

    async def deliver(self, channel, settings, notice):
        """A slow server has the mail before it answers, and a mute one never answers. Only the second recipient is
        greylisted."""
        state, plain = _running.get().mail if channel == "mail" else "works", json.loads(notice)
        await asyncio.sleep(DELIVERY_S if state == "hangs" else 1)
        if state in ("refuses", "hangs"):
            return Delivery(accepted=False, trouble=state)
        inboxes = {FIRST: self.received, SECOND: self.second} if channel == "mail" else {FIRST: self.requests}
        wanted = (plain or {}).get("to", inboxes)
        refused = tuple(name for name in wanted if name == SECOND and state == "greylists")
        for name in {*wanted} - {*refused}:
            inboxes[name].append((self.now_s(), plain))
        if refused:
            return Delivery(accepted=FIRST in wanted, trouble=state, deferred=True, refused=refused)
        if state in ("slow", "mute"):
            await asyncio.sleep(self.slow_s)
        return Delivery(accepted=False, trouble=state, unconfirmed=True) if state == "mute" else Delivery(accepted=True)

    def fail_over(self, member):
        unix_ms = round(member.clock.unix_ms())
        moved = {"volume": "v1", "from_": "n1", "to": member.name, "stall_ms": 1200, "after_fault": True}
        entry = HistoryEntry(id=str(unix_ms), kind="takeover", unix_ms=unix_ms, cause="", verdict="serving", **moved)
        member.entries[entry.id] = entry
        self.failovers.append(unix_ms)

    async def run(self, seconds, each_second=lambda: None):
        """Reports, directives and the history travel once a second."""
        for _ in range(seconds):
            each_second()
            self.volume.tend()
            running = [member for member in self.members if member.notifier]
            for sender in running:
                sender.reports[sender.name] = Fake(scanning=False)
                for receiver in running:
                    if receiver is not sender and receiver.side == sender.side:
                        receiver.reports[sender.name] = Fake(problems=sender.notifier.survey.shared, scanning=False)
                        if receiver.directives.known != sender.directives.known:
                            receiver.directives.learn(sender.directives.known)
                        receiver.entries.update(sender.entries)
            await asyncio.sleep(1)

    def kinds(self):
        return [notice["kind"] for _, notice in self.received]


def play(story, **options):
    """Runs the coroutine `story(model)` in virtual time."""

    async def main():
        model = Model(**options)
        with patch.object(courier, "deliver", model.deliver):
            result = await story(model)
        for member in model.members:
            member.stop()
        return result

    log = logging.getLogger(Notifier.__module__)
    with patch.object(log, "disabled", True), asyncio.Runner(loop_factory=JumpingLoop) as runner:
        return runner.run(main())


class Storm:
    """Strikes faults, and notes each problem that a node has had for a minute while it could reach a sender."""

    def __init__(self, model, dice):
        self.model, self.dice, self.struck = model, dice, Counter()
        self.kinds = ["problem", "volume", "volume", "node", "local", "flap", "failover"]
        more = ["crash", "restart", "partition", "election", "mail", "mail", "move", "stop"]
        self.kinds += dice.sample(more, dice.randint(0, len(more)))
        model.volume.check_s = dice.choice((0, 5, 45))
        self.timers, self.serial, self.busy = [], count(), set()
        self.since, self.obligations, self.seen_s = {}, [], {}
        self.true_s = defaultdict(set)
        """The seconds in which each fault existed, whether or not any node could see it."""

    def after(self, seconds, action):
        self.timers.append((self.model.now_s() + seconds, action))

    def hold(self, subject, seconds, begin, end):
        if subject not in self.busy:
            self.busy.add(subject)
            begin()
            self.after(seconds, lambda: (end(), self.busy.remove(subject)))

    def strike(self):
        model, dice = self.model, self.dice
        kind, member = dice.choice(self.kinds), dice.choice(model.members)
        seconds, code = dice.choice((3, 15, 30, 45, 61, 62, 65, 90, 200)), f"fault-{dice.randrange(4)}"
        self.struck[kind] += 1

        def fault(where, found, seconds):
            self.hold(found, seconds, lambda: where.update({found: found}), lambda: where.pop(found))

        def setting(of, name, value, normal):
            self.hold((of, name), seconds, lambda: setattr(of, name, value), lambda: setattr(of, name, normal))

        match kind:
            case "problem":
                fault(model.faults, problem(code), seconds)
            case "volume":
                fault(model.faults, problem(dice.choice(VOLUME_FAULTS), volume="v1"), 2 * seconds)
            case "node":
                fault(member.faults, problem("node-unfit", nodes=(member.name,)), 2 * seconds)
            case "move" if member.notifier and member.has_quorum():
                model.volume.move(member)
            case "stop":
                setting(model.volume, "is_stopped", True, False)
            case "local":
                fault(member.local, problem(code, nodes=(member.name,), local=True), seconds)
            case "flap":
                period_s, found = dice.choice((6, 20, 50)), problem(f"flap-{next(self.serial)}", volume="v1")
                for start_s in range(0, 150, period_s):
                    self.after(start_s, lambda: fault(model.faults, found, period_s // 2))
            case "failover" if member.notifier and member.has_quorum():
                model.fail_over(member)
            case "crash" | "restart":

                def go(is_up):
                    member.is_up = is_up or kind == "restart"
                    member.start() if is_up else member.stop()

                self.hold(member, seconds if kind == "crash" else seconds // 10, lambda: go(False), lambda: go(True))
            case "partition":
                setting(member, "side", dice.choice((1, 2)), 0)
            case "election":
                model.election += 1
            case "mail":
                state = dice.choice(("refuses", "hangs", "slow", "mute", "greylists"))
                for each in dice.choice(([member], model.members)):
                    setting(each, "mail", state, "works")

    def tick(self):
        now_s = self.model.now_s()
        if now_s < STORM_S and self.dice.random() < 0.04:
            self.strike()
        due, self.timers = [t for t in self.timers if t[0] <= now_s], [t for t in self.timers if t[0] > now_s]
        for _, action in due:
            action()
        since = {}
        self.model.volume.tend()
        for member in self.model.members:
            for found in (*self.model.faults, *member.faults, *member.local):
                self.true_s[found.key].add(round(now_s))
            self.seen_s |= {found.key: now_s for found in member.problems() if member.notifier}
        for member in self.model.members:
            able = [each for each in member.reachable() if each.notifier and not each.is_blind and each.mail == "works"]
            for found in member.problems() if member.notifier and not member.is_blind and able else ():
                key = member.jobs, found.key
                since[key] = self.since.get(key, now_s)
                if round(now_s - since[key]) == MINUTE_S:
                    self.obligations.append((found.key, since[key]))
        self.since = since


def mentions(model, key):
    """Returns the time of each message about the problem, with the state that it gave it."""
    found = ((at_s, each) for at_s, notice in model.received for each in notice["problems"])
    return [(at_s, each["state"]) for at_s, each in found if _key(each) == key]


def _key(plain):
    return problem(plain["code"], plain["volume"], plain["nodes"]).key


def check_evidence(model, storm):
    """News of a returning fault needs a few seconds to reach the node that writes the message."""
    for _, notice in model.received:
        written_s = notice["unix_s"] - EPOCH_S - int(notice["node"][1:])
        for each in (each for each in notice["problems"] if each["state"] == "resolved"):
            lasted_s = storm.true_s[key := _key(each | {"nodes": ()} if each["code"] == IMPAIRED else each)]
            assert lasted_s.isdisjoint(range(written_s - 25, written_s - 5)), f"{key} was resolved at {written_s} s"
        is_bad = any(each["state"] == "new" for each in notice["problems"]) or notice["failovers"]
        assert not (is_bad and notice["title"].startswith("sim: resolved")), f"{notice['title']} hides worse news"


def check(model, storm):
    check_evidence(model, storm)
    is_smooth = not storm.struck.keys() & {"crash", "restart", "partition", "mail"}
    for key, since_s in storm.obligations:
        told = mentions(model, key)
        was_open = [state for at_s, state in told if at_s <= since_s][-1:] in (["new"], ["open"])
        until_s = since_s + (MINUTE_S if is_smooth else STORM_S + CALM_S)
        is_told = any(since_s < at_s <= until_s and state != "resolved" for at_s, state in told)
        assert was_open or is_told, f"{key} lasted a minute from {since_s:.0f} s, and has only {told}"
    told_failovers = Counter(each["unix_ms"] for _, notice in model.received for each in notice["failovers"])
    assert told_failovers.keys() == set(model.failovers), "a failover was not reported"
    for key in {_key(each) for _, notice in model.received for each in notice["problems"]}:
        states = [state for _, state in mentions(model, key) if state != "open"]
        assert states[-1] == "resolved", f"{key} was not reported as resolved"
        resolved_s = [at_s for at_s, state in mentions(model, key) if state == "resolved"]
        if is_smooth and "election" not in storm.struck:
            assert all(at_s < storm.seen_s[key] + 2 for at_s in resolved_s[:-1]), f"{key} was told again"
            assert states == ["new", "resolved"] * (len(states) // 2), f"{key} has duplicates: {states}"
    last = [notice["title"] for _, notice in model.received[-1:]]
    assert all(any(title == notice["title"] for _, notice in model.second) for title in last), "a recipient lacks mail"
    assert not any(member.undelivered() for member in model.members)


def run_seed(seed):
    dice = random.Random(f"notifications {seed}")
    nodes = dice.choice((2, 3, 3, 3, 3, 5))

    async def story(model):
        storm = Storm(model, dice)
        await model.run(STORM_S, storm.tick)
        while storm.timers:
            await model.run(1, storm.tick)
        await model.run(MINUTE_S, storm.tick)
        for _ in range(2 * 86_400 // MINUTE_S):  # A fault that has flapped is resolved after up to a day.
            ledger = (able := model.members[-1].notifier)._ledger(able._channels["mail"])
            if not (ledger.open or ledger.owed or ledger.deferred or len(ledger.failovers) < len(model.failovers)):
                break
            assert len(model.received) < MESSAGES_MAX, "the messages do not end"
            await model.run(MINUTE_S)
        await model.run(10)
        check(model, storm)
        return storm.struck + Counter(messages=len(model.received), lasting=len(storm.obligations))

    try:
        return play(story, nodes=nodes, blind=dice.choice(((), (), (), (1,))))
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}") from error


if __name__ == "__main__":
    print_counts("notifications", run_seed)
