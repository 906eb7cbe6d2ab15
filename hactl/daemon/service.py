"""Runs the parts of hactld, from the adoption of the served volumes until SIGTERM.

When hactld stops, nothing that this node serves stops: node watch keeps the gates for a while, and the next hactld
adopts what it finds.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal

from hactl.api.server import Api
from hactl.cluster.limits import REPEAT_S
from hactl.cluster.placement.succession import BEAT_MS
from hactl.daemon.parts import DaemonParts
from hactl.daemon.relief import ReliefDriver
from hactl.daemon.schedule import add_node_jobs, run_configured_jobs
from hactl.errors import HaError
from hactl.volume.upkeep.nvme_notices import NvmeNotices
from nodewatch._host import NOTICE, notify_systemd

_log = logging.getLogger(__name__)

BEAT_S = BEAT_MS / 1000
REACT_REST_FACTOR = 10
"""While volumes start, reports and decisions rest for this multiple of the time that they take."""
NOTICE_EVERY_S = 3.0
"""To systemd, which waits ten times as long (WATCHDOG_S)."""


class Hactld:
    def __init__(self, parts: DaemonParts) -> None:
        self.parts, self.node = parts, parts.node
        self._relief = ReliefDriver(parts.node)

    async def _close(self) -> None:
        self.node.nodewatch.close()  # first: what follows may take time, and node watch waits for the next hactld
        self.node.jobs.close()
        await self.parts.preflights.close()
        self.node.fencer.close()
        self.node.volumes.close()
        self.parts.witness.close()

    async def run(self) -> None:
        """Until SIGTERM. Raises HaError if node watch goes away, or cannot be reached, or the API's socket is taken."""
        node, loop = self.node, asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def end(failure: str = "") -> None:
            if ended.done():
                return
            if failure:
                _log.warning("%s; hactld restarts", failure)
                ended.set_exception(HaError(failure))
            else:
                ended.set_result(None)

        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, end)
        # Without node watch there is no lease and no leader. The next hactld adopts what is served.
        node.nodewatch.on_lost = lambda: end("hactl-nodewatch closed the connection")
        await node.connect(self.parts.paths.boot / "nodewatch.sock")
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._close)
            # An exception in `_beat`, `_react`, `_repeat`, the sweep or `volumes.watch` may leave a state machine or
            # the leader's plan half changed, so it ends hactld. The others continue with their next attempt.
            tasks = [loop.create_task(self._beat())]  # from the first moment: what follows may take time
            tasks.append(loop.create_task(node.volumes.sweep.run()))
            # Before the first report: what is not reported counts as not held. No disk is waited for.
            await node.volumes.adopt()
            await node.gate.shut_orphans(list(node.view.gates), node.volumes.seen)
            if node.records.held().keys() - node.volumes.seen.keys():
                # A node watch that was killed may have left the address open, and the present one does not know of it:
                # its lease is not renewed, and the kernel blocks the address when that lease ends.
                await asyncio.sleep(node.config.cluster.timing.lease_ms / 1000)
            tasks += [loop.create_task(work) for work in (self._react(), self._repeat(), node.state_check.watch())]
            await asyncio.gather(node.volumes.scan(), self._load_expected())
            router = self.parts.router
            api = Api(dict.fromkeys(router.kinds.values(), router.answer), self.parts.handlers.streams())
            server = await api.listen(self.parts.paths.boot / "hactl.sock")
            stack.callback(server.close)
            notices = NvmeNotices(node.volumes.running)
            notices.open()
            stack.callback(notices.close)
            _log.log(NOTICE, "hactld of %s is up, cluster %s", node.config.me, node.config.cluster.name)
            node.background.start(node.directives.reserve())
            add_node_jobs(self.parts)
            node.jobs.open()
            tasks += [loop.create_task(work) for work in (node.volumes.watch(), run_configured_jobs(self.parts))]
            if self.parts.witness.luns:
                tasks.append(loop.create_task(self.parts.witness.watch()))
            done, _ = await asyncio.wait([ended, *tasks], return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
            for first in done:
                first.result()

    async def _load_expected(self) -> None:
        """Does not raise, because hactld must start without it. `schedule.py` tries again."""
        with contextlib.suppress(HaError, OSError):
            await self.node.expected.load()

    async def _beat(self) -> None:
        """The notices go by the clock, because the beats of an overloaded host come late."""
        due_s = 0.0
        while True:
            if (now_s := self.node.clock.monotonic_s()) >= due_s:
                notify_systemd("WATCHDOG=1")
                due_s = now_s + NOTICE_EVERY_S
            self.parts.keepalive.beat()
            for runtime in self.node.volumes.running():
                runtime.beat()
            await asyncio.sleep(BEAT_S)

    async def _react(self) -> None:
        """One pass for a burst of changes. A pass reports all volumes, so with many of them it must leave time for
        their steps."""
        now_s = self.node.clock.monotonic_s
        while True:
            await self.node.dirty.wait()
            self.node.dirty.clear()
            began_s = now_s()
            self.node.react()
            self._relief.consider()
            if self.node.volumes.node.turns.busy and (took_s := now_s() - began_s):
                await asyncio.sleep(min(took_s * REACT_REST_FACTOR, BEAT_S))

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(REPEAT_S)
            self.node.repeat()
            self._relief.consider()
