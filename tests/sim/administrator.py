"""An administrator who gives orders on random nodes, withdraws them later, and switches hosts on by hand."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING

from hactl.errors import HaError, NoAnswer
from hactl.protocol.nodes import SetAddresses, SetDrained, SetMaintenance, SetSettings, SetTiming, StopNode
from hactl.protocol.placement import ConfirmOff, FenceNode, MoveVolume, StartVolume, StopVolume, UnfenceNode
from nodewatch.config.options import POWER

from .orders import MAINTENANCE, Kind, Order, Orders, Placement, Subject

if TYPE_CHECKING:
    from hactl.protocol.codec import RootRequest

    from .cluster import Cluster
    from .host import Host

AGAIN_MS = 500
IN_TRANSIT_MS = 5000
"""Node watch repeats a message for so long, even if the hactld that sent it has died."""
SWITCH_ON_AFTER_MS = 3000
TIMINGS = (
    {"heartbeat_ms": 200, "overdue_ms": 900, "lease_ms": 1800},
    {"heartbeat_ms": 200, "overdue_ms": 1200, "lease_ms": 2100},
    {"heartbeat_ms": 150, "overdue_ms": 600, "lease_ms": 2000},
    {"daemon_hang_ms": 1500},
    {"daemon_restart_ms": 6000},
)


class Reply(Enum):
    DONE = "done"
    REFUSED = "refused"
    UNKNOWN = "unknown"


def announce_shutdown(host: Host) -> None:
    daemon = host.daemon

    def request() -> None:
        if daemon.ready and daemon.listening:
            daemon.spawn(daemon.handlers.stand_by(StopNode()))

    daemon.when_running(request)


class Administrator:
    """Commands about one subject are given one after the other. An order is tried once, and a withdrawal until it
    succeeds. `lasts` is the time after which an order is withdrawn."""

    def __init__(self, cluster: Cluster, orders: Orders) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._orders = orders
        self._dice = random.Random(f"administrator {cluster.world.seed}")
        self._withdrawals: dict[Subject, RootRequest] = {}
        """The subjects that the administrator has touched and not yet put back, with the command that does so."""
        self._unwanted: set[Subject] = set()
        self._busy: set[Subject] = set()
        self._kept_off: set[Host] = set()
        self._off_since: dict[Host, float] = {}
        self._world.after(AGAIN_MS, self._make_round)

    def maintenance(self, lasts: float, *, expires: bool) -> None:
        for_s = math.ceil(lasts / 1000) if expires and not math.isinf(lasts) else 0
        request = SetMaintenance(on=True, for_s=for_s)
        self._order(MAINTENANCE, request, SetMaintenance(on=False), math.inf if for_s else lasts)

    def drain(self, host: Host, lasts: float) -> None:
        drain = SetDrained(node=host.name, on=True)
        self._order((Kind.DRAIN, host.name), drain, replace(drain, on=False), lasts)

    def shut_down(self, host: Host) -> None:
        """The host goes down whether or not its volumes were released in time, and boots again."""
        subject = Kind.SHUTDOWN, host.name
        if subject in self._busy:
            return
        self._busy.add(subject)
        self._orders.standing[subject] = Order(possible=True)

        def boot() -> None:
            self._busy.discard(subject)
            self._orders.standing[subject] = Order()
            host.boot()

        def go_down() -> None:
            host.crash()
            self._world.after(SWITCH_ON_AFTER_MS, boot)

        announce_shutdown(host)
        self._world.after(self._dice.uniform(0, 3000), go_down)

    def fence(self, host: Host, lasts: float, *, power: bool) -> None:
        """At most one node is off by order, so that the others keep a majority."""
        if (Kind.FENCE, host.name) in self._withdrawals:
            return
        level = POWER if power and self._cluster.config.fencing.agents and not self._one_is_kept_off() else ""
        fence, unfence = FenceNode(node=host.name, level=level), UnfenceNode(node=host.name, level=level)
        self._order((Kind.FENCE, host.name), fence, unfence, lasts)

    def stop(self, volume: str, lasts: float) -> None:
        self._order((Kind.STOP, volume), StopVolume(volume=volume), StartVolume(volume=volume), lasts)

    def start(self, volume: str) -> None:
        if (Kind.STOP, volume) in self._withdrawals:
            self._withdraw((Kind.STOP, volume))
        else:
            self._place(StartVolume(volume=volume), Placement(self._world.now))

    def move(self, volume: str, target: str) -> None:
        primary = self._cluster.observers.primaries.get(volume)
        self._place(MoveVolume(volume=volume, node=target), Placement(self._world.now, leaves=primary))

    def reconfigure(self) -> None:
        self._dice.choice((self.change_timing, self.change_addresses) * 2 + (self.change_setting,))()

    def change_timing(self) -> None:
        self._ask(SetTiming(values=self._dice.choice(TIMINGS)), lambda reply: None)

    def change_addresses(self) -> None:
        """Some nodes get other addresses on the same wires. One change in four names a wire that does not exist."""
        dice, config = self._dice, self._cluster.config
        wires = [wire + 9 * (dice.random() < 0.25) for wire in range(config.links)]
        nodes = dice.sample(config.nodes, dice.randint(1, len(config.nodes)))
        new = {node.name: tuple(f"10.{wire}.{dice.randint(1, 9)}.{node.number}" for wire in wires) for node in nodes}
        self._ask(SetAddresses(addresses=new), lambda reply: None)

    def change_setting(self) -> None:
        self._ask(SetSettings(settings={"node.n1.domain": f'"rack{self._dice.randint(1, 99)}"'}), lambda reply: None)

    def confirm_off(self, host: Host, lasts: float) -> None:
        """Switches the host off by hand, and says so. It stays off at least until the command has ended."""
        if self._one_is_kept_off():
            return
        subject = Kind.CONFIRMED_OFF, host.name
        host.switch_off()
        self._kept_off.add(host)

        def switch_on() -> None:
            self._kept_off.discard(host)
            self._orders.standing[subject] = Order()
            host.switch_on()

        def answered(reply: Reply) -> None:
            self._orders.standing[subject] = Order(possible=reply is not Reply.REFUSED)
            self._world.after(min(lasts, SWITCH_ON_AFTER_MS), switch_on)

        def confirm() -> None:
            self._orders.standing[subject] = Order(possible=True)
            self._ask(ConfirmOff(node=host.name), answered)

        self._world.after(self._dice.uniform(500, 3000), confirm)

    def withdraw_all(self) -> None:
        for subject in list(self._withdrawals):
            self._withdraw(subject)

    def unfinished(self) -> str | None:
        """Returns what the administrator is still waiting for."""
        if self._kept_off or self._busy or self._unwanted:
            names = [f"{kind.value} {name}" for kind, name in self._busy | self._unwanted]
            return f"commands do not succeed: {sorted(names + [f'confirm-off {host.name}' for host in self._kept_off])}"
        return None

    def _one_is_kept_off(self) -> bool:
        return bool(self._kept_off) or any(self._orders.possible(Kind.POWER, name) for name in self._cluster.numbers)

    def _order(self, subject: Subject, request: RootRequest, withdrawal: RootRequest, lasts: float) -> None:
        if subject in self._busy:
            return
        self._unwanted.discard(subject)
        self._withdrawals[subject] = withdrawal
        self._change(subject, request, on=True)
        if not math.isinf(lasts):
            self._world.after(lasts, lambda: self._withdrawals.get(subject) is withdrawal and self._withdraw(subject))

    def _withdraw(self, subject: Subject) -> None:
        self._unwanted.add(subject)
        if subject not in self._busy:
            self._change(subject, self._withdrawals[subject], on=False)

    def _change(self, subject: Subject, request: RootRequest, *, on: bool) -> None:
        orders = self._orders
        subjects = [subject, *([(Kind.POWER, subject[1])] if getattr(request, "level", "") == POWER else [])]
        before = {each: orders.standing.get(each, Order()) for each in subjects}
        for_s = getattr(request, "for_s", 0)
        until = self._world.now + for_s * 1000 - 1 if for_s else math.inf
        for each, order in before.items():
            in_force = replace(order, possible=True, until=min(order.until, until))
            orders.standing[each] = in_force if on else Order(possible=order.possible)
        self._busy.add(subject)
        reinstalls = orders.reinstalls

        def answered(reply: Reply) -> None:
            self._busy.discard(subject)
            for each, order in before.items():
                if reply is Reply.DONE:
                    orders.succeeded(each, on=on, until=until)
                elif reply is Reply.REFUSED:
                    orders.standing[each] = order
                if orders.reinstalls != reinstalls:
                    orders.standing[each].since = None
            if reply is Reply.DONE and not on:
                self._unwanted.discard(subject)
                del self._withdrawals[subject]

        if isinstance(request, StartVolume):
            self._place(request, Placement(self._world.now), answered)
        else:
            self._ask(request, answered)

    def _place(
        self, request: MoveVolume | StartVolume, placement: Placement, then: Callable[[Reply], None] = lambda _: None
    ) -> None:
        placements = self._orders.placements[request.volume]
        alone = all(earlier.answered_at <= self._world.now for earlier in placements)
        placements.append(placement)
        if (name := getattr(request, "node", "")) and alone:
            placement.target = self._cluster.hosts[self._cluster.numbers[name]]

        def answered(reply: Reply) -> None:
            placement.answered_at = self._world.now
            if reply is not Reply.DONE:
                placement.target = None
            if reply is Reply.REFUSED:
                placements.remove(placement)
            then(reply)

        self._ask(request, answered)

    def _ask(self, request: RootRequest, answered: Callable[[Reply], None]) -> None:
        """Sends the request to the socket of a random node."""
        daemons = [host.daemon for host in self._cluster.hosts.values() if not host.frozen]
        daemons = [daemon for daemon in daemons if daemon.ready and daemon.listening and not daemon.paused]
        if not daemons:
            answered(Reply.REFUSED)
            return
        daemon = self._dice.choice(daemons)
        life, waiting = daemon.life, True

        def end(reply: Reply, text: str = "") -> None:
            nonlocal waiting
            if waiting:
                waiting = False
                daemon.note(f"command {request.VERB} {request.to_args()}: {reply.value} {text}")
                answered(reply)

        async def ask() -> None:
            try:
                await daemon.handlers.router.answer(request)
            except HaError as error:
                end(Reply.UNKNOWN if isinstance(error, NoAnswer) else Reply.REFUSED, str(error))
            except Exception as error:
                daemon.unhandled.append(f"{request.VERB} raised {error!r}")
            else:
                end(Reply.DONE)

        def check_connection() -> None:
            if daemon.life != life:
                end(Reply.UNKNOWN, "hactld ended")
            elif waiting:
                self._world.after(AGAIN_MS, check_connection)

        daemon.note(f"command {request.VERB} {request.to_args()} begins")
        daemon.when_running(lambda: daemon.spawn(ask()))
        self._world.after(IN_TRANSIT_MS, check_connection)

    def _make_round(self) -> None:
        """Repeats the withdrawals, and switches on the hosts that nobody wants to be off."""
        self._world.after(AGAIN_MS, self._make_round)
        for subject in [subject for subject in self._withdrawals if subject in self._unwanted]:
            self._withdraw(subject)
        now = self._world.now
        for host in self._cluster.hosts.values():
            fenced = self._orders.possible(Kind.POWER, host.name) and (Kind.FENCE, host.name) not in self._unwanted
            if not host.switched_off or fenced or host in self._kept_off:
                self._off_since.pop(host, None)
            elif now - self._off_since.setdefault(host, now) >= SWITCH_ON_AFTER_MS:
                self._world.note("***", f"{host.name} is switched on by hand")
                host.switch_on()
