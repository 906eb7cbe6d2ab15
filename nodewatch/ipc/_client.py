"""hactld's end of the socket to node watch (asyncio).

    client = NodeWatchClient()
    client.on_view = self.new_view
    await client.connect("/run/hactl/nodewatch.sock")     # says hello and waits for the first view
    client.gate("v1", netlink_fd, renew=..., close=..., refuse=..., admit=..., attach=..., stay=...)
    while True: client.beat(); await asyncio.sleep(0.25)

No call blocks: what the socket does not take at once is queued, in order.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import socket
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from fs.shared.decode import structure
from nodewatch.ipc.view import View
from nodewatch.liveness.disks import VolumeDisks

DEFAULT_SOCKET = "/run/hactl/nodewatch.sock"
MAX_BODY_BYTES = 60_000
_MAX_PACKET = 262_144
_MAX_QUEUE = 1024
_PACKETS_AT_ONCE = 16


class NodeWatchUnreachable(Exception):
    """Node watch does not answer on its socket. Next action: `systemctl status hactl-nodewatch`."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"hactl-nodewatch does not answer on {path}: {reason}; see `systemctl status hactl-nodewatch`")


class NodeWatchClient:
    def __init__(self) -> None:
        self.view: View | None = None
        self._path = DEFAULT_SOCKET
        self._socket: socket.socket | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._queue: deque[tuple[bytes, int | None]] = deque()
        self.on_view: Callable[[View], None] = lambda view: None
        """Called on every view: at once when something changed, and at least each second."""
        self.on_message: Callable[[str, dict[str, Any]], None] = lambda sender, body: None
        """Called with (sender's node name, body) for every message that a peer's hactld sent."""
        self.on_witness: Callable[[dict[str, Any]], None] = lambda order: None
        """Called with every order about the witness, see `commands.py`."""
        self.on_lost: Callable[[], None] = lambda: None
        """Called when node watch closed the connection (it ended, or another hactld said hello)."""
        self._first_view: asyncio.Future[None] | None = None
        self._buffer = bytearray(_MAX_PACKET)

    async def connect(self, path: str = DEFAULT_SOCKET, timeout_s: float = 5.0) -> None:
        """Connect, say hello, wait for the first view. Raises NodeWatchUnreachable. May be called again when
        lost."""
        self.close()
        self._path = path
        self._loop = asyncio.get_running_loop()
        link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        link.setblocking(False)
        try:
            link.connect(path)
        except OSError as error:
            link.close()
            raise NodeWatchUnreachable(path, str(error)) from error
        self._socket = link
        self._first_view = self._loop.create_future()
        self._loop.add_reader(link.fileno(), self._readable)
        self._put({"t": "hello"})
        try:
            await asyncio.wait_for(self._first_view, timeout_s)
        except (TimeoutError, ConnectionError) as error:
            self.close()
            raise NodeWatchUnreachable(path, str(error) or f"no view within {timeout_s} s") from error

    def pid(self) -> int:
        """Of node watch. OSError if it is lost."""
        if self._socket is None:
            raise ConnectionError("no connection")
        return int.from_bytes(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4), sys.byteorder)

    def witness(self, message: Mapping[str, object]) -> None:
        """An answer about the witness, see `commands.py`."""
        self._put(message)

    def send(self, to: str, body: dict[str, object]) -> None:
        """To the hactld of node `to`, or of every other node for "*". Retried for 5 s while the peer is
        heard, in order, never twice; dropped when the peer is silent, restarts, or has no hactld. So: time
        out and ask again."""
        size = len(json.dumps(body, separators=(",", ":")).encode())
        if size > MAX_BODY_BYTES:
            raise ValueError(f"a message body may have {MAX_BODY_BYTES} bytes, this one has {size}: send it in parts")
        self._put({"t": "send", "to": to, "body": body})

    def beat(self, *, held: int = 0, lost: int = 0, awaits_successor: bool = False) -> None:
        """Must be called every 500 ms; see Timing.daemon_hang_ms. `nodewatch.events.DaemonBeat` describes the
        arguments."""
        self._put({"t": "beat", "held": held, "lost": lost, "awaits_successor": awaits_successor})

    def gate(self, volume: str, fd: int, *, nfsd_started_ms: int, **messages: bytes) -> None:
        """Hand over a gate: whole netlink messages that node watch writes to `fd` (a netlink socket inside the
        volume's network namespace). docs/internals/nodewatch.md says what each does. The descriptor is duplicated; the
        caller may close its own. `nfsd_started_ms` is described at `nodewatch.events.GateGiven`."""
        encoded = {name: base64.b64encode(message).decode() for name, message in messages.items()}
        self._put({"t": "gate", "volume": volume, "nfsd_started_ms": nfsd_started_ms, **encoded}, os.dup(fd))

    def limit_gate(self, volume: str, until_ms: int) -> None:
        """Lets that gate expire at this time. The view's `gates_limited` confirms it."""
        self._put({"t": "limit", "volume": volume, "until_ms": until_ms})

    def name_disks(self, volume: str, disks: VolumeDisks) -> None:
        """Replaces what was said about the disks of this volume."""
        self._put({"t": "disks", "volume": volume, "disks": asdict(disks)})

    def prove(self, token: int, *, claimed: bool) -> None:
        """The view's `proven` reaches the token when a majority has acknowledged a later heartbeat."""
        self._put({"t": "prove", "token": token, "claimed": claimed})

    def ungate(self, volume: str) -> None:
        """Close that gate and forget it."""
        self._put({"t": "ungate", "volume": volume})

    def revoke(self, node: str) -> None:
        """Leader only: revoke that node although it may be heard (`hactl fence`, a hung daemon)."""
        self._put({"t": "revoke", "node": node})

    def restore(self, node: str, token: str) -> None:
        """Leader only: end the revocation. Ignored until that node is heard again and reports that it shut its gates
        for it. Views that are made afterwards have the token."""
        self._put({"t": "restore", "node": node, "token": token})

    def nodes_off(self, nodes: Sequence[str]) -> None:
        """The operator says that these nodes, for which this one waits without state, are off."""
        self._put({"t": "off", "nodes": list(nodes)})

    def propose(self, change: dict[str, object], digest: str) -> None:
        """Leader only: have the cluster agree on this change of the configuration. The view's `config` shows how far
        it is."""
        self._put({"t": "propose", "change": change, "digest": digest})

    def accept(self, term: int, change: dict[str, object], digest: str) -> None:
        """The leader of `term` offered this change, and it can be made here."""
        self._put({"t": "accept", "term": term, "change": change, "digest": digest})

    def reconfigure(self, change: dict[str, object]) -> None:
        """The change was chosen, and the configuration that it makes is on this node's disk."""
        self._put({"t": "reconfigure", "change": change})

    def refresh(self) -> None:
        """Ask for a view now: that a lease was renewed causes none."""
        self._put({"t": "refresh"})

    def yield_(self) -> None:
        """Close all gates and give the lease up."""
        self._put({"t": "yield"})

    def close(self) -> None:
        """Hang up. Node watch goes on renewing the gates for daemon_restart_ms."""
        link, self._socket = self._socket, None
        while self._queue:
            _, fd = self._queue.popleft()
            if fd is not None:
                os.close(fd)
        if link is not None:
            if self._loop is not None and not self._loop.is_closed():
                self._loop.remove_reader(link.fileno())
                self._loop.remove_writer(link.fileno())
            link.close()

    def _put(self, message: Mapping[str, object], fd: int | None = None) -> None:
        if self._socket is None or len(self._queue) >= _MAX_QUEUE:
            if fd is not None:
                os.close(fd)
            raise NodeWatchUnreachable(
                self._path, "not connected" if self._socket is None else "it does not accept messages"
            )
        self._queue.append((json.dumps(message, separators=(",", ":")).encode(), fd))
        if len(self._queue) == 1:
            self._flush()

    def _flush(self) -> None:
        assert self._loop is not None
        while self._socket is not None and self._queue:
            payload, fd = self._queue[0]
            try:
                socket.send_fds(self._socket, [payload], [] if fd is None else [fd])
            except BlockingIOError:
                self._loop.add_writer(self._socket.fileno(), self._writable)
                return
            except OSError:
                self._lost()
                return
            self._queue.popleft()
            if fd is not None:
                os.close(fd)

    def _writable(self) -> None:
        assert self._loop is not None and self._socket is not None
        self._loop.remove_writer(self._socket.fileno())
        self._flush()

    def _readable(self) -> None:
        """With one packet for each pass of the event loop, an overloaded hactld would fall ever further behind."""
        for _ in range(_PACKETS_AT_ONCE):
            if self._socket is None:
                return
            try:
                packet = self._buffer[: self._socket.recv_into(self._buffer)]
            except BlockingIOError:
                return
            except OSError:
                packet = bytearray()
            if not packet:
                self._lost()
                return
            self._take(packet)

    def _take(self, packet: bytearray) -> None:
        message = json.loads(packet)
        if message["t"] == "view":
            self.view = structure(View, message)
            if self._first_view is not None and not self._first_view.done():
                self._first_view.set_result(None)
            self.on_view(self.view)
        elif message["t"] == "recv":
            self.on_message(message["from"], message["body"])
        elif message["t"] in ("race", "watch"):
            self.on_witness(message)

    def _lost(self) -> None:
        self.close()
        if self._first_view is not None and not self._first_view.done():
            self._first_view.set_exception(ConnectionError("hactl-nodewatch closed the connection"))
            return
        self.on_lost()
