"""The process: one loop over the engine, hactld's socket and the clock, around the core. See `core/` for what it
decides.

No asyncio: a plain epoll loop keeps the process small and its way from packet to answer short.
"""

from __future__ import annotations

import base64
import gc
import json
import logging
import os
import select
import signal
import time
from collections import deque
from collections.abc import Container
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from fs.shared.decode import structure
from nodewatch import events as ev
from nodewatch._host import clock_ms, enable_realtime, notify_systemd
from nodewatch._key_file import read_keys
from nodewatch.config._identity import record_node, this_node
from nodewatch.config.cluster import COROSYNC, ClusterConfig, ConfigError, NodeConfig, StartError
from nodewatch.config.parser import parse_config
from nodewatch.config.text import BYTES_MAX, BadText, decoded
from nodewatch.consensus._stable import StableFile, StableWriter
from nodewatch.consensus.membership import Change, ChangeRefused, change_from
from nodewatch.core.watch import NodeWatch
from nodewatch.engines._builtin import BuiltinEngine
from nodewatch.engines._corosync import CorosyncEngine
from nodewatch.engines._interface import Engine, EngineRefused, EngineUnreachable
from nodewatch.ipc._server import Connection, Listener, encode
from nodewatch.ipc.commands import event_of
from nodewatch.ipc.view import encode_view
from nodewatch.lease import _filter
from nodewatch.lease._gate import BadGate, Gate, HeldGates
from nodewatch.lease._watchdog import HostWatchdog, WatchdogUnusable
from nodewatch.liveness import _pauses
from nodewatch.liveness._reader import DiskReader
from nodewatch.witness.rules import RaceCall

_log = logging.getLogger(__name__)

_BIND_PATIENCE_S = 10.0
_UNSENT_EVERY_MS = 60_000
_RECEIVE_EVERY_MS = 250
_NO_READER = "disks cannot be checked, so this node will stop serving if its hactld is silent"


def read_config(path: str, node: str | None, state: str) -> tuple[ClusterConfig, NodeConfig]:
    """The configuration and which node this is. Raises StartError."""
    try:
        with open(path, "rb") as file:
            config = parse_config(decoded(file.read(BYTES_MAX + 1)))
        if node is None:
            return config, this_node(config, Path(state))
        me = config.node(node)
        if me is None:
            raise StartError(f"{path}: there is no [[node]] {node!r}")
        return config, me
    except (ConfigError, BadText) as error:
        raise StartError(f"{path}: {error}") from error
    except OSError as error:
        raise StartError(f"{path}: {error}; `hactl init` writes it") from error


