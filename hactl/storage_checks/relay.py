"""Carries the actions of a preflight from the command on one node to the process that tests the device on another.

    hactl preflight --> hactld here --RunTrial--> hactld there --> python -m fencing.preflight._session

A node runs one preflight at a time. hactld itself touches no device here.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from hactl.background import in_pool
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.handling import handler
from hactl.protocol.nodes import RunTrial
from hactl.storage_checks.results import PreflightResult, PreflightResults

_log = logging.getLogger(__name__)

IDLE_S = 30.0
"""A session without a request for so long was abandoned: another preflight may take its place."""
END_S = 20.0
LINE_BYTES_MAX = 1 << 20
COMMAND = (sys.executable, "-m", "fencing.preflight._session")
FACTS_S = 15.0
HOST_FACTS = "host-facts"
"""The facts of `hactl doctor`."""
MOVE_BLOCKERS = "move-blockers"
"""What keeps the node's volumes busy."""
DELETED_FILES = "deleted-files"
"""The deleted files that the clients of one volume have open."""
TEST_LINKS = "test-links"
"""Sends packets from the links of the node's volumes."""
JOURNALS = "journals"
"""The node's part of `hactl report`."""
MEASURE_DISK = "measure-disk"
"""The kernel asks the device behind one of the node's legs for its size."""
PROGRAMS = {
    HOST_FACTS: ("hactl.doctor._host", [], "devices"),
    MOVE_BLOCKERS: ("hactl.doctor._blockers", [], "devices"),
    DELETED_FILES: ("hactl.doctor._deleted_files", ["volume"], "open files"),
    TEST_LINKS: ("hactl.doctor._reach", ["tests"], "links"),
    JOURNALS: ("hactl.doctor._journal", ["since"], "journals"),
    MEASURE_DISK: ("hactl.local_disks._measure", ["wwid"], "devices"),
}
"""These actions need no session. Each has a module that prints JSON, the names of its arguments, and its subject."""


def trial(
    session: str, node: str, act: str, wwid: str, args: Mapping[str, str], timeout_s: float
) -> Mapping[str, object]:
    """Has hactld carry one action of a command to a node. Raises RequestRefused if it failed there."""
    return call(RunTrial(node=node, session=session, act=act, wwid=wwid, args=args, timeout_s=timeout_s))


class PreflightProcess:
    """The process of one session on this node. It carries out one action after the other, and undoes its changes when
    its input ends."""

    def __init__(self, session: str, process: Process) -> None:
        assert process.stdin is not None and process.stdout is not None
        self.session = session
        self.ended = False
        self._process = process
        self._input, self._output = process.stdin, process.stdout
        self._turn = asyncio.Lock()

    async def run(self, request: RunTrial) -> dict[str, object]:
        """Raises RequestRefused if the action failed, HaError if the process ended."""
        line = {"ident": request.session, "act": request.act, "wwid": request.wwid, "args": request.args}
        async with self._turn:
            try:
                self._input.write(json.dumps(line).encode() + b"\n")
                await self._input.drain()
                body = json.loads(await self._output.readline())
            except (ConnectionError, ValueError):  # no line, or an endless one
                self.ended = True
                raise HaError("the preflight process exited") from None
        if "error" in body:
            raise RequestRefused(str(body["error"]))
        return dict(body["ok"])

    async def end(self) -> bool:
        """False if the process does not end: a device hangs it."""
        self._input.close()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._process.wait(), END_S)
        return self._process.returncode is not None


@dataclass(slots=True, kw_only=True)
class PreflightRelay:
    """This node's part in preflights. Runs on the event loop, and never blocks. `argv`: COMMAND and its options."""

    me: str
    argv: Sequence[str]
    results: PreflightResults
    now_s: Callable[[], float]
    actions: dict[str, Callable[[str, Mapping[str, str]], Awaitable[dict[str, object]]]] = field(default_factory=dict)
    """Further actions without a session. Each gets its name and its arguments."""
    _process: PreflightProcess | None = None
    _used_s: float = 0.0
    """When the process last began or ended an action."""

    @handler
    async def carry_out(self, request: RunTrial) -> dict[str, object]:
        """Raises HaError or OSError."""
        if request.act in self.actions:
            return await self.actions[request.act](request.act, request.args)
        if request.act == "begin":
            return await self._begin(request.session)
        if request.act in PROGRAMS:
            return await examine_here(request.act, {"wwid": request.wwid, **request.args})
        if request.act == "keep-result":
            result = PreflightResult.parse(request.args)
            kept = await in_pool(self.results.keep, result)
            return {"risk": kept.risk}
        process = self._process
        if process is None or process.session != request.session or process.ended:
            raise RequestRefused(f"this preflight is not running on {self.me}")
        if request.act == "end":
            await self.close()
            return {}
        self._used_s = self.now_s()
        try:
            return await process.run(request)
        finally:
            self._used_s = self.now_s()

    async def _begin(self, session: str) -> dict[str, object]:
        if self._process is not None and not self._process.ended and self._process.session != session:
            if self.now_s() - self._used_s < IDLE_S:
                raise RequestRefused(f"another preflight is running on {self.me}")
            await self.close()
        process = await asyncio.create_subprocess_exec(*self.argv, stdin=PIPE, stdout=PIPE, limit=LINE_BYTES_MAX)
        self._process, self._used_s = PreflightProcess(session, process), self.now_s()
        _log.info("preflight %s started", session)
        return {}

    async def close(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            ended = await process.end()
            outcome = "ended" if ended else "does not exit: its process is blocked on a device"
            _log.info("preflight %s %s", process.session, outcome)


async def examine_here(act: str, args: Mapping[str, str]) -> dict[str, object]:
    """Runs one of the `PROGRAMS`. Raises HaError if it fails or hangs."""
    module, names, what = PROGRAMS[act]
    words = [args.get(name, "") for name in names]
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", module, *words, stdout=PIPE, stderr=PIPE)
    try:
        output, errors = await asyncio.wait_for(process.communicate(), FACTS_S)
    except TimeoutError:
        process.kill()
        raise HaError(f"its {what} could not be examined within {FACTS_S:g} s: one of them hangs") from None
    if process.returncode:
        raise HaError(f"its {what} cannot be examined: {errors.decode(errors='replace').strip()[-200:]}")
    return dict(json.loads(output))
