"""The witness's LUNs on this node: claims, checks and reads for node watch, which does not know disks.

`nodewatch/witness/rules.py` decides when, `fencing/acquisition/witness.py` knows how. Each LUN has a thread of its own,
so one that hangs delays neither another nor the event loop. What is not answered in time is not reported: without a
fresh acknowledgement a lease ends by itself.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Protocol, TypeVar

from fencing.acquisition.witness import NOBODY, Standing, holds, may_take, survey, take, tally
from fencing.devices._disk import open_lun
from fencing.errors import LostRace
from fencing.model import Key, ReservationState
from fencing.port import Lun
from hactl.background import Background
from hactl.config.review import misspelled_wwid
from hactl.config.settings import Config
from hactl.protocol.codec import decode
from hactl.protocol.status import WitnessLunStatus, WitnessStatus
from nodewatch._host import clock_ms
from nodewatch.ipc.view import WitnessView

_log = logging.getLogger(__name__)

T = TypeVar("T")
READ_S = 5.0
CHECK_S = 0.15
ANSWER_S = 1.0
"""How long a claim waits for a LUN. Node watch asks again, so a slow disk only costs time."""
AHEAD = 16
"""How many epochs are reserved ahead."""
RECORD = "witness.luns"
"""The name of the durable floor of epochs; no volume can have it."""
NOT_READ = "not read yet"


class EpochRecords(Protocol):
    """The highest epochs that this node began to use, on stable storage (`volume/record.py`)."""

    def floor(self, name: str, /) -> int: ...

    def intend(self, name: str, epoch: int, /) -> None: ...


@dataclass(slots=True)
class WitnessLun:
    """One LUN: opened when it is first needed, and again when its device name changes."""

    wwid: str
    device: str = ""
    lun: Lun | None = None
    busy: bool = False
    why: str = NOT_READ
    """Why it cannot be read; "" = it can."""
    standing: Standing | None = None
    state: ReservationState | None = None
    thread: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "witness"))

    async def run(self, device: str | None, work: Callable[[Lun], T]) -> T:
        """On its thread. TimeoutError when it takes too long; until that work ends, more of it fails at once."""
        if device is None:
            raise OSError(misspelled_wwid(self.wwid) or "this node does not see it")
        if self.busy:
            raise TimeoutError("its last command has not completed yet")
        self.busy = True
        future = asyncio.get_running_loop().run_in_executor(self.thread, self._run, device, work)
        future.add_done_callback(lambda done: done.cancelled() or done.exception())  # It may fail after the timeout.
        return await asyncio.wait_for(asyncio.shield(future), ANSWER_S)

    def _run(self, device: str, work: Callable[[Lun], T]) -> T:
        try:
            return work(self._open(device))
        except OSError:
            self.close()
            raise
        finally:
            self.busy = False

    def _open(self, device: str) -> Lun:
        if self.lun is None or self.device != device:
            self.close()
            lun = open_lun(device)
            if lun.wwid != self.wwid:
                lun.close()
                raise OSError(f"{device} is {lun.wwid} now")
            self.lun, self.device = lun, device
        return self.lun

    def close(self) -> None:
        if self.lun is not None:
            self.lun.close()
            self.lun = None


@dataclass(slots=True, kw_only=True)
class Witness:
    """`tell` sends a message to node watch; `devices` gives the device of each WWID that this node sees."""

    config: Config
    records: EpochRecords
    tell: Callable[[dict[str, object]], None]
    devices: Callable[[], dict[str, str]]
    background: Background
    changed: Callable[[], None]
    luns: list[WitnessLun] = field(init=False)
    _watched: int = 0
    _reserved: int = 0
    _next: int = 1
    _claiming: asyncio.Task[None] | None = None
    _wake: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.luns = [WitnessLun(wwid) for wwid in self.config.cluster.witness]
        if self.luns:
            self._reserved = self.records.floor(RECORD)
            self._next = self._reserved + 1  # an earlier hactld may have used those up to the floor

    def on_order(self, message: dict[str, Any]) -> None:
        """From node watch: `race` (claim the LUNs) or `watch` (check this claim). A new race replaces one in progress,
        for which node watch does not wait any more."""
        if message["t"] == "watch":
            self._watched = message["epoch"]
            self._wake.set()
            return
        if self._claiming is not None:
            self._claiming.cancel()
        work = self._claim(message["id"], message["expected"], forced=message["forced"])
        self._claiming = asyncio.get_running_loop().create_task(work)

    # --- claims ---------------------------------------------------------------------------------------------------

    async def _claim(self, ident: int, expected: dict[str, int], *, forced: bool) -> None:
        """Read all LUNs at once, then take those that may be taken, one after the other."""
        identity = self.config.identity
        standings = await asyncio.gather(*(self._survey(each) for each in self.luns))
        seen = [standing.highest for standing in standings if standing is not None]
        epoch, taken, beaten, why = 0, [], 0, []
        if seen:
            epoch = max(max(seen) + 1, self._next)
            await self._reserve(epoch)
            self._next = epoch + 1
        for each, standing in zip(self.luns, standings, strict=True):
            if standing is None:
                why.append(f"{each.wwid}: {each.why}")
                continue
            try:
                if not may_take(standing, expected.get(each.wwid), identity.node, forced=forced):
                    wanted = expected.get(each.wwid, "nothing")
                    what = f"epoch {standing.epoch} of node {standing.owner}, expected {wanted}"
                    raise LostRace(what, device=each.wwid)
                work = partial(take, standing=standing, identity=identity, epoch=epoch, clock=time.monotonic)
                await each.run(self.devices().get(each.wwid), work)
                taken.append(each.wwid)
            except LostRace as lost:
                beaten += 1
                why.append(str(lost))
            except Exception as wrong:
                why.append(f"{each.wwid}: {wrong or type(wrong).__name__}")
        outcome = tally(len(self.luns), taken=len(taken), lost=beaten)
        text = "; ".join(why)
        _log.info("witness: claim of epoch %s %s%s", epoch, outcome, ": " + text if text else "")
        self.tell({"t": "raced", "id": ident, "outcome": outcome, "epoch": epoch, "claimed": taken, "why": text})
        self.changed()

    async def _reserve(self, epoch: int, more: int = 0) -> None:
        """Epochs are durable here before a device sees them. Some are reserved ahead, so that a claim need not wait for
        this node's own disk, which may be busy just when the cluster is in trouble."""
        if epoch > self._reserved:
            intend = partial(self.records.intend, RECORD, epoch + more)
            await asyncio.get_running_loop().run_in_executor(None, intend)
            self._reserved = epoch + more

    async def _survey(self, each: WitnessLun) -> Standing | None:
        found = await self._ask(
            each, lambda lun: (lun.port.read(), survey(lun, self.config.identity, self.config.numbers))
        )
        each.state, each.standing = found or (each.state, None)
        return each.standing

    async def _ask(self, each: WitnessLun, work: Callable[[Lun], T]) -> T | None:
        """None if it does not answer; `why` says why."""
        try:
            result = await each.run(self.devices().get(each.wwid), work)
        except Exception as wrong:
            # Every message that quotes the reason names the LUN itself.
            each.why = str(wrong).removeprefix(f"{each.wwid}: ") or "it does not answer"
            return None
        each.why = ""
        return result

    # --- checks and reads -----------------------------------------------------------------------------------------

    async def watch(self) -> None:
        """Forever: check the claim in use several times a second, and read all LUNs every few seconds."""
        read_at = 0.0
        while True:
            if self._watched:
                with self.background.attempt("checking the quorum witness"):
                    await self._check(self._watched)
            if time.monotonic() >= read_at:
                with self.background.attempt("reading the quorum witness"):
                    await self._read()
                read_at = time.monotonic() + READ_S
            self._wake.clear()
            pause = CHECK_S if self._watched else max(0.0, read_at - time.monotonic())
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wake.wait(), pause)

    async def _check(self, epoch: int) -> None:
        """The clock is read BEFORE the first command: W3 of `nodewatch/witness/rules.py`."""
        key, began_ms = self.config.identity.key(epoch), clock_ms()
        verdicts = await asyncio.gather(*(self._holds(each, key) for each in self.luns))
        good, bad = verdicts.count(True), verdicts.count(False)
        if epoch == self._watched and 2 * max(good, bad) > len(self.luns):
            self.tell({"t": "held", "epoch": epoch, "at_ms": began_ms, "good": good > bad})

    async def _holds(self, each: WitnessLun, key: Key) -> bool | None:
        """None: no answer."""
        state = await self._ask(each, lambda lun: lun.port.read())
        if state is None:
            return None
        each.state = state
        return holds(state, key)

    async def _read(self) -> None:
        before = self._unreadable()
        standings = await asyncio.gather(*(self._survey(each) for each in self.luns))
        found = {each.wwid: standing for each, standing in zip(self.luns, standings, strict=True) if standing}
        highest = max([self._next, *(standing.highest + 1 for standing in found.values())])
        await self._reserve(highest + AHEAD // 2, more=AHEAD // 2)
        problems = self._unreadable()
        luns = {wwid: [standing.epoch, standing.owner] for wwid, standing in found.items()}
        self.tell({"t": "witness", "luns": luns, "problem": "; ".join(problems)})
        if problems != before:
            for problem in problems:
                _log.info("%s", problem)
            self.changed()

    # --- for `hactl status` ---------------------------------------------------------------------------------------

    def _unreadable(self) -> list[str]:
        return [f"witness LUN {each.wwid}: {each.why}" for each in self.luns if each.why not in ("", NOT_READ)]

    def problems(self, view: WitnessView) -> list[str]:
        problems = self._unreadable()
        if view.get("waits_for"):
            problems.append(f"this node has not claimed the quorum witness: {view['waits_for']}")
        if view.get("state") == "lost":
            what = "this node lost the quorum witness to another node, and serves nothing until it reaches a majority"
            problems.append(f"{what}; if the others are off permanently, run `hactl witness force`")
        return problems

    def show(self, view: WitnessView) -> WitnessStatus:
        """`View.witness`, with what this node sees of each LUN."""
        names = {number: name for name, number in self.config.numbers.items()} | {NOBODY: ""}
        luns = tuple(
            WitnessLunStatus(
                wwid=each.wwid,
                device=self.devices().get(each.wwid, ""),
                reachable=not each.why,
                epoch=each.standing.epoch if each.standing is not None else None,
                claimed_by=names.get(each.standing.owner, "?") if each.standing is not None else None,
                why=each.why,
            )
            for each in self.luns
        )
        return replace(decode(WitnessStatus, {**view, "luns": ()}), luns=luns)

    def close(self) -> None:
        for each in self.luns:
            each.thread.shutdown(wait=False, cancel_futures=True)
