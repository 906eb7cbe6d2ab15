"""The two processes of a host: node watch with the shipped core, and the shipped hactld in virtual time.

Queues stand in for the sockets of `nodewatch/_service.py` and `nodewatch/ipc/_client.py`: messages arrive in order,
after a short time, and never at a process that ended. A stopped process (SIGSTOP) gets them when it continues.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from hactl.api.handlers import Handlers
from hactl.api.recent_log import RecentLog
from hactl.config.settings import Paths
from hactl.daemon.parts import DaemonParts
from hactl.daemon.service import Hactld
from hactl.errors import HaError
from hactl.node import Node
from hactl.volume.timeline import HostClock
from nodewatch import events as ev
from nodewatch.consensus.membership import change_from
from nodewatch.consensus.stable import Stable, next_generation
from nodewatch.ipc._client import MAX_BODY_BYTES, NodeWatchUnreachable
from nodewatch.ipc.commands import event_of
from nodewatch.ipc.view import View
from nodewatch.liveness._pauses import LOOK_MS
from nodewatch.liveness.disks import VolumeDisks
from nodewatch.witness.rules import RaceCall

from .files import Refusal, SimPath
from .loop import VirtualLoop, block
from .world import Action, Violation, World

if TYPE_CHECKING:
    from nodewatch.core.watch import NodeWatch

    from .host import Host

KEY = bytes(range(32))
CONFIG = "/etc/hactl/hactl.toml"
DATAGRAMS_MAX = 300
"""In the receive buffer of a node watch that does not run; more are lost."""
TIMER_LATE_MS = 4.0
WRITE_AGAIN_MS = 1000.0


class Process:
    """`life` counts its starts and ends: messages to an earlier life do not arrive."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.world: World = host.world
        self.alive = False
        self.life = 0
        self.paused = False
        self.waiting: list[Action] = []
        self.unhandled: list[str] = []

    def when_running(self, action: Action) -> None:
        """Now, or when this process continues; never, if it ends before."""
        if not self.alive:
            return
        if self.host.frozen:
            life = self.life
            self.host.when_unfrozen(lambda: self.when_running(action) if life == self.life else None)
        elif self.paused:
            self.waiting.append(action)
        else:
            self.run(action)

    def run(self, action: Action) -> None:
        world = self.world
        before, world.current = world.current, self
        try:
            action()
        finally:
            world.current = before

    def pause(self) -> None:
        self.paused = self.alive

    def resume(self) -> None:
        if not self.paused:
            return
        self.paused = False
        waiting, self.waiting = self.waiting, []
        for action in waiting:
            self.when_running(action)

    def begin(self) -> None:
        self.alive = True
        self.life += 1
        self.paused = False
        self.waiting.clear()

    def end(self) -> None:
        self.alive = self.paused = False
        self.life += 1
        self.waiting.clear()


class Link:
    """hactld's connection to node watch: an ordered queue in each direction."""

    def __init__(self, watch: WatchProcess, daemon: DaemonProcess, client: SimClient) -> None:
        self.watch = watch
        self.daemon = daemon
        self.client = client
        self.open = True
        self._due = {True: 0.0, False: 0.0}

    def to_watch(self, action: Action) -> None:
        self._send(self.watch, True, action)

    def to_daemon(self, action: Action) -> None:
        self._send(self.daemon, False, action)

    def hang_up(self, by: Process) -> None:
        """The other end learns of it after all messages sent before."""
        if not self.open:
            return
        if by is self.watch:
            self.to_daemon(self.client.lost)
        else:
            self.to_watch(lambda: self.watch.hung_up(self))
        self.open = False

    def _send(self, to: Process, direction: bool, action: Action) -> None:
        if not self.open:
            return
        world, life = to.world, to.life
        due = max(self._due[direction], world.now + 0.02 + 0.06 * world.random.random())
        self._due[direction] = due
        world.at(due, lambda: to.when_running(action) if life == to.life else None)


