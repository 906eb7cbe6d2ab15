"""The lab as the judge sees it, and the ways to wait in it. The rules are checked during every wait."""

import math
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from hwlab.machines.protocols import Host, Lab, LinkStatus, PowerState
from hwlab.machines.ssh import Completed
from hwlab.machines.topology import SAN, HostRole
from hwlab.paths import LogFunction
from hwlab.runner.judge import rules
from hwlab.runner.judge.admin import COMMAND_S, Admin
from hwlab.runner.judge.disks import Disk
from hwlab.runner.judge.labels import COMPLETE
from hwlab.runner.judge.load import Load
from hwlab.runner.judge.rules import Rule, Violation
from hwlab.runner.judge.watch import Watch

POLL_S = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class Scene:
    lab: Lab
    disks: list[Disk]
    load: Load
    watch: Watch
    admin: Admin
    log: LogFunction

    @property
    def primary(self) -> Host:
        """The node that serves the volume, or any node while the volume has no owner."""
        return self.lab.hosts.get(self.watch.label.owner) or self.lab.with_role(HostRole.NODE)[0]

    @property
    def witness(self) -> Host:
        volume = self.lab.topology.volume
        assert volume is not None
        return self.lab.hosts[volume.witness_node] if volume.local_disks else self.lab.with_role(HostRole.TARGET)[0]

    def is_healthy(self, disk: Disk) -> bool:
        return disk.is_healthy and _is_up(disk.host)

    def must_be_served(self) -> bool:
        """The nodes need a majority of their own, too."""
        complete = [disk.name for disk in self.watch.having(COMPLETE)]
        healthy = [disk.name for disk in self.disks if self.is_healthy(disk)]
        members, nodes = len(self.watch.label.states), self.lab.with_role(HostRole.NODE)
        has_quorum = 2 * sum(map(_is_up, nodes)) > len(nodes)
        return has_quorum and rules.must_be_served(members, complete, healthy, witness_is_up=_is_up(self.witness))

    def wait(self, timeout_s: float, until: Callable[[], object] = lambda: False) -> bool:
        """Returns whether the condition came true in time."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            self.watch.poll()
            if until():
                return True
            if (left_s := deadline_s - time.monotonic()) <= 0:
                return False
            time.sleep(min(POLL_S, left_s))

    def in_background(self, work: Callable[[], object]) -> None:
        """Does something that takes long, and keeps watching meanwhile."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work)
            self.wait(math.inf, future.done)
            future.result()

    def finish(self, command: Future[Completed]) -> Completed:
        self.wait(COMMAND_S, command.done)
        return command.result()

    def demand_service(self, *, as_long_as: Callable[[], bool] = lambda: True) -> None:
        began_s = time.monotonic()
        if not self.wait(rules.SERVED_S, lambda: self.load.was_served_since(began_s) or not as_long_as()):
            healthy = ", ".join(disk.name for disk in self.disks if self.is_healthy(disk) and self.watch.state(disk))
            raise Violation(Rule.SERVED, f"the client has waited {rules.SERVED_S:g} s; healthy legs: {healthy}")

    def finish_orders(self) -> None:
        """Waits for the client to carry out its orders. The volume must be served meanwhile."""
        while not self.wait(5, self.load.is_idle):
            self.demand_service()


def _is_up(host: Host) -> bool:
    return host.power.state() is PowerState.ON and host.links[SAN].state() is LinkStatus.UP
