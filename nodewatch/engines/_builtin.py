"""The built-in engine: heartbeats over UDP on every link, and what this host's kernel knows of the links.

A link that could not be listened on at the start is tried again when the kernel has nothing against it any more.
"""

from __future__ import annotations

import functools
import select
import time
from collections.abc import Callable, Container, Iterator

from nodewatch._host import clock_ms
from nodewatch.config.cluster import ClusterConfig, NodeConfig
from nodewatch.engines._interface import Arrival, EngineUnreachable
from nodewatch.engines._udp import UdpLink
from nodewatch.events import Datagram, LinkChanged, Log
from nodewatch.liveness._links import LinkMonitor

_STRAYS_EVERY_MS = 200

Screen = Callable[[int, str, bytes], bool]
"""Is a datagram worth a step of the core? By link, sender's address and datagram."""


class BuiltinEngine:
    """`nodewatch.engines._interface.Engine` on this node's own sockets."""

    def __init__(self, config: ClusterConfig, me: NodeConfig, *, patience_s: float, screen: Screen) -> None:
        """At boot the addresses may come a little later than we do: wait for the first so long. Raises
        EngineUnreachable after that."""
        self._config, self._me, self._screen = config, me, screen
        self.poll = select.epoll()
        self._links: list[UdpLink | None] = [None] * len(me.addresses)
        self._news: list[Arrival] = []
        """What `receive` gives first."""
        self._strays_due_ms = 0
        self._monitor: LinkMonitor | None = None
        give_up = time.monotonic() + patience_s
        while all(troubles := [self._listen(number) for number in range(len(self._links))]):
            if time.monotonic() >= give_up:
                raise EngineUnreachable(f"{troubles[0]}; is this host really {me.name}, and is its network up?")
            time.sleep(0.2)
        for number, trouble in enumerate(troubles):
            if trouble:
                self._news.append(LinkChanged(now_ms=0, link=number, trouble=trouble))
        self._watch_links()

    def send(self, to: tuple[int, ...], datagram: bytes, link: int | None = None) -> list[str]:
        lost: list[str] = []
        for number, each in enumerate(self._links):
            if each is not None and link in (None, number):
                lost += each.send(to, datagram)
        return lost

    def receive(self, ready: Container[int]) -> Iterator[Arrival]:
        if self._monitor is not None and self._monitor.fileno() in ready:
            self._take_reports(self._monitor)
        news, self._news = self._news, []
        yield from news
        now_ms = 0
        for number, link in enumerate(self._links):
            for data, source in link.receive(ready) if link is not None else ():
                now_ms = clock_ms()
                yield Datagram(now_ms=now_ms, data=data, source=source, link=number)
        now_ms = now_ms or clock_ms()
        if now_ms >= self._strays_due_ms:
            self._strays_due_ms = now_ms + _STRAYS_EVERY_MS
            for number, link in enumerate(self._links):
                if link is not None and (stray := link.receive_stray()) is not None:
                    yield Datagram(now_ms=0, data=stray[0], source=stray[1], link=number)

    def configure(self, config: ClusterConfig) -> None:
        self._config = config
        for number, link in enumerate(self._links):
            if link is not None:
                link.configure(self._peers(number))
        self._watch_links()  # anew: there are other peers to have a route to

    def close(self) -> None:
        self._forget_monitor()
        for link in self._links:
            if link is not None:
                link.close()
        self.poll.close()

    def _peers(self, link: int) -> dict[int, str]:
        """Where the others listen on that link."""
        return {node.number: node.addresses[link] for node in self._config.nodes if node.number != self._me.number}

    def _listen(self, number: int) -> str:
        """Why it cannot; "" = it does."""
        address, port = self._me.addresses[number], self._config.port
        try:
            worth = functools.partial(self._screen, number)
            self._links[number] = UdpLink(address, port, self._peers(number), worth, self.poll)
        except OSError as error:
            return f"cannot listen on {address} port {port}: {error.strerror}"
        return ""

    def _watch_links(self) -> None:
        self._forget_monitor()
        try:
            self._monitor = LinkMonitor(self._config, self._me)
        except OSError as error:
            self._news.append(Log(text=f"heartbeat links are not monitored: {error.strerror}", serious=True))
        else:
            self.poll.register(self._monitor, select.EPOLLIN)

    def _forget_monitor(self) -> None:
        if self._monitor is not None:
            self.poll.unregister(self._monitor)
            self._monitor.close()
            self._monitor = None

    def _take_reports(self, monitor: LinkMonitor) -> None:
        reports = monitor.take()
        if reports is None:
            self._news.append(
                Log(text="heartbeat links are no longer monitored: the monitoring process exited", serious=True)
            )
            self._forget_monitor()
            reports = {number: "" for number, link in enumerate(self._links) if link is not None}
        for number, trouble in reports.items():
            link = self._links[number]
            if not trouble and link is not None:
                link.configure(self._peers(number))  # there may be a new route to a peer
            if not trouble and link is None:
                trouble = self._listen(number)
            self._news.append(LinkChanged(now_ms=0, link=number, trouble=trouble))
