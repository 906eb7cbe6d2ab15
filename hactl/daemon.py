"""hactld: the process, which builds a `Node` and its API and connects them.

When it stops, nothing that this node serves stops: node watch keeps the gates for a while, and the next hactld adopts
what it finds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import logging
import os
import signal
import stat
import sys
import time
import traceback
import uuid
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from fs._imports import defer_initialization

if __name__ == "__main__":
    defer_initialization("pyroute2")

from fencing.devices._disk import RawDisk
from fs.address._floating_ip import watch_links
from fs.mount._file_system import own_io, udev_pauses
from hactl.api.drivers.backups import START_EVERY_S, BackupDriver
from hactl.api.drivers.commands import RelayedCommands
from hactl.api.drivers.luns import ChangeDriver
from hactl.api.drivers.notifications.driver import Notifier
from hactl.api.drivers.notifications.survey import ProblemSurvey
from hactl.api.drivers.reboots import RebootDriver
from hactl.api.errands import Errands, systemctl
from hactl.api.handlers import Handlers
from hactl.api.recent_log import RecentLog
from hactl.api.routing import Router
from hactl.api.server import Api
from hactl.background import Background
from hactl.cluster.config_changes.agreement import Changes
from hactl.cluster.freshness import Freshness
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.history.store import BOOT, TAKEOVER, History
from hactl.cluster.leader import Leader
from hactl.cluster.members import MemberReports
from hactl.cluster.messages import REPEAT_S
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.requests import Messenger
from hactl.cluster.updates import Updates
from hactl.cluster.witness import RECORD, Witness
from hactl.config.directives import Directives
from hactl.config.files import ConfigFile
from hactl.config.settings import Config, Paths, load
from hactl.config.storage_orders import is_move_due, removed_volumes
from hactl.errors import HaError
from hactl.file_thread import FileThread
from hactl.node import Node
from hactl.protocol.placement import MoveVolume
from hactl.storage_checks.exerciser import Exerciser
from hactl.storage_checks.local_disks.watch import CHECK_DISKS_S, LocalDiskWatch
from hactl.storage_checks.relay import COMMAND as PREFLIGHT
from hactl.storage_checks.relay import PreflightRelay
from hactl.storage_checks.results import PreflightResults
from hactl.volume.health.expected import ExpectedVolumes
from hactl.volume.health.helper_check import CHECK_HELPERS_S, HelperCheck
from hactl.volume.health.state_check import StateCheck
from hactl.volume.inventory import Inventory
from hactl.volume.local import NodeContext
from hactl.volume.record import Records
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.turns import Turns
from hactl.volume.storage.io_timeouts import disk_slack_ms
from hactl.volume.storage.local_disks._backing import Backing
from hactl.volume.storage.local_disks.service import ADDRESSES_S, LocalDisks
from hactl.volume.storage.mirror._timeouts import restore_timeouts
from hactl.volume.timeline import HostClock
from hactl.volume.upkeep.clients import LOOK_EVERY_S, Clients, agents
from hactl.volume.upkeep.nvme_notices import NvmeNotices
from hactl.volume.upkeep.polling import POLL_EVERY_S, PathWatch
from nodewatch._host import NOTICE, notify_systemd, start_logging
from nodewatch.ipc._client import NodeWatchClient, NodeWatchUnreachable

_log = logging.getLogger("hactl.daemon")  # `__name__` is "__main__" here

BEAT_S = 0.5
WATCHDOG_S = 30
"""systemd kills a hactld that is silent for so long. Until its modules are imported, the unit's longer limit holds."""
REACT_REST_FACTOR = 10
"""While volumes start, reports and decisions rest for this multiple of the time that they take."""
NOTICE_EVERY_S = 3.0
"""To systemd, which waits ten times as long (WATCHDOG_S)."""
CHECK_AGENTS_S = 600.0
EXCHANGE_S = 2.0
STORE_EVERY_S = 0.2
COUNT_PATHS_S = 10.0
PROBLEMS_S = 10.0
SWITCH_INTERVAL_S = 0.1
"""Each thread that waits for the interpreter lock wakes up this often. With Python's 5 ms, the threads of many volumes
use a slow CPU up once they all wait, and then keep each other waiting. Every system call passes the lock on sooner."""
NOT_NEEDED = 69
"""Exit status on a node that only votes: hactld.service takes it for success, and does not restart hactld."""


