"""The periodic work of hactld whose failure is reported, and does not end the process."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from fs.address._floating_ip import watch_links
from hactl.api.drivers.backups import START_EVERY_S
from hactl.cluster.messages import REPEAT_S
from hactl.daemon.parts import EXCHANGE_S, DaemonParts
from hactl.storage_checks.local_disks.watch import CHECK_DISKS_S
from hactl.volume.health.helper_check import CHECK_HELPERS_S
from hactl.volume.storage.local_disks.service import ADDRESSES_S
from hactl.volume.upkeep.clients import LOOK_EVERY_S, agents
from hactl.volume.upkeep.paths import PathWatch

CHECK_AGENTS_S = 600.0
STORE_EVERY_S = 0.2
FOLLOW_TIMEOUTS_S = 2.0
COUNT_PATHS_S = 10.0
PROBLEMS_S = 10.0


def optional_work(parts: DaemonParts) -> list[Coroutine[Any, Any, None]]:
    node, repeat = parts.node, parts.node.background.repeat
    paths = PathWatch(node.volumes.seen)
    work = [
        node.local_disks.run(),
        parts.change_driver.run(),
        parts.reboot_driver.run(),
        parts.router.notifier.run(),
        repeat("checking the addresses of local disks", node.local_disks.check_addresses, ADDRESSES_S),
        repeat("testing the storage paths", node.disk_watch.check_paths, CHECK_DISKS_S),
        repeat("checking the devices of local disks", node.disk_watch.check_devices, CHECK_DISKS_S),
        repeat("restoring disk paths", paths.bring_back, REPEAT_S),
        repeat("storing the orders of administrators", node.directives.store, STORE_EVERY_S),
        repeat("exchanging the history", lambda: node.replica.catch_up(node.view), EXCHANGE_S),
        repeat("recording the boot of this node", parts.record_boot, EXCHANGE_S),
        repeat("reading the list of started volumes", node.expected.load, COUNT_PATHS_S),
        repeat("reading the timeouts of the disks", paths.follow_timeouts, FOLLOW_TIMEOUTS_S),
        repeat("checking the helper programs", node.helper_check.check, CHECK_HELPERS_S),
        repeat("checking the disk paths", paths.count, COUNT_PATHS_S),
        repeat("watching the network interfaces", lambda: watch_links(node.volumes.check_health), REPEAT_S),
        repeat("looking for problems", parts.handlers.note_problems, PROBLEMS_S),
        repeat("starting backups", parts.router.backups.start_due, START_EVERY_S),
        _run_configured_work(parts),
    ]
    if parts.witness.luns:
        work.append(parts.witness.watch())
    return work


async def _run_configured_work(parts: DaemonParts) -> None:
    """Runs the work that `[fencing]` and `[exercise]` ask for, and starts it again when they change."""
    node, repeat = parts.node, parts.node.background.repeat
    while True:
        work = [parts.handlers.exerciser.run()] if parts.handlers.exerciser else []
        if agents(node.config.cluster):
            work.append(repeat("checking the fence agents", node.fencer.check_agents, CHECK_AGENTS_S))
            work.append(repeat("checking for dead clients", parts.router.clients.find_dead, LOOK_EVERY_S))
        await node.background.run_until(parts.settings_changed, work)
        parts.handlers.exerciser = None
        with node.background.attempt("scheduling the exercise"):
            parts.handlers.exerciser = parts.build_exerciser()
