"""Messages between the daemons of two nodes: in order, never twice, retried for a while, cut into segments that fit a
frame.

An Outbox sends to one process of a peer, an Inbox receives from one. Acknowledgements are part of the heartbeats (the
next segment expected), so nothing is sent for them alone unless many segments came at once. What is not acknowledged
for GIVE_UP_MS is dropped together with everything behind it, and a new stream begins: a gap never turns into a wrong
order.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from nodewatch.wire.heartbeat import MAX_CONTENT, Segment

WINDOW = 64
RESEND_MS = 300
GIVE_UP_MS = 5000
MAX_QUEUED = 1024
MAX_MESSAGE = 65_536
ACK_AT_ONCE = 16


@dataclass(slots=True, eq=False)
class Outbox:
    queue: deque[tuple[int, Segment]] = field(default_factory=deque)
    """When it was queued, and the segment."""
    attempt: int = 0
    """How often the head of the queue was sent in vain."""
    _generation: int = 0
    _stream: int = 0
    _next: int = 0
    _sent: int = 0
    """How many of the queue's head were sent in this round."""
    _sent_ms: int = 0

    def open(self, generation: int) -> int:
        """The peer's process is `generation` from now on. Gives how many messages to the one before are dropped."""
        lost = self._drop()
        self._generation = generation
        return lost

    def put(self, message: bytes, now_ms: int) -> bool:
        """Queue a message. False if the peer was never heard, or too much is queued already."""
        pieces = [message[at : at + MAX_CONTENT] for at in range(0, len(message), MAX_CONTENT)] or [b""]
        if not self._generation or len(self.queue) + len(pieces) > MAX_QUEUED or len(message) > MAX_MESSAGE:
            return False
        for position, piece in enumerate(pieces, start=1):
            last = int(position == len(pieces))
            self.queue.append((now_ms, Segment(self._generation, self._stream, self._next, last, piece)))
            self._next += 1
        return True

    def acked(self, stream: int, expected: int) -> None:
        """The peer has every segment of `stream` below `expected`."""
        if stream != self._stream:
            return
        while self.queue and self.queue[0][1].place < expected:
            self.queue.popleft()
            self._sent = max(0, self._sent - 1)
            self.attempt = 0

    def due(self, now_ms: int) -> tuple[list[Segment], int]:
        """Segments to send now, and how many messages were given up."""
        lost = 0
        if self.queue and now_ms - self.queue[0][0] >= GIVE_UP_MS:
            lost = self._drop()
        if self._sent and now_ms - self._sent_ms >= RESEND_MS:
            self._sent = 0
            self.attempt += 1
        found = [self.queue[at][1] for at in range(self._sent, min(len(self.queue), WINDOW))]
        if found:
            self._sent += len(found)
            self._sent_ms = now_ms
        return found, lost

    def deadline_ms(self) -> int | None:
        return self._sent_ms + RESEND_MS if self.queue else None

    def _drop(self) -> int:
        lost = sum(segment.last for _, segment in self.queue)
        self.queue.clear()
        self._sent = self._next = self.attempt = 0
        self._stream += 1
        return lost


@dataclass(slots=True, eq=False)
class Inbox:
    stream: int = 0
    expected: int = 0
    unreported: int = 0
    """Segments received since the peer was last told which one is expected."""
    _early: dict[int, Segment] = field(default_factory=dict)
    _parts: list[bytes] = field(default_factory=list)

    @property
    def has_gap(self) -> bool:
        """A segment is missing, and later ones wait for it."""
        return bool(self._early)

    def receive(self, segment: Segment) -> list[bytes]:
        """The messages that this segment completes, in order."""
        if segment.stream > self.stream:
            self.stream, self.expected = segment.stream, 0
            self._early.clear()
            self._parts.clear()
        self.unreported += 1
        if segment.stream < self.stream or not self.expected <= segment.place < self.expected + WINDOW:
            return []
        self._early[segment.place] = segment
        complete = []
        while (found := self._early.pop(self.expected, None)) is not None:
            self._parts.append(found.content)
            self.expected += 1
            if found.last:
                complete.append(b"".join(self._parts))
                self._parts.clear()
            elif len(self._parts) * MAX_CONTENT > MAX_MESSAGE:
                self._parts.clear()
        return complete