class Hactld:
    def __init__(self, config: Config, paths: Paths, clock: HostClock, recent_log: RecentLog) -> None:
        """Raises HaError for a configuration that cannot be used on this host.

        The node and the router are built from parts that call them back. Those callbacks are lambdas, which look the
        receiver up when they are called."""
        self._paths = paths
        self._boot_noted = False
        self._files = FileThread()
        nodewatch, background, takeovers = NodeWatchClient(), Background(), TakeoverCounts()
        messenger = Messenger(
            me=config.me,
            nodewatch=nodewatch,
            receive=lambda sender, message: self.node.on_message(sender, message),
            carry_out=lambda request: self.router.carry_out(request),
            background=background,
        )
        self.node: Node = self._build_node(config, clock, messenger, takeovers)
        self.router: Router = self._build_router(messenger)
        self._change_driver = ChangeDriver(node=self.node, router=self.router)
        self._witness = Witness(
            config=config,
            records=self.node.records,
            tell=nodewatch.witness,
            devices=lambda: self.node.volumes.node.devices,
            background=background,
            changed=self.node.changed,
        )
        self._settings_changed = asyncio.Event()
        self.handlers = Handlers(
            node=self.node,
            router=self.router,
            witness=self._witness,
            exerciser=self._build_exerciser(),
            takeovers=takeovers,
            recent_log=recent_log,
        )
        self._reboot_driver = RebootDriver(node=self.node, state=self.handlers.state, systemctl=systemctl)
        nodewatch.on_view = self.node.on_view
        nodewatch.on_message = messenger.take
        nodewatch.on_witness = self._witness.on_order

    def _build_node(self, config: Config, clock: HostClock, messenger: Messenger, takeovers: TakeoverCounts) -> Node:
        def changed() -> None:
            self.node.changed()

        paths, cluster, boot = self._paths, config.cluster, uuid.uuid4().hex[:12]
        nodewatch, background, send = messenger.nodewatch, messenger.background, messenger.send
        records = Records(paths.stable, paths.boot)
        history = History(paths.stable / "cluster-history.jsonl", self._files, paths.stable / "history.jsonl")
        replica = HistoryReplica(history=history, send=send, unix_ms=clock.unix_ms, count=takeovers.add)
        gate = GateKeeper(nodewatch, wait_s=cluster.timing.lease_ms / 1000 * 2)
        fencer = Fencer(
            config=cluster.fencing,
            reset_after_ms=cluster.timing.reset_after_ms if cluster.watchdog_fences else None,
            now_ms=clock.now_ms,
            background=background,
            changed=changed,
        )
        directives = Directives(paths.stable / "directives.json", self._files, self._directed)
        files = ConfigFile(config, paths.config, paths.stable)
        context = NodeContext(
            config=config,
            records=records,
            gate=gate,
            clock=clock,
            changed=changed,
            stepped=lambda: self.node.stepped(),
            finished=lambda takeover: replica.record(TAKEOVER, takeover.as_json()),
            forbid=lambda volume, step: self.node.veto_reason(volume, step),
            all_read_labels=lambda label_format: self.node.all_read_labels(label_format),
            other_links=lambda volume: self.node.other_links(volume),
            link_count=lambda: len(self.node.volumes.seen) * len(self.node.view.nodes),
            background=background,
            is_own_disk=lambda wwid: self.node.local_disks.is_own(wwid),
            is_arriving=lambda wwid: self.node.local_disks.is_arriving(wwid),
            uses_local_disks=lambda: self.node.local_disks.is_server(),
            writes_ended=lambda wwid: self.router.writes_ended(wwid),
            is_move_due=lambda volume_uuid, epoch: is_move_due(directives.known, volume_uuid, epoch),
            is_removed=lambda volume_uuid: volume_uuid in removed_volumes(directives.known),
            turns=make_turns(),
        )
        return Node(
            config=config,
            clock=clock,
            boot=boot,
            host_boot=boot_id()[:13],
            nodewatch=nodewatch,
            background=background,
            records=records,
            state_check=StateCheck(records, changed, self._record_names),
            helper_check=HelperCheck(changed),
            expected=ExpectedVolumes(records, self._files),
            gate=gate,
            volumes=Inventory(context, found=lambda name, runtime: self.node.on_volume_found(name, runtime)),
            history=history,
            replica=replica,
            members=MemberReports(me=config.me, overdue_ms=cluster.silence_ms),
            updates=Updates(me=config.me, boot=boot, send=send, nodes=lambda: self.node.view.nodes),
            freshness=Freshness(cluster.silence_ms),
            fencer=fencer,
            leader=Leader(
                revoke=nodewatch.revoke,
                restore=lambda name: self.node.restore(name),
                send=lambda assign: self.node.send_assign(assign),
                fencer=fencer,
                directives=directives,
            ),
            changes=Changes(
                files=files, watch=nodewatch, send=send, taken=self._configured, facts=lambda: self.node.facts()
            ),
            directives=directives,
            disk_watch=LocalDiskWatch(
                me=config.me,
                disks=lambda: self.node.local_disks.known().values(),
                should_answer=lambda disk: self.node.is_offered(disk),
                data_bytes=lambda: {
                    wwid: seen.label.data_bytes for seen in self.node.volumes.seen.values() for wwid in seen.label.wwids
                },
                changed=lambda: self.node.dirty.set(),
            ),
            local_disks=LocalDisks(
                config=lambda: self.node.config,
                key=lambda: files.counting_keys()[0],
                directives=directives,
                backing=lambda: Backing(directory=paths.stable / "disks", boot=boot_id()),
                background=background,
                changed=lambda: self.node.dirty.set(),
                rescan=context.scan_due.set,
                held=lambda: self.node.held_labels(),
            ),
        )

    def _directed(self) -> None:
        self.node.changed()
        self.node.local_disks.on_directives()
        self._change_driver.due.set()
        self._reboot_driver.due.set()
        self.router.notifier.due.set()

    def _record_names(self) -> list[str]:
        return [*self.node.volumes.seen, *([RECORD] if self._witness.luns else [])]

    def _build_router(self, messenger: Messenger) -> Router:
        node, config = self.node, self.node.config
        return Router(
            node=node,
            messenger=messenger,
            clients=Clients(volumes=node.volumes.seen),
            errands=Errands(config=self._paths.config),
            commands=RelayedCommands(config=self._paths.config),
            backups=BackupDriver(node=node, systemctl=systemctl),
            notifier=Notifier(
                node=node, messenger=messenger, survey=ProblemSurvey(node), state=lambda: self.handlers.state()
            ),
            preflights=PreflightRelay(
                me=config.me,
                argv=(*PREFLIGHT, "--tag", str(config.identity.tag), "--node", str(config.number)),
                results=PreflightResults(self._paths.stable),
                now_s=node.clock.monotonic_s,
            ),
        )

    def _build_exerciser(self) -> Exerciser | None:
        node = self.node
        if node.config.cluster.exercise is None:
            return None
        return Exerciser(
            config=node.config.cluster.exercise,
            path=self._paths.stable / "exercise.json",
            clock=node.clock,
            files=self._files,
            history=node.history,
            background=node.background,
            move=lambda volume, cause: self.router.place(MoveVolume(volume=volume, cause=cause)).target,
            leading=lambda: (node.facts(), node.leader.plan) if node.leads else None,
            standing_by=node.volumes.standing_by,
        )

    def _configured(self, config: Config) -> None:
        """Applies a new version of the configuration."""
        timing, before = config.cluster.timing, self.node.config
        if (config.cluster.fencing, config.cluster.exercise) != (before.cluster.fencing, before.cluster.exercise):
            self._settings_changed.set()
        if config.metrics_address != before.metrics_address:
            self.node.background.start(self._restart_metrics())
        self.node.members.overdue_ms = self.node.freshness.silence_ms = config.cluster.silence_ms
        self.node.gate.wait_s = timing.lease_ms / 1000 * 2
        for volume in self.node.volumes.seen.values():
            runtime, slack_ms = volume.runtime, disk_slack_ms(volume.label, timing)
            runtime.machine = replace(runtime.machine, fence_early_ms=timing.fence_early_ms, disk_slack_ms=slack_ms)
        self.node.fencer.config = config.cluster.fencing
        self.node.config = self.node.volumes.node.config = self._witness.config = config

    async def _restart_metrics(self) -> None:
        with self.node.background.attempt("restarting hactl-metrics"):
            await systemctl("restart", "hactl-metrics.service")

    async def _run_configured_work(self) -> None:
        """Runs the work that `[fencing]` and `[exercise]` ask for, and starts it again when they change."""
        node, repeat = self.node, self.node.background.repeat
        while True:
            work = [self.handlers.exerciser.run()] if self.handlers.exerciser else []
            if agents(node.config.cluster):
                work.append(repeat("checking the fence agents", node.fencer.check_agents, CHECK_AGENTS_S))
                work.append(repeat("checking for dead clients", self.router.clients.find_dead, LOOK_EVERY_S))
            await node.background.run_until(self._settings_changed, work)
            self.handlers.exerciser = None
            with node.background.attempt("scheduling the exercise"):
                self.handlers.exerciser = self._build_exerciser()

    async def _close(self) -> None:
        self.node.nodewatch.close()  # first: what follows may take time, and node watch waits for the next hactld
        await self.router.preflights.close()
        self.node.fencer.close()
        self.node.volumes.close()
        self._witness.close()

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
        await node.connect(self._paths.boot / "nodewatch.sock")
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._close)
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
            server = await Api(self.handlers.verbs(), self.handlers.streams()).listen(self._paths.boot / "hactl.sock")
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
        if await self._files.result(lambda: node.records.note_boot(boot_id())):
            node.replica.record(BOOT, {"node": node.config.me, "cause": ""})
        self._boot_noted = True

    def _optional(self) -> list[Coroutine[Any, Any, None]]:
        node, repeat = self.node, self.node.background.repeat
        node.background.start(node.directives.reserve())
        paths = PathWatch(node.volumes.seen)
        work = [
            node.local_disks.run(),
            self._change_driver.run(),
            self._reboot_driver.run(),
            self.router.notifier.run(),
            repeat("checking the addresses of local disks", node.local_disks.check_addresses, ADDRESSES_S),
            repeat("testing the storage paths", node.disk_watch.check_paths, CHECK_DISKS_S),
            repeat("checking the devices of local disks", node.disk_watch.check_devices, CHECK_DISKS_S),
            repeat("restoring disk paths", paths.bring_back, REPEAT_S),
            repeat("storing the orders of administrators", node.directives.store, STORE_EVERY_S),
            repeat("exchanging the history", lambda: node.replica.catch_up(node.view), EXCHANGE_S),
            repeat("recording the boot of this node", self._record_reboot, EXCHANGE_S),
            repeat("reading the list of started volumes", node.expected.load, COUNT_PATHS_S),
            repeat("reading the timeouts of the disks", paths.follow_timeouts, POLL_EVERY_S),
            repeat("checking the helper programs", node.helper_check.check, CHECK_HELPERS_S),
            repeat("checking the disk paths", paths.count, COUNT_PATHS_S),
            repeat("watching the network interfaces", lambda: watch_links(node.volumes.check_health), REPEAT_S),
            repeat("looking for problems", self.handlers.note_problems, PROBLEMS_S),
            repeat("starting backups", self.router.backups.start_due, START_EVERY_S),
            self._run_configured_work(),
        ]
        if self._witness.luns:
            work.append(self._witness.watch())
        return work

    async def _beat(self) -> None:
        """The notices go by the clock, because the beats of an overloaded host come late."""
        due_s = 0.0
        while True:
            if (now_s := self.node.clock.monotonic_s()) >= due_s:
                notify_systemd("WATCHDOG=1")
                due_s = now_s + NOTICE_EVERY_S
            self.node.beat()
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
            self.router.backups.end_departed()
            self.node.react()
            if self.node.volumes.node.turns.busy and (took_s := now_s() - began_s):
                await asyncio.sleep(min(took_s * REACT_REST_FACTOR, BEAT_S))

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(REPEAT_S)
            self.node.repeat()