class WatchProcess(Process):
    """`python -m nodewatch`. `stable` is its state on disk."""

    core: NodeWatch

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.stable = Stable()
        self.stop_wanted = False
        self._unsynced: Stable | None = None
        self._writing = False
        self._gates: set[str] = set()
        self._link: Link | None = None
        self._wake_at = 0.0
        self._deadline_ms = 0
        self._datagrams = 0

    def start(self) -> None:
        if self.alive or not self.host.up or self.stop_wanted:
            return
        self.begin()
        self._gates, self._link, self._wake_at = set(), None, float("inf")
        self._unsynced, self._writing, self._datagrams = None, False, 0
        self.stable = replace(self.stable, generation=next_generation(self.stable, int(self.host.wall_ms())))
        self.host.cluster.checker.watch_started(self.host, self.stable.generation)
        self.core = self.host.cluster.make_core(self.host, self.stable)
        self._deadline_ms = 0
        self.note(f"started generation={self.stable.generation}")
        self.wake()

    def kill(self, restart_ms: float | None = None) -> None:
        """kill -9: the kernel keeps the served addresses."""
        if self.alive:
            self.end()
            if self._link is not None:
                self._link.hang_up(self)
        if restart_ms is not None:
            self.world.after(restart_ms, self.start)

    def stop(self) -> None:
        """systemctl stop."""
        self.stop_wanted = True

        def stop() -> None:
            self.feed(ev.Stop(now_ms=self.host.clock_ms()))
            self.feed(ev.Farewell(now_ms=self.host.clock_ms()))
            self.kill()

        self.when_running(stop)

    def note(self, text: str) -> None:
        self.world.note(self.host.name, f"nodewatch {text}")

    def wake(self) -> None:
        self.when_running(self._tick)

    def resume(self) -> None:
        """A tick that is due comes first, as in `_service.py`."""
        was = self.paused
        self.paused = False
        if was:
            self.wake()
            self.paused = True
        super().resume()

    def _tick(self) -> None:
        self.feed(ev.Tick(now_ms=self.host.clock_ms()))

    def receive(self, sender: int, ends: tuple[str, str], data: bytes) -> None:
        if self.host.frozen or self.paused:
            if self._datagrams >= DATAGRAMS_MAX:
                return
            self._datagrams += 1

            def late() -> None:
                self._datagrams -= 1
                self._take(sender, ends, data)

            self.when_running(late)
        elif self.alive:
            before, self.world.current = self.world.current, self
            self._take(sender, ends, data)
            self.world.current = before

    def _take(self, sender: int, ends: tuple[str, str], data: bytes) -> None:
        now = self.host.clock_ms()
        if self._deadline_ms <= now:
            self.feed(ev.Tick(now_ms=now))
        state = self.core.state
        theirs = state.peers[sender].config.addresses if sender in state.peers else ends[1:]
        for link, pair in enumerate(zip(state.me.addresses, theirs, strict=False)):
            if pair == ends:
                self.feed(ev.Datagram(now_ms=self.host.clock_ms(), source=ends[1], data=data, link=link))

    def hello(self, link: Link) -> None:
        if self._link is not None and self._link is not link:
            self._link.hang_up(self)
            self.feed(ev.DaemonGone(now_ms=self.host.clock_ms()))
        self._link = link
        self.feed(ev.DaemonBeat(now_ms=self.host.clock_ms()))
        self._show()

    def hung_up(self, link: Link) -> None:
        if link is self._link:
            self._link = None
            self.feed(ev.DaemonGone(now_ms=self.host.clock_ms()))

    def command(self, link: Link, make: Callable[[int], ev.Event]) -> None:
        if link is self._link:
            self.feed(make(self.host.clock_ms()))

    def take_gate(self, link: Link, volume: str, nfsd_started_ms: int) -> None:
        if link is self._link:
            self._gates.add(volume)
            self.host.kernel.add_address(volume)
            now_ms, exact = self.host.clock_ms(), self.host.exact
            self.feed(ev.GateGiven(now_ms=now_ms, volume=volume, exact=exact, nfsd_started_ms=nfsd_started_ms))

    def give_gate_back(self, link: Link, volume: str) -> None:
        if link is self._link:
            self._close(volume)
            self._gates.discard(volume)
            self.host.cluster.checker.reached("leave", self.host)
            self.feed(ev.GateTaken(now_ms=self.host.clock_ms(), volume=volume, closed=True))

    def feed(self, event: ev.Event) -> None:
        queue = [event]
        while queue and self.alive:
            for effect in self.core.step(queue.pop(0)):
                follow = self._act(effect)
                if follow is not None:
                    queue.append(follow)
        if self.alive:
            self._schedule()

    def _schedule(self) -> None:
        """One timer: an earlier deadline replaces it, a later one is set when it expires."""
        host, world = self.host, self.world
        self._deadline_ms = self.core.deadline_ms()
        due = max(world.now, host.true_time(self._deadline_ms))
        if due >= self._wake_at:
            return
        self._wake_at = due
        life = self.life

        def ring() -> None:
            if life != self.life or self._wake_at != due:
                return
            self._wake_at = float("inf")
            self.when_running(self._rung)

        world.at(due + 0.01 + TIMER_LATE_MS * world.random.random(), ring)

    def _rung(self) -> None:
        if self._deadline_ms <= self.host.clock_ms():
            self._tick()
        else:
            self._schedule()

    def _act(self, effect: ev.Effect) -> ev.Event | None:
        host = self.host
        match effect:
            case ev.Transmit():
                host.cluster.network.transmit(host, effect)
            case ev.RenewGates():
                done = {volume: self._renew(volume, effect) for volume in effect.volumes}
                return ev.GatesRenewed(now_ms=host.clock_ms(), results=done)
            case ev.RefuseRequests():
                host.kernel.refusing.update(self._gates & set(effect.volumes))
            case ev.CloseGates():
                for volume in effect.volumes:
                    self._close(volume)
                return ev.GatesClosed(now_ms=host.clock_ms(), results=dict.fromkeys(effect.volumes, True))
            case ev.ReadDisks():
                for device in effect.devices:
                    self._read(device)
            case ev.Persist():
                self._unsynced = effect.stable
                if not self._writing:
                    self._write()
            case ev.Deliver():
                if self._link is not None:
                    link = self._link
                    link.to_daemon(lambda: link.client.receive(effect.sender, effect.message))
            case RaceCall():
                self._order_witness({"t": "race", **asdict(effect)})
            case ev.WatchWitness():
                self._order_witness({"t": "watch", "epoch": effect.epoch})
            case ev.Publish():
                self._show()
            case ev.Log():
                self.note(effect.text)
                if "INVARIANT BROKEN" in effect.text:
                    self.world.fail(f"{host.name}: {effect.text}")
        return None

    def _read(self, device: str) -> None:
        life = self.life

        def answered(good: bool) -> None:
            if life == self.life:
                self.when_running(lambda: self.feed(ev.DiskRead(now_ms=self.host.clock_ms(), device=device, good=good)))

        self.host.paths[device].probe(answered)

    def notice_pause(self) -> None:
        life = self.life

        def look() -> None:
            if life == self.life:
                self.feed(ev.Resumed(now_ms=self.host.clock_ms()))

        self.world.after(LOOK_MS, lambda: self.when_running(look))

    def _order_witness(self, order: dict[str, Any]) -> None:
        if (link := self._link) is not None:
            link.to_daemon(lambda: link.client.on_witness(order))

    def _renew(self, volume: str, effect: ev.RenewGates) -> bool:
        host = self.host
        if volume not in self._gates or host.clock_ms() > effect.not_after_ms:
            return False
        if not (host.exact or host.kernel.add_address(volume)):  # Without BPF, each renewal adds the address.
            return False
        host.kernel.refusing.discard(volume)
        lifetime_ends_ms = host.clock() + host.cluster.config.timing.gate_ms
        host.kernel.renew_gate(volume, effect.until_ms if host.exact else lifetime_ends_ms)
        return True

    def _close(self, volume: str) -> None:
        if volume in self._gates:
            self.host.kernel.close_gate(volume)

    def _show(self) -> None:
        view = self.core.view(self.host.clock_ms())
        self.host.cluster.checker.viewed(self.host, view)
        if self._link is not None:
            link = self._link
            link.to_daemon(lambda: link.client.show(view))

    def _write(self) -> None:
        """One write at a time; of those that wait, only the newest is made."""
        stable, self._unsynced = self._unsynced, None
        self._writing = stable is not None
        if stable is None:
            return
        life = self.life

        def synced() -> None:
            if life == self.life:
                self.stable = stable
                self.when_running(lambda: self.feed(ev.Persisted(now_ms=self.host.clock_ms(), stable=stable)))
                self._write()

        def failed() -> None:
            """Tries again with the newest state, as `_stable.py` does."""
            if life == self.life:
                self._unsynced = self._unsynced or stable
                self._write()

        host = self.host
        if host.files.refusal is Refusal.READ_ONLY:  # The state has reserved space, so a full disk takes it.
            self.world.after(WRITE_AGAIN_MS, failed)
        else:
            flushed = lambda: host.files.when_accepted(lambda: host.when_unfrozen(synced))  # noqa: E731
            self.world.after(host.files.flush_ms(), flushed)


