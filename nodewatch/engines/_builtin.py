"""The built-in engine: heartbeats over UDP on every link, and what this host's kernel knows of the links.

A link that could not be listened on at the start is tried again when the kernel has nothing against it any more.
"""

from __future__ import annotations

import functools
import select
import time
from collections.abc import Callable, Iterator

from nodewatch.config.cluster import ClusterConfig, NodeConfig
from nodewatch.engines._udp import UdpLink
from nodewatch.engines.interface import Arrival, EngineUnreachable
from nodewatch.events import Datagram, LinkChanged, Log
from nodewatch.liveness._links import LinkMonitor

_STRAYS_EVERY_S = 0.2

Screen = Callable[[int, str, bytes], bool]
"""Is a datagram worth a step of the core? By link, sender's address and datagram."""


class BuiltinEngine:
    """`nodewatch.engines.interface.Engine` on this node's own sockets."""

    def __init__(self, config: ClusterConfig, me: NodeConfig, *, patience_s: float, screen: Screen) -> None:
        """At boot the addresses may come a little later than we do: wait for the first so long. Raises
        EngineUnreachable after that."""
        self._config, self._me, self._screen = config, me, screen
        self._ready = select.epoll()
        self._links: list[UdpLink | None] = [None] * len(me.addresses)
        self._news: list[Arrival] = []
        """What `receive` gives first."""
        self._strays_due_s = 0.0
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

    def fileno(self) -> int:
        return self._ready.fileno()

    def send(self, to: tuple[int, ...], datagram: bytes, link: int | None = None) -> list[str]:
        lost: list[str] = []
        for number, each in enumerate(self._links):
            if each is not None and link in (None, number):
                lost += each.send(to, datagram)
        return lost

    def receive(self) -> Iterator[Arrival]:
        ready = {fd for fd, _ in self._ready.poll(0)}
        if self._monitor is not None and self._monitor.fileno() in ready:
            self._take_reports(self._monitor)
        news, self._news = self._news, []
        yield from news
        now_s = time.monotonic()
        if strays := now_s >= self._strays_due_s:
            self._strays_due_s = now_s + _STRAYS_EVERY_S
        for number, link in enumerate(self._links):
            if link is None:
                continue
            for data, source in link.receive(ready):
                yield Datagram(now_ms=0, data=data, source=source, link=number)
            stray = link.receive_stray() if strays else None
            if stray is not None:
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
        self._ready.close()

    def _peers(self, link: int) -> dict[int, str]:
        """Where the others listen on that link."""
        return {node.number: node.addresses[link] for node in self._config.nodes if node.number != self._me.number}

    def _listen(self, number: int) -> str:
        """Why it cannot; "" = it does."""
        address, port = self._me.addresses[number], self._config.port
        try:
            worth = functools.partial(self._screen, number)
            self._links[number] = UdpLink(address, port, self._peers(number), worth, self._ready)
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
            self._ready.register(self._monitor, select.EPOLLIN)

    def _forget_monitor(self) -> None:
        if self._monitor is not None:
            self._ready.unregister(self._monitor)
            self._monitor.close()
            self._monitor = None

    def _take_reports(self, monitor: LinkMonitor) -> None:
        reports = monitor.take()
        if reports is None:
            self._news.append(Log(text="heartbeat links are not monitored any more: that process ended", serious=True))
            self._forget_monitor()
            reports = {number: "" for number, link in enumerate(self._links) if link is not None}
        for number, trouble in reports.items():
            link = self._links[number]
            if not trouble and link is not None:
                link.configure(self._peers(number))  # there may be a new route to a peer
            if not trouble and link is None:
                trouble = self._listen(number)
            self._news.append(LinkChanged(now_ms=0, link=number, trouble=trouble))
