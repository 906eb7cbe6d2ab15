"""Reads the labels of this node's disks, each on its own: one that does not answer delays no other.

A read that hangs in the kernel cannot be cancelled. So each disk has a thread while it is read, and is not read again
before that has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from dataclasses import dataclass, field, replace
from functools import partial

from fencing.devices._discover import device_generation, disks, look_again, look_at, one_of_each
from fencing.errors import NotDelivered
from fencing.label import Disk
from hactl.background import in_pool

ANSWER_S = 1.0
"""How long a scan waits for a disk; a later answer counts for the next scan."""
AT_ONCE = 8
THOROUGH_EVERY = 12
SILENT_MAX = 256
"""While so many disks do not answer, no others are read: each holds a thread."""


@dataclass(slots=True)
class Disks:
    """Runs on the event loop. `late` is called when a new disk answered after the scan that read it."""

    late: Callable[[], None]
    unread: bool = False
    """The last scan listed a disk that has never answered."""
    is_same: bool = False
    """The last scan relied on the previous list of disks."""
    _listed: list[Disk] = field(default_factory=list)
    _generations: tuple[object, object] = (None, None)
    _scans: int = 0
    _answers: dict[str, Disk] = field(default_factory=dict)
    _reading: set[str] = field(default_factory=set)
    _turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(AT_ONCE))

    async def listed(self) -> list[Disk]:
        """Every disk, as the kernel lists it. Waits for none of them."""
        return await in_pool(disks)

    def assume(self, disk: Disk) -> None:
        """What is known of a disk until it is read."""
        self._answers[disk.device] = disk

    async def scan(self, *, routine: bool = False, skipped: Container[str] = ()) -> list[Disk]:
        """Every disk with its last answer; all are read again but those that have not answered yet. A `routine` scan
        reads only the label of a known disk, and lists the disks only after the kernel has reported a change.
        Until such a change, it does not read the `skipped` devices."""
        self._scans += 1
        thorough, generation = not routine or not self._scans % THOROUGH_EVERY, device_generation()
        # udev may finish its work on a device only after the first listing.
        self.is_same = not thorough and self._generations == (generation, generation)
        if not self.is_same:
            self._listed = await self.listed()
        listed, self._generations = self._listed, (self._generations[1], generation)
        self._answers = {each.device: self._answers[each.device] for each in listed if each.device in self._answers}
        idle = [
            each
            for each in listed
            if each.device not in self._reading and not (self.is_same and each.device in skipped)
        ]
        await asyncio.gather(
            *map(partial(self._read, thorough=thorough), idle[: max(0, SILENT_MAX - len(self._reading))])
        )
        self.unread = any(each.device in self._reading and each.device not in self._answers for each in listed)
        known = self._answers.keys() | self._reading
        return one_of_each(self._known(each) for each in listed if each.device in known)

    def _known(self, listed: Disk) -> Disk:
        answer = self._answers.get(listed.device)
        if not listed.wwid or (answer is not None and answer.wwid == listed.wwid):
            return answer or listed
        silent = NotDelivered(
            "no answer yet, so it is not known whether it holds a volume",
            device=listed.device,
            operation="read label",
            next_action="check its path and its target; if it is not needed, remove it from this node",
        )
        return replace(listed, label=silent)

    async def _read(self, listed: Disk, *, thorough: bool) -> None:
        async with self._turns:
            device, known = listed.device, self._answers.get(listed.device)
            look = partial(look_at, device)
            if known and not thorough and (known.wwid, known.size_bytes) == (listed.wwid, listed.size_bytes):
                look = partial(look_again, known)
            answer = in_pool(look)
            self._reading.add(device)
            answer.add_done_callback(partial(self._answered, device))
            await asyncio.wait({answer}, timeout=ANSWER_S)
            if not answer.done() and device not in self._answers:
                answer.add_done_callback(lambda _: self.late())

    def _answered(self, device: str, answer: asyncio.Future[Disk]) -> None:
        self._reading.discard(device)
        if answer.cancelled() or isinstance(answer.exception(), OSError):
            self._answers.pop(device, None)  # it is gone
        else:
            self._answers[device] = answer.result()