class Service:
    def __init__(self, config_path: str, node: str | None, socket_path: str, state: str) -> None:
        """Everything that may be refused is tried here, before a packet is sent. Raises StartError."""
        config, me = read_config(config_path, node, state)
        key, *other_keys = read_keys(config.key_file, config.keys)
        file = StableFile(state)
        # From here on no older node watch of this host runs: what the start's time means in the proof of lease/own.py.
        loaded = file.load()
        self._config, self._me = config, me
        self._engine = self._open_engine()
        stored = file.begin_generation(loaded, int(time.time() * 1000))
        try:
            record_node(config, me, Path(state))
        except OSError as error:
            _log.warning("this node will not start if its host name changes, because of %s: %s", state, error.strerror)
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._writer = StableWriter(file, self._wake_fd, _log.warning)
        self._watchdog = HostWatchdog(config, Path(socket_path).with_name("watchdog-armed"))
        refused = _filter.refused()
        if refused:
            _log.warning(
                "this kernel refuses the BPF filter that blocks floating IPs on time, so failovers take longer: %s",
                refused,
            )
        self._watch = NodeWatch(
            config=config,
            me=me,
            key=key,
            other_keys=tuple(other_keys),
            stored=stored,
            now_ms=clock_ms(),
            left_armed=self._watchdog.left_armed,
            exact_gates=not refused,
        )
        self._listener = Listener(socket_path)
        self._handlers = {self._wake_fd: self._woken, self._listener.fileno(): self._connect}
        self._connections: dict[int, Connection] = {}
        self._blocked: set[int] = set()
        """Connections that have something to send, and wait until they can."""
        self._gates = HeldGates(exact=not refused)
        self._pauses = _pauses.detector()
        self._reader: DiskReader | None = None
        self._queue: deque[ev.Event] = deque()
        self._feeding = False
        self._stopping = False
        self._unsent = 0
        """Packets, since that was last logged."""
        self._unsent_logged_ms: int | None = None
        self._receive_due_ms = self._turn_ms = 0
        for warning in config.warnings():
            _log.warning("%s", warning)
        # Last: from here on the host is reset if this process does not go on.
        if self._watchdog.left_armed:
            _log.warning(
                "the watchdog is still armed from an earlier run; it will be opened once this node may feed it"
            )
        else:
            try:
                self._watchdog.open()
            except WatchdogUnusable as error:
                raise StartError(f"{error}; or remove the section") from error
        _log.info("node=%s number=%s generation=%s term=%s started", me.name, me.number, stored.generation, stored.term)

    def _open_engine(self) -> Engine:
        """Raises StartError."""
        config, me = self._config, self._me
        try:
            if config.engine == COROSYNC:
                return CorosyncEngine(config, me, patience_s=_BIND_PATIENCE_S)
            return BuiltinEngine(config, me, patience_s=_BIND_PATIENCE_S, screen=self._screen)
        except (EngineRefused, EngineUnreachable) as refused:
            raise StartError(f"engine {config.engine}: {refused}") from refused

    def _screen(self, link: int, source: str, datagram: bytes) -> bool:
        """Is this datagram worth a step of the core? Much cheaper than one: there may be a flood."""
        return self._watch.state.admission.screen(source, datagram, now_ms=self._turn_ms, link=link)

    def run(self, *, realtime: bool) -> None:
        """Until SIGTERM or SIGINT."""
        for signum in (signal.SIGTERM, signal.SIGINT):
            signal.signal(signum, self._signalled)
        if not self._me.votes_only:
            self._start_reader(realtime=realtime)
        for fd in self._handlers:
            self._engine.poll.register(fd, select.EPOLLIN)
        if realtime:
            enable_realtime()
        gc.collect()
        gc.freeze()
        notify_systemd("READY=1")
        while not self._stopping:
            self._turn()
        self._end()

    def _turn(self) -> None:
        """Wait for whatever comes first. A due tick comes before what is ready, so that a flood cannot starve it; a
        core that was not called for long knows that packets may be waiting."""
        now = self._turn_ms = clock_ms()
        wait_ms = self._watch.deadline_ms() - now
        if self._pauses is not None and now >= self._pauses.due_ms:
            if self._pauses.paused():
                self._feed(ev.Resumed(now_ms=clock_ms()))
            return
        if self._pauses is not None and self._watch.state.serving.gates.held:
            wait_ms = min(wait_ms, self._pauses.due_ms - now)
        if wait_ms <= 0:
            self._feed(ev.Tick(now_ms=now))
            return
        receives = now >= self._receive_due_ms
        ready = dict(self._engine.poll.poll(0 if receives else wait_ms / 1000))
        if receives or ready.keys() - self._handlers.keys() - self._connections.keys():
            self._receive(ready)
        for fd, mask in ready.items():
            if fd in self._connections:
                self._talk(self._connections[fd], mask)
            elif fd in self._handlers:
                self._handlers[fd]()

    def _start_reader(self, *, realtime: bool) -> None:
        try:
            reader = self._reader = DiskReader(realtime=realtime)
        except OSError as error:
            _log.warning("%s: %s", _NO_READER, error.strerror)
        else:
            self._handlers[reader.fileno()] = lambda: self._take_read(reader)

    def _take_read(self, reader: DiskReader) -> None:
        if (result := reader.take()) is not None:
            self._feed(ev.DiskRead(now_ms=clock_ms(), device=result[0], good=result[1]))
            return
        if not self._stopping:
            _log.warning("%s: the reading process exited", _NO_READER)
        self._engine.poll.unregister(reader)
        del self._handlers[reader.fileno()]
        reader.close()

    def _end(self) -> None:
        """Shut the gates, say goodbye, end. The address must not outlive this process in service."""
        notify_systemd("STOPPING=1")
        self._feed(ev.Stop(now_ms=clock_ms()))
        self._feed(ev.Farewell(now_ms=clock_ms()))
        self._engine.close()
        self._listener.close()
        _log.info("stopped")

    # --- events in ------------------------------------------------------------------------------------------------

    def _signalled(self, number: int, frame: object) -> None:
        self._stopping = True
        os.eventfd_write(self._wake_fd, 1)

    def _woken(self) -> None:
        os.eventfd_read(self._wake_fd)
        written = self._writer.take()
        if written is not None:
            self._feed(ev.Persisted(now_ms=clock_ms(), stable=written))

    def _receive(self, ready: Container[int]) -> None:
        self._receive_due_ms = self._turn_ms + _RECEIVE_EVERY_MS
        for arrival in self._engine.receive(ready):
            if isinstance(arrival, ev.Log):
                _write_log(arrival)
            else:
                self._feed(arrival if arrival.now_ms else replace(arrival, now_ms=clock_ms()))

    def _connect(self) -> None:
        accepted = self._listener.accept(len(self._connections))
        if isinstance(accepted, str):
            _log.warning("%s", accepted)
        elif accepted is not None:
            self._connections[accepted.fileno()] = accepted
            self._engine.poll.register(accepted, select.EPOLLIN)
            accepted.send(self._view())

    def _talk(self, connection: Connection, mask: int) -> None:
        if mask & select.EPOLLOUT:
            connection.flush()
        if mask & ~select.EPOLLOUT:  # also an error, or the end
            try:
                received = connection.receive()
            except ValueError as error:
                _log.warning("hactld's socket: %s; closed the connection", error)
                received = None
            if received is None:
                self._hang_up(connection)
                return
            message, fds = received
            try:
                if message:
                    self._command(connection, message, fds)
            except (KeyError, TypeError, ValueError, BadGate, ChangeRefused, StartError) as error:
                _log.warning("hactld's message %s is not valid: %r", str(message)[:200], error)
            finally:
                Connection.close_all(fds)
        self._watch_output(connection)

    def _command(self, connection: Connection, message: dict[str, Any], fds: list[int]) -> None:
        kind, now = message["t"], clock_ms()
        if kind == "hello":
            self._welcome(connection)
            self._feed(ev.DaemonBeat(now_ms=now))
            connection.send(self._view())
            return
        if not connection.is_daemon:
            _log.warning("ignored %r of a client that did not say hello", kind)
            return
        match kind:
            case "send":
                if not isinstance(message["body"], dict):
                    raise ValueError("the body is not a JSON object")
                body = encode(message["body"])
                self._feed(ev.MessageWanted(now_ms=now, to=str(message["to"]), message=body))
            case "gate":
                self._take_gate(message, fds)
            case "ungate":
                volume = str(message["volume"])
                closed = self._gates.close((volume,))[volume]
                self._gates.release(volume)
                self._feed(ev.GateTaken(now_ms=now, volume=volume, closed=closed))
            case "reconfigure":
                self._reconfigure(change_from(message["change"]))
            case "yield" | "unyield":
                self._feed(ev.YieldWanted(now_ms=now, yielded=kind == "yield"))
            case _:
                self._feed(event_of(message, now))

    def _reconfigure(self, change: Change) -> None:
        if change.version > self._config.version:
            keys = read_keys(self._config.key_file, change.keys or self._config.keys)
            self._feed(ev.ChangeMade(now_ms=clock_ms(), change=change, keys=keys))

    def _welcome(self, connection: Connection) -> None:
        """A new daemon; one that is still connected is an old one."""
        for other in list(self._connections.values()):
            if other.is_daemon and other is not connection:
                other.is_daemon = False
                self._hang_up(other)
        connection.is_daemon = True

    def _hang_up(self, connection: Connection) -> None:
        self._engine.poll.unregister(connection)
        self._blocked.discard(connection.fileno())
        del self._connections[connection.fileno()]
        connection.close()
        if connection.is_daemon:
            self._feed(ev.DaemonGone(now_ms=clock_ms()))

    def _take_gate(self, message: dict[str, Any], fds: list[int]) -> None:
        if len(fds) != 1:
            raise ValueError(f"a gate comes with one descriptor, here are {len(fds)}")
        nfsd_started_ms = structure(int, message["nfsd_started_ms"])
        names = ("renew", "close", "refuse", "admit", "attach", "stay")
        *orders, attach, stay = (base64.b64decode(message[name], validate=True) for name in names)
        volume, gate = str(message["volume"]), Gate(fds.pop(), *orders)
        exact = self._gates.take(volume, gate, attach, stay)
        self._feed(ev.GateGiven(now_ms=clock_ms(), volume=volume, exact=exact, nfsd_started_ms=nfsd_started_ms))

    # --- effects out ----------------------------------------------------------------------------------------------

    def _feed(self, event: ev.Event) -> None:
        """Step the core, carry out what it says, and feed it what came of that."""
        self._queue.append(event)
        if self._feeding:
            return
        self._feeding = True
        while self._queue:
            self._act(self._watch.step(self._queue.popleft()))
        self._feeding = False

    def _act(self, effects: tuple[ev.Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case ev.Transmit():
                    self._transmit(effect)
                case ev.RenewGates():
                    renewed = self._gates.renew(effect.volumes, effect.not_after_ms, effect.until_ms)
                    self._feed(ev.GatesRenewed(now_ms=clock_ms(), results=renewed))
                case ev.RefuseRequests():
                    self._gates.refuse(effect.volumes)
                case ev.CloseGates():
                    closed = self._gates.close(effect.volumes)
                    self._feed(ev.GatesClosed(now_ms=clock_ms(), results=closed))
                case ev.ReadDisks():
                    if self._reader is not None:
                        self._reader.read(effect.devices)
                case ev.Persist():
                    self._writer.submit(effect.stable)
                case ev.Deliver():
                    sender = json.dumps(effect.sender).encode()
                    self._tell_daemon(b'{"t":"recv","from":%s,"body":%s}' % (sender, effect.message))
                case ev.Configured():
                    self._config = effect.config
                    self._engine.configure(effect.config)
                    self._watchdog.configure(effect.config)
                case RaceCall():
                    self._tell_daemon(encode({"t": "race", **asdict(effect)}))
                case ev.WatchWitness():
                    self._tell_daemon(encode({"t": "watch", "epoch": effect.epoch}))
                case ev.Publish():
                    if self._connections:
                        self._tell(list(self._connections.values()), self._view())
                case ev.Pat():
                    self._watchdog.pat(effect.not_after_ms)
                case ev.Disarm():
                    self._watchdog.disarm()
                case ev.StartAnew():
                    self._stopping = True  # systemd starts the next process
                case ev.Log():
                    _write_log(effect)

    def _transmit(self, effect: ev.Transmit) -> None:
        lost = self._engine.send(effect.to, effect.datagram, effect.link)
        if lost:
            self._unsent += len(lost)
            now, before = clock_ms(), self._unsent_logged_ms
            if before is None or now - before >= _UNSENT_EVERY_MS:
                self._unsent_logged_ms = now
                _log.warning("%s packets not sent, last %s (logged once a minute)", self._unsent, lost[-1])
                self._unsent = 0

    def _tell_daemon(self, packet: bytes) -> None:
        self._tell([connection for connection in self._connections.values() if connection.is_daemon], packet)

    def _tell(self, connections: list[Connection], packet: bytes) -> None:
        for connection in connections:
            connection.send(packet)
            self._watch_output(connection)

    def _view(self) -> bytes:
        return encode_view(self._watch.view(clock_ms()))

    def _watch_output(self, connection: Connection) -> None:
        if connection.fileno() not in self._connections:
            return
        if connection.overflowed:
            _log.warning("a client does not read its messages: closed the connection")
            connection.overflowed = False
            self._hang_up(connection)
            return
        if connection.waiting != (connection.fileno() in self._blocked):
            self._blocked ^= {connection.fileno()}
            self._engine.poll.modify(connection, select.EPOLLIN | (select.EPOLLOUT if connection.waiting else 0))


def _write_log(line: ev.Log) -> None:
    _log.log(logging.WARNING if line.serious else logging.INFO, "%s", line.text, extra=line.fields)
