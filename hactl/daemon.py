"""hactld: the process around a `Node`. When it stops, nothing that this node serves stops: node watch keeps the gates
for a while, and the next hactld adopts what it finds."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import itertools
import logging
import os
import signal
import stat
import sys
import time
import traceback
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, NoReturn

from fencing.devices._disk import RawDisk
from fs.health._link_events import watch_links
from fs.mount._io_stats import own_io
from hactl.api.handlers import Handlers
from hactl.api.recent_log import RecentLog
from hactl.cluster.history.store import BOOT
from hactl.cluster.messages import REPEAT_S
from hactl.config.settings import Config, Paths, load
from hactl.errors import HaError
from hactl.node import Node
from hactl.volume.clients import LOOK_EVERY_S, agents
from hactl.volume.health.upkeep import PathWatch
from hactl.volume.storage.nvme_notices import NvmeNotices
from hactl.volume.timeline import HostClock
from nodewatch._host import NOTICE, notify_systemd, start_logging
from nodewatch.ipc._client import NodeWatchUnreachable

_log = logging.getLogger("hactl.daemon")  # `__name__` is "__main__" here

BEAT_S = 0.5
BEATS_PER_NOTICE = 6
"""To systemd, which waits ten times as long (WatchdogSec)."""
CHECK_AGENTS_S = 600.0
EXCHANGE_S = 2.0
COUNT_PATHS_S = 10.0
NOT_NEEDED = 69
"""Exit status on a node that only votes: hactld.service takes it for success, and does not restart hactld."""


class Hactld:
    def __init__(self, config: Config, paths: Paths, clock: HostClock, recent_log: RecentLog) -> None:
        self.node = Node(config, paths, clock)
        self._recent_log = recent_log
        self._paths = paths
        self._boot_noted = False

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
        node.nodewatch.on_lost = lambda: end("node watch closed the connection")
        await node.connect(self._paths.boot / "nodewatch.sock")
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(node.close)
            # An exception in `_beat`, `_react`, `_repeat` or `volumes.watch` may leave a state machine or the leader's
            # plan half changed, so it ends hactld. The others continue with their next attempt (`background.py`).
            tasks = [loop.create_task(self._beat())]  # from the first moment: what follows may take time
            # Before the first report: what is not reported counts as not held. No disk is waited for.
            await node.volumes.adopt()
            await node.gate.shut_orphans(list(node.view.gates), node.volumes.seen)
            if node.records.held().keys() - node.volumes.seen.keys():
                # A node watch that was killed may have left the address open, and the present one does not know of it:
                # nobody renews it, and the kernel shuts it when the old lease ends.
                await asyncio.sleep(node.config.cluster.timing.lease_ms / 1000)
            tasks += [loop.create_task(work) for work in (self._react(), self._repeat(), node.state_check.watch())]
            await asyncio.gather(node.volumes.scan(), self._load_expected())
            server = await Handlers(node, self._recent_log).listen(self._paths.boot / "hactl.sock")
            stack.callback(server.close)
            notices = NvmeNotices(node.volumes.running)
            notices.open()
            stack.callback(notices.close)
            _log.log(NOTICE, "hactld of %s is up, cluster %s", node.config.me, node.config.cluster.name)
            tasks += [loop.create_task(work) for work in (node.volumes.watch(), *self._optional())]
            done, _ = await asyncio.wait([ended, *tasks], return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
            for first in done:
                first.result()

    async def _load_expected(self) -> None:
        """Does not raise, because hactld must start without it. `_optional` tries again."""
        with contextlib.suppress(HaError, OSError):
            await self.node.expected.load()

    async def _record_reboot(self) -> None:
        """Waits for a leader, so that the entry is numbered after those that the other nodes have made."""
        node = self.node
        if self._boot_noted or node.view.leader is None:
            return
        await asyncio.sleep(EXCHANGE_S)
        if await node.files.result(lambda: node.records.note_boot(boot_id())):
            node.replica.record(BOOT, {"node": node.config.me, "cause": ""})
        self._boot_noted = True

    def _optional(self) -> list[Coroutine[Any, Any, None]]:
        node, repeat = self.node, self.node.background.repeat
        paths = PathWatch(node.volumes.seen)
        work = [
            repeat("bringing paths back", paths.bring_back, REPEAT_S),
            repeat("exchanging the history", lambda: node.replica.catch_up(node.view), EXCHANGE_S),
            repeat("recording the boot of this node", self._record_reboot, EXCHANGE_S),
            repeat("reading the list of started volumes", node.expected.load, COUNT_PATHS_S),
            repeat("looking at the paths", paths.count, COUNT_PATHS_S),
            repeat("watching the network interfaces", lambda: watch_links(node.volumes.check_health), REPEAT_S),
        ]
        if agents(node.config.cluster):
            work.append(repeat("checking the fence agents", node.fencer.check_agents, CHECK_AGENTS_S))
            work.append(repeat("looking for dead clients", node.clients.find_dead, LOOK_EVERY_S))
        if node.exerciser is not None:
            work.append(node.exerciser.run())
        if node.witness.luns:
            work.append(node.witness.watch())
        return work

    async def _beat(self) -> None:
        for count in itertools.count():
            if count % BEATS_PER_NOTICE == 0:
                notify_systemd("WATCHDOG=1")
            self.node.beat()
            for runtime in self.node.volumes.running():
                runtime.tick()
            await asyncio.sleep(BEAT_S)

    async def _react(self) -> None:
        """One pass for a burst of changes."""
        while True:
            await self.node.dirty.wait()
            self.node.dirty.clear()
            self.node.react()

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(REPEAT_S)
            self.node.repeat()


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text()


def main() -> None:
    """`python -m hactl.daemon --config FILE`: exit code 2 for a configuration that is refused, `NOT_NEEDED` on a node
    that only votes."""
    parser = argparse.ArgumentParser(prog="hactld", description="hactl's recovery controller")
    parser.add_argument("--config", type=Path, default=Paths.config)
    for name in ("stable", "boot"):  # Options of release e040837.
        parser.add_argument(f"--{name}", type=Path, default=getattr(Paths, name), help=argparse.SUPPRESS)
    paths = Paths(**vars(parser.parse_args()))
    try:
        config = load(paths.config)
    except HaError as wrong:
        print(f"hactld: {wrong}", file=sys.stderr)
        raise SystemExit(2) from wrong
    if config.me in config.votes_only:
        print(f"hactld: {config.me} only votes (votes_only): it needs only hactl-nodewatch", file=sys.stderr)
        raise SystemExit(NOT_NEEDED)
    clock = HostClock(monotonic_s=time.monotonic, unix_ms=lambda: time.time() * 1000, pause_s=time.sleep)
    start_logging("hactld", "hactl")
    logging.getLogger("hactl").addHandler(recent_log := RecentLog())
    RawDisk.around_io = own_io
    gc.collect()
    gc.freeze()  # else a full collection walks all modules, for tens of milliseconds, also in a takeover
    asyncio.run(run_process(lambda: Hactld(config, paths, clock, recent_log).run()))


async def run_process(run: Callable[[], Coroutine[Any, Any, None]]) -> NoReturn:
    """Ends the process itself: Python would first wait for every thread, even for one that a silent disk blocks."""
    status = 1
    try:
        await run()
        status = 0
    except (HaError, NodeWatchUnreachable) as failed:
        print(f"hactld: {failed}", file=sys.stderr)
    except Exception:
        traceback.print_exc()
    sys.stdout.flush()
    close_sockets()
    os._exit(status)


def close_sockets() -> None:
    """A thread that waits for a silent disk keeps the process, and all that it has open, after its end. Without sockets
    that does no harm: node watch waits for the next hactld, which finds its ports free."""
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if stat.S_ISSOCK(os.fstat(int(name)).st_mode):
                os.close(int(name))


if __name__ == "__main__":
    main()
