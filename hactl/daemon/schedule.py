"""The core's periodic work that concerns the whole node. A failure is reported, and the job is tried again.

Each feature creates its own jobs, and `volume/upkeep/sweep.py` has those for each volume. docs/internals/scale.md lists
all of them.
"""

from __future__ import annotations

from fs.address._floating_ip import watch_links
from hactl.background import Job, JobOwner, in_pool
from hactl.cluster.limits import REPEAT_S
from hactl.daemon.parts import EXCHANGE_S, DaemonParts
from hactl.volume.health.helper_check import CHECK_HELPERS_S
from hactl.volume.upkeep.clients import LOOK_EVERY_S, agents
from nodewatch._host import lock_code

CHECK_AGENTS_S = 600.0


def add_node_jobs(parts: DaemonParts) -> None:
    node, jobs = parts.node, parts.node.jobs
    Job(jobs, "storing the orders of administrators", node.directives.store, 0.2)
    Job(jobs, "restoring disk paths", parts.path_watch.bring_back, 1)
    Job(jobs, "watching the network interfaces", lambda: watch_links(node.volumes.check_health), REPEAT_S)
    Job(jobs, "exchanging the history", lambda: node.replica.catch_up(node.view), EXCHANGE_S)
    Job(jobs, "recording the boot of this node", parts.record_boot, EXCHANGE_S)
    Job(jobs, "reading the timeouts of the disks", parts.path_watch.follow_timeouts, 2)
    Job(jobs, "checking the helper programs", node.helper_check.check, CHECK_HELPERS_S)
    Job(jobs, "checking the disk paths", parts.path_watch.count, 10)
    Job(jobs, "reading the list of started volumes", node.expected.load, 10)
    Job(jobs, "storing the releases of the nodes", node.releases.store, 10)
    Job(jobs, "looking for problems", parts.handlers.note_problems, 10)
    Job(jobs, "locking newly loaded libraries in memory", lambda: in_pool(lock_code), 600)


async def run_configured_jobs(parts: DaemonParts) -> None:
    """Runs the jobs that `[fencing]` and `[exercise]` ask for, and replaces them when those change."""
    node = parts.node
    while True:
        jobs = JobOwner(node.background)
        if parts.handlers.exerciser:
            parts.handlers.exerciser.schedule(jobs)
        if agents(node.config.cluster):
            Job(jobs, "checking the fence agents", node.fencer.check_agents, CHECK_AGENTS_S)
            Job(jobs, "checking for dead clients", parts.clients.find_dead, LOOK_EVERY_S)
        jobs.open()
        try:
            await parts.settings_changed.wait()
        finally:
            jobs.close()
        parts.settings_changed.clear()
        parts.handlers.exerciser = None
        with node.background.attempt("scheduling the exercise"):
            parts.handlers.exerciser = parts.build_exerciser()
