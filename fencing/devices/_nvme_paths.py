"""An NVMe namespace with several paths (native multipath): no read waits for a silent one.

The kernel chooses the path of each command, and gives up a silent one only when its keep-alive ran out. A read changes
nothing, so if it is not answered it is sent again, beside the one that waits: with the I/O policies `queue-depth` and
`round-robin` it, or the next one, goes down another path. (With `numa`, the kernel's default, it follows the first, and
waits as on one path.) Commands that change something are sent once, and waited for: their end is the proof of what they
did.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from typing import TypeVar

from fencing.devices._nvme import NvmePort
from fencing.devices._nvme_host import controllers
from fencing.errors import NotDelivered, PortError
from fencing.model import ReservationState
from fencing.port import ForwardingPort, ReservationPort

ANSWER_S = 0.6
"""A read that is not answered for so long is sent again."""
ASKS = 4
"""Reads at most, whatever the number of paths: with `round-robin` a read may meet the silent path again, since
others send commands, too. All of them together take less than the 3 s after which a silent disk is given up."""
WAITING_MAX = 32
"""Reads that may wait at a time. A handle is checked once a second, and with `round-robin` each check leaves one on the
silent path: enough for some 30 s until the kernel gives that up, so for a keep-alive of 20 s."""
T = TypeVar("T")


class NvmePaths(ForwardingPort):
    """A ReservationPort over all paths to a namespace. Used by one thread at a time."""

    def __init__(
        self,
        device: str,
        open_port: Callable[[str], ReservationPort] = NvmePort,
        paths: Callable[[str], int] = lambda device: len(controllers(device)),
        answer_s: float = ANSWER_S,
    ) -> None:
        """`paths` counts the paths that there are now. OSError as of `open_port`, whose port must be able to read on
        several threads at a time."""
        self._port = open_port(device)
        self.device = self._port.device
        self._paths = paths
        self._answer_s = answer_s
        self._threads = ThreadPoolExecutor(WAITING_MAX, thread_name_prefix=f"read-{os.path.basename(device)}")
        self._waiting: set[Future[ReservationState]] = set()

    def read(self) -> ReservationState:
        """The first answer to a read that this call sent: none that was sent before it counts."""
        if self._paths(self.device) < 2:
            return self._port.read()
        self._waiting = {each for each in self._waiting if not each.done()}
        asked: set[Future[ReservationState]] = set()
        failure: PortError | None = None
        for _ in range(min(ASKS, WAITING_MAX - len(self._waiting))):
            sent = self._threads.submit(self._port.read)
            self._waiting.add(sent)
            answered, asked = wait({*asked, sent}, self._answer_s, FIRST_COMPLETED)
            for each in answered:
                try:
                    return each.result()
                except PortError as error:
                    failure = error
        waits = f"tried {len(asked)} times, {self._answer_s:g} s apart; {len(self._waiting)} reads are pending"
        what = f"no answer on any path: {waits}"
        raise failure or NotDelivered(what, device=self.device, operation="read", sense="no answer")

    def close(self) -> None:
        """Does not wait for a path that hangs: threads end when their last read does."""
        self._port.close()
        self._threads.shutdown(wait=False)

    def _forward(self, operation: str, command: Callable[[ReservationPort], T]) -> T:
        return command(self._port)