class SimClient:
    """Stands in for `nodewatch.ipc._client.NodeWatchClient`."""

    def __init__(self, process: DaemonProcess) -> None:
        self.view: View | None = None
        self._process = process
        self._watch = process.host.watch
        self._link: Link | None = None
        self._first: asyncio.Future[None] | None = None
        self.on_view: Callable[[View], None] = lambda view: None
        self.on_message: Callable[[str, Any], None] = lambda sender, body: None
        self.on_witness: Callable[[dict[str, Any]], None] = lambda order: None
        self.on_lost: Callable[[], None] = lambda: None

    async def connect(self, path: str = "", timeout_s: float = 5.0) -> View:
        if not self._watch.alive:
            raise NodeWatchUnreachable(path, "not running")
        self._first = asyncio.get_running_loop().create_future()
        link = self._link = Link(self._watch, self._process, self)
        self._process.link = link
        link.to_watch(lambda: self._watch.hello(link))
        try:
            await asyncio.wait_for(self._first, timeout_s)
        except (TimeoutError, ConnectionError) as error:
            self.close()
            raise NodeWatchUnreachable(path, str(error) or "no view in time") from error
        assert self.view is not None
        return self.view

    def witness(self, message: dict[str, Any]) -> None:
        self._order(lambda now: event_of(json.loads(json.dumps(message)), now))

    def send(self, to: str, body: dict[str, Any]) -> None:
        message = json.dumps(body, separators=(",", ":")).encode()
        if len(message) > MAX_BODY_BYTES:
            raise ValueError(f"a message body may have {MAX_BODY_BYTES} bytes, this one has {len(message)}")
        self._order(lambda now: ev.MessageWanted(now_ms=now, to=to, message=message))

    def beat(self, held: int | None = None, lost: int | None = None, awaits_successor: bool = False) -> None:
        self._order(lambda now: ev.DaemonBeat(now_ms=now, held=held, lost=lost, awaits_successor=awaits_successor))

    def gate(self, volume: str, fd: int, *, nfsd_started_ms: int, **messages: bytes) -> None:
        link = self._connected()
        link.to_watch(lambda: self._watch.take_gate(link, volume, nfsd_started_ms))

    def limit_gate(self, volume: str, until_ms: int) -> None:
        self._order(lambda now: ev.GateLimited(now_ms=now, volume=volume, until_ms=until_ms))

    def name_disks(self, volume: str, disks: VolumeDisks) -> None:
        self._order(lambda now: ev.DisksNamed(now_ms=now, volume=volume, disks=disks))

    def prove(self, token: int, *, claimed: bool) -> None:
        self._order(lambda now: ev.ProofWanted(now_ms=now, token=token, claimed=claimed))

    def ungate(self, volume: str) -> None:
        link = self._connected()
        link.to_watch(lambda: self._watch.give_gate_back(link, volume))

    def nodes_off(self, nodes: Sequence[str]) -> None:
        self._order(lambda now: event_of({"t": "off", "nodes": list(nodes)}, now))

    def revoke(self, node: str) -> None:
        self._order(lambda now: ev.RevokeRequested(now_ms=now, node=node))

    def restore(self, node: str, token: str) -> None:
        self._order(lambda now: ev.RestoreRequested(now_ms=now, node=node, token=token))

    def propose(self, change: dict[str, Any], digest: str) -> None:
        self._order(lambda now: ev.ChangeProposed(now_ms=now, change=change_from(change), digest=digest))

    def accept(self, term: int, change: dict[str, Any], digest: str) -> None:
        self._order(lambda now: ev.ChangeOffered(now_ms=now, term=term, change=change_from(change), digest=digest))

    def reconfigure(self, change: dict[str, Any]) -> None:
        self._order(lambda now: ev.ChangeMade(now_ms=now, change=change_from(change), keys=(KEY,)))

    def refresh(self) -> None:
        self._order(lambda now: ev.ViewWanted(now_ms=now))

    def yield_(self) -> None:
        self._order(lambda now: ev.YieldWanted(now_ms=now, yielded=True))

    def close(self) -> None:
        if self._link is not None:
            self._link.hang_up(self._process)
            self._link = None

    def show(self, view: View) -> None:
        if self._link is None:
            return
        self.view = view
        if self._first is not None and not self._first.done():
            self._first.set_result(None)
        self.on_view(view)

    def receive(self, sender: str, message: bytes) -> None:
        if self._link is None:
            return
        body = json.loads(message)
        self.on_message(sender, body)

    def lost(self) -> None:
        self._link = None
        if self._first is not None and not self._first.done():
            self._first.set_exception(ConnectionError("hactl-nodewatch closed the connection"))
            return
        self.on_lost()

    def _connected(self) -> Link:
        if self._link is None:
            raise NodeWatchUnreachable("", "not connected")
        return self._link

    def _order(self, make: Callable[[int], ev.Event]) -> None:
        link = self._connected()
        link.to_watch(lambda: self._watch.command(link, make))


