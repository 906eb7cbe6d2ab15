"""While this node has the served address, answers whoever else claims it with an announcement (RFC 5227, 2.4).

A former primary that was frozen and runs again may send an ARP request from the address before its kernel lets that
expire. The client that is asked would then send to the wrong station for 5 to 15 s, until it asks anew.

This node may itself be such a former primary. If its clocks were stopped, it still has the address and the rest of its
node lease. Every announcement therefore waits until a majority has acknowledged a heartbeat that left after the claim.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import time
from collections.abc import Callable, Collection
from concurrent.futures import Future
from ipaddress import IPv4Address

from fs.address import frames
from fs.kernel.threads._background import BackgroundThread
from fs.shared import _libc

_log = logging.getLogger(__name__)

INTERVAL_S = 0.05
"""Between two announcements, however often somebody claims the address."""
REPEAT_MS = 300
"""Announced once more after this: the claimant may have gone on after the first time."""
_FRAMES_MAX = 64
"""Read at once; the rest wakes the thread again."""

ProveLease = Callable[[bool], Future[bool]]
"""Takes whether another host claims the address. The result is whether a majority acknowledges a later heartbeat."""


def no_lease(claimed: bool) -> Future[bool]:
    result: Future[bool] = Future()
    result.set_result(False)
    return result


class Defence:
    """`is_here` asks the kernel whether the address is on this node: otherwise the claimant may be the rightful owner,
    and nothing is announced. All functions are called on the background thread."""

    def __init__(
        self,
        volume: str,
        background: BackgroundThread,
        *,
        is_here: Callable[[], bool],
        prove_lease: ProveLease,
        announce: Callable[[], None],
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._volume = volume
        self._background = background
        self._is_here = is_here
        self._prove_lease = prove_lease
        self._announce = announce
        self._now_s = now_s
        self._last_s = float("-inf")
        self._proving = self._repeat = False
        self._listening: tuple[object, ...] = ()

    def listen(self, link: socket.socket, macs: Collection[bytes], addresses: tuple[IPv4Address, ...]) -> None:
        """`link` receives the ARP packets of the served networks, and does not block. `macs`: this node's
        there. May be called again."""
        if self._listening != (link, macs, addresses):
            _libc.attach_filter(link, frames.only_from(addresses))
            self._background.watch(link.fileno(), lambda: self._read(link, macs, addresses))
            self._listening = link, macs, addresses

    def _read(self, link: socket.socket, macs: Collection[bytes], addresses: tuple[IPv4Address, ...]) -> None:
        claimant, claimed = b"", ""
        for _ in range(_FRAMES_MAX):
            try:
                frame = link.recv(frames.FRAME_BYTES)
            except OSError:
                break  # all are read, or the link went down
            for address in addresses:
                if frames.claimed_by_other(frame, macs, address):
                    claimant, claimed = frame[22:28], str(address)
        if claimant and self._now_s() - self._last_s >= INTERVAL_S:
            self.defend(f"{claimant.hex(':')} also claims {claimed}")

    def defend(self, claim: str = "", *, repeat: bool = True) -> None:
        """Announces the address once the node lease is proven. The repetition covers claims that arrive meanwhile."""
        self._repeat |= repeat
        if self._proving or not self._is_here():
            return

        def proven(proof: Future[bool]) -> None:
            self._proving, self._last_s = False, self._now_s()
            if not proof.result() or not self._is_here():
                return
            with contextlib.suppress(OSError):  # The health check reports a link that is down or missing.
                self._announce()
            if claim:
                _log.warning("volume=%s %s: announced the floating IP again", self._volume, claim)
            if self._repeat:
                self._repeat = False
                self._background.later(REPEAT_MS, lambda: self.defend(repeat=False))

        proof = self._prove_lease(bool(claim))
        self._proving = True
        proof.add_done_callback(lambda _: self._background.soon(lambda: proven(proof)))
