"""Builds a `Node` and its API, and connects them."""

from __future__ import annotations

import asyncio
import os
import time
import uuid
from dataclasses import replace
from pathlib import Path

from hactl.api.drivers.commands import RelayedCommands
from hactl.api.drivers.luns import ChangeDriver
from hactl.api.drivers.reboots import RebootDriver
from hactl.api.errands import Errands, systemctl
from hactl.api.handlers import Handlers
from hactl.api.leading import LeaderCommands, place
from hactl.api.recent_log import RecentLog
from hactl.api.routing import Router
from hactl.api.status.problems import LOCAL_CHECKS
from hactl.background import Background, JobOwner
from hactl.backup.driver import BackupDriver
from hactl.backup.prober import DestinationProber
from hactl.backup.requests import BACKUP_SUBJECT
from hactl.backup.restore.watch import RestoreWatch
from hactl.cluster.config_changes.agreement import Changes
from hactl.cluster.freshness import Freshness
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.history.store import BOOT, TAKEOVER, History
from hactl.cluster.leader import Leader
from hactl.cluster.members import MemberReports
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.releases import Releases
from hactl.cluster.requests import Messenger
from hactl.cluster.updates import Updates
from hactl.cluster.witness import RECORD, Witness
from hactl.config.directive_store import Directives
from hactl.config.files import ConfigFile
from hactl.config.orders import removed_volumes
from hactl.config.settings import Config, Paths
from hactl.config.storage_orders import is_move_due
from hactl.daemon.keepalive import Keepalive
from hactl.file_thread import FileThread
from hactl.local_disks.feature import LocalDiskFeature
from hactl.node import Node
from hactl.notify.driver import Notifier
from hactl.notify.requests import SETTINGS as NOTIFY_SETTINGS
from hactl.notify.survey import ProblemSurvey
from hactl.protocol.placement import MoveVolume
from hactl.reporter import Reporter
from hactl.snapshots.feature import SnapshotFeature
from hactl.storage_checks.exerciser import Exerciser
from hactl.storage_checks.relay import COMMAND as PREFLIGHT
from hactl.storage_checks.relay import PreflightRelay
from hactl.storage_checks.results import PreflightResults
from hactl.usage.feature import UsageFeature
from hactl.volume.health.expected import ExpectedVolumes
from hactl.volume.health.helper_check import HelperCheck
from hactl.volume.health.state_check import StateCheck
from hactl.volume.inventory import Inventory
from hactl.volume.local import LocalVolume, NodeContext
from hactl.volume.record import Records
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.turns import Turns
from hactl.volume.storage.io_timeouts import disk_slack_ms
from hactl.volume.timeline import HostClock
from hactl.volume.upkeep.clients import Clients
from hactl.volume.upkeep.paths import PathWatch
from nodewatch.ipc._client import NodeWatchClient

EXCHANGE_S = 2.0
"""How often the nodes exchange their histories."""
SECRET_SUBJECTS = (BACKUP_SUBJECT, NOTIFY_SETTINGS)
"""The directives whose subjects begin so contain passwords or keys."""