class DaemonProcess(Process):
    """`python -m hactl.daemon`, kept running by systemd."""

    RESTART_MS = (250, 900)

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.loop: VirtualLoop | None = None
        self.node: Node | None = None
        self.handlers: Handlers | None = None
        self.recent_log = RecentLog()
        self.link: Link | None = None
        self.listening = False
        """Its socket for administrators is open."""
        self._tasks: list[asyncio.Task[Any]] = []

    def run(self, action: Action) -> None:
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self.loop)
        try:
            super().run(action)
        except Violation:
            raise
        except Exception as error:  # out of a callback; asyncio would log it and go on
            self.unhandled.append(f"hactld raised {error!r}")
        finally:
            asyncio._set_running_loop(before)

    def start(self) -> None:
        if self.alive or not self.host.up:
            return
        self.begin()
        self.listening = False
        self.loop = VirtualLoop(self)
        self.note("started")
        self.when_running(self._boot)

    def _boot(self) -> None:
        host, loop = self.host, self.loop
        assert loop is not None
        parts = DaemonParts(
            host.cluster.config_of(host),
            Paths(
                config=SimPath(host.files, CONFIG),  # type: ignore[arg-type]
                stable=SimPath(host.files, "/var/lib/hactl"),  # type: ignore[arg-type]
                boot=SimPath(host.files, "/run/hactl"),  # type: ignore[arg-type]
            ),
            HostClock(monotonic_s=lambda: host.clock() / 1000, unix_ms=host.wall_ms, pause_s=self._pause_s),
            self.recent_log,
        )
        self.node, self.handlers = parts.node, parts.handlers
        self._tasks = [loop.create_task(self._main(Hactld(parts)))]

    def _pause_s(self, seconds: float) -> None:
        host = self.host
        block(self, lambda answer: host.at_clock(host.clock() + seconds * 1000, lambda: answer(None)))

    async def _main(self, hactld: Hactld) -> None:
        try:
            await hactld.run()
        except (HaError, NodeWatchUnreachable) as failed:
            self.note(f"ended: {failed}")
        except Exception as error:
            self.unhandled.append(f"hactld ended with {error!r}")
        life = self.life
        self.world.after(0, lambda: self.kill(restart=True) if life == self.life else None)

    def kill(self, *, restart: bool = False, restart_ms: float | None = None) -> None:
        if self.alive:
            self.end()
            assert self.loop is not None
            self.loop.die()
            self.world.graveyard.append((self.handlers, self._tasks))
            if self.link is not None:
                self.link.hang_up(self)
                self.link = None
        if restart:
            draw = self.world.random
            self.world.after(restart_ms if restart_ms is not None else draw.uniform(*self.RESTART_MS), self.start)

    @property
    def ready(self) -> bool:
        """Can administrators reach it?"""
        return self.alive and self.node is not None and self.node.nodewatch.view is not None

    def command(self, verb: str, args: dict[str, str]) -> Coroutine[Any, Any, object]:
        """`hactl VERB` on this host, for a verb that the leader carries out."""
        assert self.handlers is not None
        return self.handlers.router.ask(self.handlers.router.kinds[verb].from_args(args))

    def spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        assert self.loop is not None
        self._tasks.append(self.loop.create_task(work))

    def note(self, text: str) -> None:
        self.world.note(self.host.name, f"hactld {text}")
