"""A host: its clock and its power, with its processes and its kernel.

`freeze` stops everything but the clocks: a host that hangs, or a virtual machine that is not scheduled. With
`clocks_stop`, a hypervisor paused it, and its clocks and timers stop, too. `crash` loses the kernel, all processes,
memory, and what was not flushed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from nodewatch.consensus.stable import Stable

from .files import Files
from .process import CONFIG
from .world import Action, World

if TYPE_CHECKING:
    from .cluster import Cluster
    from .disk import Path
    from .kernel import Kernel
    from .process import DaemonProcess, WatchProcess

INPUTS_MAX = 5000
FOREIGN_DEVICE = "/dev/sdzz"
"""A disk that every host sees, and that is not a volume."""
WITNESS_DEVICE = "/dev/sdzw"


class Host:
    kernel: Kernel
    paths: dict[str, Path]
    watch: WatchProcess
    daemon: DaemonProcess
    cluster: Cluster

    def __init__(self, world: World, number: int, drift: float) -> None:
        self.world = world
        self.number = number
        self.name = f"n{number}"
        draw = world.random
        self.rate = draw.choice((1 - drift, 1 + drift, 1.0, draw.uniform(1 - drift, 1 + drift)))
        self.offset = draw.uniform(0, 1_000_000)
        self.exact = draw.random() < 0.8
        """Its kernel takes the filter that shuts gates at a deadline."""
        self.up = True
        self.switched_off = False
        """It does not boot until it is switched on."""
        self.frozen = False
        self.boots = 0
        self.files = Files(world)
        self.python_error = ""
        """Why no helper program can start."""
        self.outdated_until = 0.0
        """True time. After its clocks were stopped, it may use its old lease until then."""
        self._stopped_at: float | None = None
        self._waiting: list[Action] = []
        self.wall_error_ms = 0

    def clock(self) -> float:
        return self.offset + self.rate * self.world.now

    def clock_ms(self) -> int:
        return int(self.offset + self.rate * (self.world.now if self._stopped_at is None else self._stopped_at))

    def true_time(self, local_ms: float) -> float:
        return (local_ms - self.offset) / self.rate

    def at_clock(self, local_ms: float, action: Action, *, late_ms: float = 0.0) -> None:
        """When this host's clock shows that time. If the clock is stopped meanwhile, that is later than planned."""

        def due() -> None:
            if self._stopped_at is not None:
                self.when_unfrozen(due)
            elif self.true_time(local_ms) > self.world.now + 0.001:
                self.world.at(self.true_time(local_ms), due)
            else:
                action()

        self.world.at(max(self.world.now, self.true_time(local_ms)) + late_ms, due)

    def wall_ms(self) -> float:
        return 1_700_000_000_000 + self.world.now + self.wall_error_ms

    def when_unfrozen(self, action: Action) -> None:
        """Now, or when the host continues; never, if it crashes before."""
        if not self.up:
            return
        if self.frozen:
            if len(self._waiting) < INPUTS_MAX:
                self._waiting.append(action)
        else:
            action()

    def freeze(self, *, clocks_stop: bool = False) -> None:
        if clocks_stop and self.up and not self.frozen:
            self._stopped_at = self.world.now
        self.frozen = self.up

    def thaw(self) -> None:
        if not self.frozen:
            return
        self.frozen = False
        if self._stopped_at is not None:
            self._start_clocks(self._stopped_at)
        waiting, self._waiting = self._waiting, []
        self.kernel.thawed()
        for action in waiting:
            self.when_unfrozen(action)
        self.watch.wake()

    def _start_clocks(self, stopped_at: float) -> None:
        stopped_ms = self.world.now - stopped_at
        self._stopped_at = None
        self.offset -= self.rate * stopped_ms
        self.kernel.clocks_were_stopped(stopped_at, stopped_ms)
        if stopped_ms >= 2000 and self.number != 3:  # The real-time clock of n3 stops too.
            self.watch.notice_pause()
        timing = self.watch.core.state.timing if self.watch.alive else self.cluster.config_on(self).timing
        lease_ms = max(each.lease_ms for each in (timing, getattr(timing, "before", timing)))
        self.outdated_until = self.world.now + lease_ms / self.rate

    def crash(self) -> None:
        if not self.up:
            return
        self.up = self.frozen = False
        self._stopped_at = None
        self._waiting.clear()
        self.watch.kill()
        self.daemon.kill()
        self.kernel.crash()
        self.cluster.checker.rebooted(self)
        for path in self.paths.values():
            path.crash()
        self.files.crash()

    def switch_off(self) -> None:
        self.crash()
        self.switched_off = True

    def switch_on(self) -> None:
        if self.switched_off:
            self.switched_off = False
            self.boot()

    def install(self, toml: str) -> None:
        self.files.present[CONFIG] = self.files.durable[CONFIG] = toml

    def lose_state(self) -> None:
        """Its own disk is replaced, and the host is installed again with the cluster's configuration."""
        toml = self.cluster.newest_toml()
        self.files.lose_all()
        self.install(toml)
        self.watch.stable = Stable()
        self.cluster.checker.reinstalled(self)
        self.cluster.observers.reinstalled(self)

    def boot(self) -> None:
        if self.up or self.switched_off:
            return
        self.up = True
        self.boots += 1
        for path in self.paths.values():
            path.log_in(new_nexus=self.world.chance(0.2))
        draw = self.world.random
        self.world.after(draw.uniform(1, 300), self.watch.start)
        self.world.after(draw.uniform(1, 600), self.daemon.start)