def make_turns() -> Turns:
    """One volume more than there are CPUs, because a start also waits for its disk."""
    return Turns(1 + len(os.sched_getaffinity(0)), time.process_time)


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text()


def extend_priority_to_session() -> None:
    """With autogroups, as on Debian and Ubuntu, the unit's Nice= ranks only the threads within hactld's session. The
    session itself has a nice value of its own (sched(7))."""
    if os.getsid(0) == os.getpid():
        with contextlib.suppress(OSError):  # The kernel has no autogroups, or hactld may not raise its priority.
            Path("/proc/self/autogroup").write_text(str(os.getpriority(os.PRIO_PROCESS, 0)))


def main() -> None:
    """`python -m hactl.daemon --config FILE`: exit code 2 for a configuration that is refused, `NOT_NEEDED` on a node
    that only votes."""
    parser = argparse.ArgumentParser(prog="hactld", description="hactl's recovery controller")
    parser.add_argument("--config", type=Path, default=Paths.config)
    for name in ("stable", "boot"):  # Options of release e040837.
        parser.add_argument(f"--{name}", type=Path, default=getattr(Paths, name), help=argparse.SUPPRESS)
    paths = Paths(**vars(parser.parse_args()))
    notify_systemd(f"WATCHDOG_USEC={WATCHDOG_S * 1_000_000}")
    try:
        config = load(paths.config, paths.stable)
    except HaError as wrong:
        print(f"hactld: {wrong}", file=sys.stderr)
        raise SystemExit(2) from wrong
    if config.me in config.votes_only:
        print(f"hactld: {config.me} only votes (votes_only): it needs only hactl-nodewatch", file=sys.stderr)
        raise SystemExit(NOT_NEEDED)
    clock = HostClock(monotonic_s=time.monotonic, unix_ms=lambda: time.time() * 1000, pause_s=time.sleep)
    start_logging("hactld", "hactl")
    logging.getLogger("hactl").addHandler(recent_log := RecentLog())
    extend_priority_to_session()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    restore_timeouts()
    RawDisk.around_io = own_io
    gc.collect()
    gc.freeze()  # else a full collection walks all modules, for tens of milliseconds, also in a takeover
    asyncio.run(run_process(lambda: Hactld(config, paths, clock, recent_log).run()))


async def run_process(run: Callable[[], Coroutine[Any, Any, None]]) -> NoReturn:
    """Ends the process itself: Python would first wait for every thread, even for one that a silent disk blocks."""
    status = 1
    try:
        with udev_pauses():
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