class DaemonParts:
    def __init__(self, config: Config, paths: Paths, clock: HostClock, recent_log: RecentLog) -> None:
        """Raises HaError for a configuration that cannot be used on this host.

        The node and the router are built from parts that call them back. Those callbacks are lambdas, which look the
        receiver up when they are called."""
        self.paths = paths
        self._boot_noted = False
        self.files = FileThread()
        nodewatch, takeovers = NodeWatchClient(), TakeoverCounts()
        background = Background(progressed=lambda: self.keepalive.progressed())
        messenger = Messenger(
            me=config.me,
            nodewatch=nodewatch,
            receive=lambda sender, message: self.node.on_message(sender, message),
            carry_out=lambda request: self.router.carry_out(request),
            background=background,
            is_upgraded=lambda name: not self.node.releases.differing([name]),
        )
        self.node: Node = self._build_node(config, clock, messenger, takeovers)
        self.reporter: Reporter = Reporter(self.node)
        self.keepalive: Keepalive = Keepalive(self.node, self.reporter)
        self.router: Router = Router(node=self.node, messenger=messenger)
        self.witness = Witness(
            config=config,
            records=self.node.records,
            tell=nodewatch.witness,
            devices=lambda: self.node.volumes.node.devices,
            background=background,
            changed=self.node.changed,
        )
        self.path_watch = PathWatch(self.node.volumes.seen)
        self.clients = Clients(volumes=self.node.volumes.seen, served=self.node.volumes.served)
        self.preflights = PreflightRelay(
            me=config.me,
            argv=(*PREFLIGHT, "--tag", str(config.identity.tag), "--node", str(config.number)),
            results=PreflightResults(paths.stable),
            now_s=clock.monotonic_s,
        )
        self.settings_changed = asyncio.Event()
        self.handlers: Handlers = Handlers(
            node=self.node,
            router=self.router,
            witness=self.witness,
            exerciser=self.build_exerciser(),
            takeovers=takeovers,
            recent_log=recent_log,
        )
        self._add_features()
        nodewatch.on_view = self.node.on_view
        nodewatch.on_message = messenger.take
        nodewatch.on_witness = self.witness.on_order

    def _add_features(self) -> None:
        node, router, state = self.node, self.router, self.handlers.state
        errands = Errands(router=router, config=self.paths.config)
        notifier = Notifier(node=node, router=router, survey=ProblemSurvey(node), state=state)
        node.features += [
            LocalDiskFeature(router, self.preflights, boot_id()),
            ChangeDriver(node=node, router=router, errands=errands),
            RebootDriver(node=node, state=state, systemctl=systemctl),
            BackupDriver(node=node, systemctl=systemctl),
            notifier,
            RestoreWatch(router),
            SnapshotFeature(router),
            UsageFeature(router, self.paths.stable),
        ]
        router.register(self.handlers, LeaderCommands(node), self.clients, self.preflights, errands)
        router.register(RelayedCommands(config=self.paths.config), DestinationProber(), *node.features)

    def _build_node(self, config: Config, clock: HostClock, messenger: Messenger, takeovers: TakeoverCounts) -> Node:
        def changed() -> None:
            self.reporter.changed()
            self.keepalive.before_step()

        def stepped(volume: LocalVolume) -> None:
            self.reporter.stepped(volume)
            self.keepalive.before_step()

        paths, cluster, boot = self.paths, config.cluster, uuid.uuid4().hex[:12]
        nodewatch, background, send = messenger.nodewatch, messenger.background, messenger.send
        records = Records(paths.stable, paths.boot)
        history = History(paths.stable / "cluster-history.jsonl", self.files, paths.stable / "history.jsonl")
        replica = HistoryReplica(history=history, send=send, unix_ms=clock.unix_ms, count=takeovers.add)
        gate = GateKeeper(nodewatch, wait_s=cluster.timing.lease_ms / 1000 * 2)
        fencer = Fencer(
            config=cluster.fencing,
            reset_after_ms=cluster.timing.reset_after_ms if cluster.watchdog_fences else None,
            now_ms=clock.now_ms,
            background=background,
            changed=changed,
        )
        directives = Directives(paths.stable, self.files, lambda: self.node.on_directives(), SECRET_SUBJECTS)
        files = ConfigFile(config, paths.config, paths.stable)
        context = NodeContext(
            config=config,
            records=records,
            gate=gate,
            clock=clock,
            changed=changed,
            stepped=stepped,
            keepalive=lambda: self.keepalive.send(),
            finished=lambda takeover: replica.record(TAKEOVER, takeover.as_json()),
            forbid=lambda volume, step: self.node.veto_reason(volume, step),
            other_releases=lambda: self.node.other_releases(),
            other_links=lambda volume: self.node.other_links(volume),
            link_count=lambda: len(self.node.volumes.seen) * len(self.node.view.nodes),
            background=background,
            is_move_due=lambda volume_uuid, epoch: is_move_due(directives.known, volume_uuid, epoch),
            is_removed=lambda volume_uuid: volume_uuid in removed_volumes(directives.known),
            checks=LOCAL_CHECKS,
            turns=make_turns(),
            idle_elsewhere=self._idle_elsewhere,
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
            expected=ExpectedVolumes(records, self.files),
            gate=gate,
            volumes=Inventory(context, found=lambda name, runtime: self.node.on_volume_found(name, runtime)),
            history=history,
            replica=replica,
            members=MemberReports(me=config.me, overdue_ms=cluster.silence_ms),
            releases=Releases(paths.stable / "releases.json", self.files, config.me),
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
            changed=changed,
            renew_report=lambda repeat: self.reporter.renew(repeat),
            report_now=lambda: self.reporter.report_now(),
            jobs=JobOwner(background, is_open=False),
        )

    def _idle_elsewhere(self) -> set[str]:
        reports = (report for _, report in self.node.members.of_working_nodes(self.node.view.nodes))
        return {volume.uuid for report in reports for volume in report.volumes.values() if volume.idle}

    def _record_names(self) -> list[str]:
        return [*self.node.volumes.seen, *([RECORD] if self.witness.luns else [])]

    def build_exerciser(self) -> Exerciser | None:
        node = self.node
        if node.config.cluster.exercise is None:
            return None
        return Exerciser(
            config=node.config.cluster.exercise,
            path=self.paths.stable / "exercise.json",
            clock=node.clock,
            files=self.files,
            history=node.history,
            move=lambda volume, cause: place(node, MoveVolume(volume=volume, cause=cause)).target,
            leading=lambda: (node.facts(), node.leader.plan) if node.leads else None,
            standing_by=node.volumes.standing_by,
        )

    def _configured(self, config: Config) -> None:
        """Applies a new version of the configuration."""
        timing, before = config.cluster.timing, self.node.config
        if (config.cluster.fencing, config.cluster.exercise) != (before.cluster.fencing, before.cluster.exercise):
            self.settings_changed.set()
        if config.metrics_address != before.metrics_address:
            self.node.background.start(self._restart_metrics())
        self.node.members.overdue_ms = self.node.freshness.silence_ms = config.cluster.silence_ms
        self.node.gate.wait_s = timing.lease_ms / 1000 * 2
        for volume in self.node.volumes.seen.values():
            runtime, slack_ms = volume.runtime, disk_slack_ms(volume.label, timing)
            runtime.machine = replace(runtime.machine, fence_early_ms=timing.fence_early_ms, disk_slack_ms=slack_ms)
        self.node.fencer.config = config.cluster.fencing
        self.node.config = self.node.volumes.node.config = self.witness.config = config

    async def _restart_metrics(self) -> None:
        with self.node.background.attempt("restarting hactl-metrics"):
            await systemctl("restart", "hactl-metrics.service")

    async def record_boot(self) -> None:
        """Waits for a leader, so that the entry is numbered after those that the other nodes have made."""
        node = self.node
        if self._boot_noted or node.view.leader is None:
            return
        await asyncio.sleep(EXCHANGE_S)
        if await self.files.result(lambda: node.records.note_boot(boot_id())):
            node.replica.record(BOOT, {"node": node.config.me, "cause": ""})
        self._boot_noted = True


def make_turns() -> Turns:
    """One volume more than there are CPUs, because a start also waits for its disk."""
    return Turns(1 + len(os.sched_getaffinity(0)), time.process_time)


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text()
