"""The table of the periodic work that concerns the whole node. A failure is reported, and the job is tried again.

`volume/upkeep/sweep.py` has the jobs for each volume, and docs/internals/scale.md lists both.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple

from fs.address._floating_ip import watch_links
from hactl.background import in_pool
from hactl.backup.driver import START_EVERY_S
from hactl.cluster.messages import REPEAT_S
from hactl.daemon.parts import EXCHANGE_S, DaemonParts
from hactl.local_disks.watch import CHECK_DISKS_S
from hactl.volume.health.helper_check import CHECK_HELPERS_S
from hactl.volume.upkeep.clients import LOOK_EVERY_S, agents
from nodewatch._host import lock_code

CHECK_AGENTS_S = 600.0


class NodeJob(NamedTuple):
    purpose: str
    every_s: float
    run: Callable[[DaemonParts], Awaitable[None]]


NODE_JOBS = (
    NodeJob("storing the orders of administrators", 0.2, lambda parts: parts.node.directives.store()),
    NodeJob("restoring disk paths", 1, lambda parts: parts.path_watch.bring_back()),
    NodeJob("exchanging the history", EXCHANGE_S, lambda parts: parts.node.replica.catch_up(parts.node.view)),
    NodeJob("recording the boot of this node", EXCHANGE_S, lambda parts: parts.record_boot()),
    NodeJob("reading the timeouts of the disks", 2, lambda parts: parts.path_watch.follow_timeouts()),
    NodeJob("checking the helper programs", CHECK_HELPERS_S, lambda parts: parts.node.helper_check.check()),
    NodeJob("checking the addresses of local disks", 10, lambda parts: parts.node.local_disks.check_addresses()),
    NodeJob("testing the storage paths", CHECK_DISKS_S, lambda parts: parts.node.disk_watch.check_paths()),
    NodeJob("checking the devices of local disks", CHECK_DISKS_S, lambda parts: parts.node.disk_watch.check_devices()),
    NodeJob("checking the disk paths", 10, lambda parts: parts.path_watch.count()),
    NodeJob("reading the list of started volumes", 10, lambda parts: parts.node.expected.load()),
    NodeJob("storing the releases of the nodes", 10, lambda parts: parts.node.releases.store()),
    NodeJob("looking for problems", 10, lambda parts: parts.handlers.note_problems()),
    NodeJob("starting backups", START_EVERY_S, lambda parts: parts.router.backups.start_due()),
    NodeJob("locking newly loaded libraries in memory", 600, lambda _: in_pool(lock_code)),
)


def optional_work(parts: DaemonParts) -> list[Coroutine[Any, Any, None]]:
    """Returns the jobs of the table, and the drivers that wait for events."""
    node, repeat = parts.node, parts.node.background.repeat
    work = [
        *(repeat(job.purpose, partial(job.run, parts), job.every_s) for job in NODE_JOBS),
        node.local_disks.run(),
        parts.change_driver.run(),
        parts.reboot_driver.run(),
        parts.router.notifier.run(),
        repeat("watching the network interfaces", lambda: watch_links(node.volumes.check_health), REPEAT_S),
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
