"""What carries node watch's datagrams and says who is there: one interface, two engines.

builtin    UDP between the nodes, on every heartbeat link; who is silent for `overdue_ms` is overdue
corosync   a closed process group of a running corosync: its messages come in one agreed order, and it says who is in
           the group; who leaves it is overdue at once

The rules that make serving safe (`lease/own.py`) rest on neither: an engine only moves datagrams and work. What an
engine says of membership is evidence, as silence is. Its quorum is asked in addition to node watch's own majority,
never instead of it.
"""

from __future__ import annotations

import select
from collections.abc import Container, Iterable
from typing import Protocol

from nodewatch.config.cluster import ClusterConfig
from nodewatch.events import Datagram, GroupChanged, LinkChanged, Log


class EngineRefused(Exception):
    """The engine runs, but not in a way that node watch could keep its promises on; the text says what to do."""


class EngineUnreachable(Exception):
    """The engine does not run here, or not yet; the text says what to do."""


Arrival = Datagram | GroupChanged | LinkChanged | Log
"""A line for the log, or an event for the core. Where `now_ms` is 0, the loop sets it when the core takes it."""


class Engine(Protocol):
    """An engine as node watch's loop sees it. Nothing here blocks."""

    poll: select.epoll
    """The engine's descriptors. The loop adds its own, and waits here for all of them."""

    def send(self, to: tuple[int, ...], datagram: bytes, link: int | None = None) -> list[str]:
        """To these nodes, on that heartbeat link or on every one. What cannot be sent now is lost: gives a reason for
        each."""

    def receive(self, ready: Container[int]) -> Iterable[Arrival]:
        """What came, in order; each once. `ready`: the descriptors that `poll` named. To be called now and then also
        when it named none."""

    def configure(self, config: ClusterConfig) -> None:
        """The configured nodes changed while the cluster runs."""

    def close(self) -> None: ...
