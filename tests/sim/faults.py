"""Carries out the faults and orders of a schedule.

`heal` ends all faults but those without end, and `heal_lasting` ends these too.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from .administrator import Administrator
from .conditions import Conditions
from .files import Refusal
from .host import FOREIGN_DEVICE
from .orders import Orders
from .schedule import ORDERS, STORM_MS, Fault, draw_faults

if TYPE_CHECKING:
    from .cluster import Cluster
    from .disk import Path
    from .host import Host
    from .kernel import Mount

__all__ = ["Fault", "Faults", "draw_faults", "starve"]

GIVE_UP_MS = (None, 5000.0, 8000.0)
"""When an initiator fails commands that hang. Never before hactl doubts the disk (3 s): docs/manual/storage.md."""

SERVICE_FACTOR = 2
"""Faults of the service last longer than others, so that many exceed the time in which they must be reported."""

HANG_FACTOR = 8
"""A hung thread moves its volume only after 20 s."""

PAUSE_FACTOR = 3

MOMENT_WAIT_MS = 4000.0
"""A fault that waits for a moment strikes after this time all the same."""


LASTING_CUT = "for good"
"""Names the cut of a path without end."""


def starve(host: Host, lasts: float, dice: random.Random) -> None:
    """hactld runs in short turns. It needs no time to compute in the simulation, so a turn may end at any step."""
    world, daemon, ends = host.world, host.daemon, host.world.now + lasts

    def wait() -> None:
        if world.now < ends:
            daemon.pause()
            world.at(min(ends, world.now + dice.uniform(1200, 5000)), run)

    def run() -> None:
        daemon.resume()
        world.after(dice.choice((0.1, 1.0, 30.0)) * dice.uniform(0.5, 2), wait)

    wait()


class Faults:
    """Carries out a schedule.

    `struck` counts the faults by kind, `in_transit` those that struck in the middle of a takeover or move. Nothing is
    expected of the `excused` nodes, which have a fault without end, before `heal_lasting`."""

    def __init__(self, cluster: Cluster, schedule: list[Fault]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self.conditions = Conditions(cluster)
        cluster.outages.undisturbed_ms = self.conditions.undisturbed_ms
        self.orders = Orders(cluster, self.conditions)
        self.administrator = Administrator(cluster, self.orders)
        self._healed = False
        self._lasting: list[Callable[[], None]] = []
        self.struck: Counter[str] = Counter()
        self.in_transit = 0
        self.excused: set[str] = set()
        for fault in schedule:
            self._world.at(fault.at, lambda fault=fault: self._wait_for_moment(fault))

    def _wait_for_moment(self, fault: Fault) -> None:
        if not fault.moment:
            self._strike(fault, None)
            return
        waits = True

        def strike(mover: Host | None) -> None:
            nonlocal waits
            if waits:
                waits = False
                self.in_transit += mover is not None
                self._strike(fault, mover)

        def reached(mover: Host) -> None:
            dice = random.Random(fault.draw)
            self._after(dice.choice((0.1, dice.uniform(0, 10), dice.uniform(0, 400))), lambda: strike(mover))

        self._cluster.checker.when_next(fault.moment, reached)
        self._after(MOMENT_WAIT_MS, lambda: strike(None))

    def _strike(self, fault: Fault, mover: Host | None) -> None:
        if self._healed:
            return
        dice = random.Random(fault.draw)
        host = self._whom(fault.who, mover, dice)
        self._world.note("***", f"{fault} strikes {host.name}")
        self.struck[fault.kind] += 1
        if fault.kind in ORDERS:
            self._give_order(fault.kind, host, fault.lasts, dice)
        else:
            # Only one at a time is without end: otherwise no node might be left to serve.
            lasts = STORM_MS if self._lasting and math.isinf(fault.lasts) else fault.lasts
            getattr(self, "_" + fault.kind.replace("-", "_"))(host, lasts, dice)
        self._cluster.observers.look()

    def _give_order(self, kind: str, host: Host, lasts: float, dice: random.Random) -> None:
        administrator, volume = self.administrator, dice.choice(self._cluster.volumes)
        {
            "move": lambda: administrator.move(volume, dice.choice(["", *self._cluster.numbers])),
            "maintenance": lambda: administrator.maintenance(lasts, expires=False),
            "timed-maintenance": lambda: administrator.maintenance(lasts, expires=True),
            "drain": lambda: administrator.drain(host, lasts),
            "shut-down": lambda: administrator.shut_down(host),
            "fence": lambda: administrator.fence(host, lasts, power=False),
            "fence-power": lambda: administrator.fence(host, lasts, power=True),
            "confirm-off": lambda: administrator.confirm_off(host, lasts),
            "stop": lambda: administrator.stop(volume, lasts),
            "start": lambda: administrator.start(volume),
            "reconfigure": administrator.reconfigure,
        }[kind]()

    def _whom(self, who: str, mover: Host | None, dice: random.Random) -> Host:
        cluster = self._cluster
        if who == "mover" and mover is not None:
            return mover
        if who.startswith("n"):
            return cluster.hosts[int(who[1:])]
        found = cluster.leader() if who == "leader" else cluster.server(dice.choice(cluster.volumes))
        return found or cluster.hosts[1]

    def _after(self, delay_ms: float, action: Callable[[], None]) -> None:
        self._world.after(delay_ms, action)

    def _end_after(self, lasts: float, end: Callable[[], None], struck: list[Host]) -> None:
        """For faults that may be without end."""
        if math.isinf(lasts):
            self._lasting.append(end)
            self.excused |= {host.name for host in struck}
        else:
            self._after(lasts, end)

    def _freeze(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.freeze()
        self._after(lasts, host.thaw)

    def _crash(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.crash()
        self._after(lasts, host.boot)

    def _pause_vm(self, host: Host, lasts: float, dice: random.Random) -> None:
        """Its hypervisor stops it, as for a snapshot, and it cannot notice."""
        host.freeze(clocks_stop=True)
        self._after(lasts, host.thaw)

    def _reinstall(self, host: Host, lasts: float, dice: random.Random) -> None:
        """It comes back with its configuration, but without its state."""
        host.crash()
        host.lose_state()
        self._after(lasts, host.boot)

    def _pause_nodewatch(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.watch.pause()
        self._after(lasts, host.watch.resume)

    def _kill_nodewatch(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.watch.kill(restart_ms=dice.choice((50, 500, min(lasts, 3000))))

    def _lose_nodewatch(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.watch.kill(restart_ms=lasts)

    def _stop_nodewatch(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.watch.stop()
        self._after(lasts, lambda: self._start_nodewatch(host))

    def _start_nodewatch(self, host: Host) -> None:
        host.watch.stop_wanted = False
        host.watch.start()

    def _pause_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.pause()
        self._after(lasts, host.daemon.resume)

    def _starve_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        starve(host, lasts, dice)

    def _starve_hactlds(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            starve(each, lasts, dice)

    def _kill_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.kill(restart=True)

    def _lose_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.kill(restart=True, restart_ms=lasts)

    def _restart_hactlds(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            each.daemon.kill(restart=True)

    def _lose_hactlds(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            self._lose_hactld(each, lasts + (0 if each is host else dice.uniform(0, 400)), dice)

    def _failing_agents(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The server fails while the fence agents are unreliable."""
        agents = self._cluster.agents
        agents.failure_rate = dice.choice((0.3, 1.0))
        self._after(max(lasts, 3000.0), lambda: setattr(agents, "failure_rate", 0.0))
        self._lose(host, lasts, dice)

    def _lose_lock_owner(self, host: Host, lasts: float, dice: random.Random) -> None:
        if lock := self._cluster.locks.get(dice.choice(self._cluster.volumes)):
            lock.kill_owner()

    def _slow_files(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.files.slow = True
        self._after(lasts, lambda: setattr(host.files, "slow", False))

    def _slow_host(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.slow_ms = dice.choice((500.0, 5000.0, 8000.0))
        self._after(lasts * PAUSE_FACTOR, lambda: setattr(host.kernel, "slow_ms", 0.0))

    def _slow_failover(self, host: Host, lasts: float, dice: random.Random) -> None:
        for other in self._cluster.hosts.values():
            self._slow_host(other, max(lasts, 3000.0), dice)
        self._lose(host, lasts, dice)

    def _refuse_state(self, host: Host, lasts: float, dice: random.Random) -> None:
        """Its state directory is full or read-only, or its own disk hangs.

        Only a node with a full disk still votes. Two nodes that hear each other need both votes, since the quorum
        witness stands in only for a silent node."""
        refusal = dice.choice(list(Refusal))
        host.files.refuse(refusal)
        needs_vote = self._cluster.witness is not None and refusal is not Refusal.FULL
        self._end_after(min(lasts, STORM_MS) if needs_vote else lasts, host.files.accept, [host])

    def _break_python(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.python_error = "No module named 'fs'"
        self._after(lasts * SERVICE_FACTOR, lambda: setattr(host, "python_error", ""))

    def _cut(self, ways: list[tuple[int, ...]], lasts: float, dice: random.Random) -> None:
        """Not all ways of a fault fail and heal in the same moment."""
        network = self._cluster.network
        for way in ways:
            begin = dice.choice((0.0, dice.uniform(0, 800)))
            self._after(begin, lambda way=way: network.cut(way))
            self._after(begin + lasts * dice.choice((1, 1, 1.5)), lambda way=way: network.heal(way))

    def _others(self, host: Host) -> list[int]:
        return [number for number in self._cluster.hosts if number != host.number]

    def _mute(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._cut([(host.number, other) for other in self._others(host)], lasts, dice)

    def _deaf(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._cut([(other, host.number) for other in self._others(host)], lasts, dice)

    def _isolate(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._mute(host, lasts, dice)
        self._deaf(host, lasts, dice)

    def _cut_heartbeats(self, host: Host, lasts: float, dice: random.Random) -> None:
        network = self._cluster.network
        for way in [(each.number, other) for each in self._cluster.hosts.values() for other in self._others(each)]:
            network.cut(way)
            self._after(lasts, lambda way=way: network.heal(way))

    def _cut_pair(self, host: Host, lasts: float, dice: random.Random) -> None:
        other = dice.choice(self._others(host))
        both = [(host.number, other), (other, host.number)]
        self._cut(both if dice.random() < 0.5 else [dice.choice(both)], lasts, dice)

    def _cut_link(self, host: Host, lasts: float, dice: random.Random) -> None:
        """One of the heartbeat networks, for one host or for all."""
        link = dice.randrange(self._cluster.config.links)
        numbers = list(self._cluster.hosts)
        ways = [(a, b, link) for a in numbers for b in numbers if a != b]
        if dice.random() < 0.6:
            ways = [way for way in ways if host.number in way[:2]]
        self._cut(ways, lasts, dice)

    def _split(self, host: Host, lasts: float, dice: random.Random) -> None:
        numbers = list(self._cluster.hosts)
        dice.shuffle(numbers)
        near = set(numbers[: dice.randint(1, len(numbers) - 1)])
        crossing = [(a, b) for a in numbers for b in numbers if (a in near) != (b in near)]
        self._cut(crossing, lasts, dice)

    def _loss(self, host: Host, lasts: float, dice: random.Random) -> None:
        network = self._cluster.network
        network.drop, network.repeat = dice.uniform(0.05, 0.6), 0.3
        self._after(lasts, self._calm)

    def _slow(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._cluster.network.slow_ms = dice.choice((30.0, 300.0, 900.0))
        self._after(lasts, self._calm)

    def _calm(self) -> None:
        network = self._cluster.network
        network.drop = network.repeat = network.slow_ms = 0.0

    def _cut_disk(self, host: Host, lasts: float, dice: random.Random) -> None:
        give_up_ms = dice.choice(GIVE_UP_MS)
        for path in host.paths.values():
            path.cut("cut", give_up_ms)
            self._after(lasts, lambda path=path: path.heal("cut"))

    def _silent_storage(self, host: Host, lasts: float, dice: random.Random) -> None:
        """Several nodes lose their paths, but not all."""
        others = self._others(host)
        dice.shuffle(others)
        count = dice.randint(1, len(others) - 1) if len(others) > 1 else 0
        struck = [host, *(self._cluster.hosts[number] for number in others[:count])]
        self._silence([path for each in struck for path in each.paths.values()], lasts, dice, struck)

    def _cut_lun(self, host: Host, lasts: float, dice: random.Random) -> None:
        """One node loses one LUN. It is still expected to work for all other volumes."""
        volume = dice.choice(sorted(host.kernel.mounts) or self._cluster.volumes)
        self._silence([self._cluster.path_to(host, volume)], lasts, dice, [])

    def _foreign_disk(self, host: Host, lasts: float, dice: random.Random) -> None:
        """A LUN that is not a volume stops answering, for one node or for all, and hactld is restarted there."""
        struck = [host] if dice.random() < 0.5 else list(self._cluster.hosts.values())
        self._silence([each.paths[FOREIGN_DEVICE] for each in struck], lasts, dice, [])
        for place, each in enumerate(struck):
            self._after(100 + place * 1000, lambda each=each: each.daemon.kill(restart=True))

    def _same_name(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The foreign disk becomes another volume of the same name: an old copy was mapped to all nodes."""
        self._cluster.label_foreign(dice.choice(self._cluster.volumes))
        self._after(lasts, self._cluster.foreign.blocks.clear)

    def _silence(self, paths: list[Path], lasts: float, dice: random.Random, struck: list[Host]) -> None:
        why = LASTING_CUT if math.isinf(lasts) else "silent"
        give_up_ms = dice.choice(GIVE_UP_MS)

        def heal() -> None:
            for path in paths:
                path.heal(why)

        for path in paths:
            path.cut(why, give_up_ms)
        self._end_after(lasts, heal, struck)

    def _late_commands(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The server fails while commands to the disks arrive so late that their senders have given up."""
        for each in self._cluster.hosts.values():
            for path in each.paths.values():
                path.late = dice.uniform(0.1, 0.4)
                self._after(max(lasts, 4000.0), path.steady)
        self._lose(host, lasts, dice)

    def _flaky_disk(self, host: Host, lasts: float, dice: random.Random) -> None:
        for path in host.paths.values():
            path.lose_request, path.lose_reply = dice.uniform(0, 0.2), dice.uniform(0, 0.4)
            self._after(lasts, path.steady)

    def _flaky_disks(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            self._flaky_disk(each, lasts, dice)

    def _blind_takeover(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The server fails while the disks do not reply to changes of their reservations, executed or not."""
        for each in self._cluster.hosts.values():
            for path in each.paths.values():
                path.blind = dice.uniform(0.2, 0.6)
                self._after(max(lasts, 4000.0), path.steady)
        self._lose(host, lasts, dice)

    def _interrupted_takeover(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The server fails, and the node that takes over, too, just after it recorded its new epoch; perhaps also the
        next one."""
        if dice.random() < 0.5:
            self._lose(host, lasts, dice)
        else:
            self._crash(host, dice.uniform(100, 600), dice)  # back before a takeover: it acquires its own disk again
        left = dice.choice((1, 2, 3))

        def strike(taker: Host) -> None:
            nonlocal left
            left -= 1
            if left:
                self._cluster.checker.when_next("takeover", strike)
            kind = dice.choice(("kill_hactld", "kill_hactld", "freeze", "crash", "cut_disk"))
            self._world.note("***", f"{kind} strikes {taker.name}, which takes over")
            short = dice.choice((50.0, 500.0, 3000.0))
            self._after(dice.choice((0.1, dice.uniform(0, 8))), lambda: getattr(self, f"_{kind}")(taker, short, dice))

        self._cluster.checker.when_next("takeover", strike)

    def _lose(self, host: Host, lasts: float, dice: random.Random) -> None:
        """It is frozen or crashes, and comes back."""
        self._after(dice.uniform(0, 500), host.freeze if dice.random() < 0.5 else host.crash)
        self._after(lasts + 500, lambda: host.thaw() if host.frozen else host.boot())

    def _power_off_target(self, host: Host, lasts: float, dice: random.Random) -> None:
        give_up_ms = dice.choice(GIVE_UP_MS)
        paths = [path for each in self._cluster.hosts.values() for path in each.paths.values()]
        for unit in filter(None, [*self._cluster.units.values(), self._cluster.witness]):
            unit.lose_power()
        for path in paths:
            path.cut("target", give_up_ms)
            self._after(lasts, path.target_is_back)

    def _pause_array(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._pause_storage(host, lasts * PAUSE_FACTOR, dice)

    def _pause_storage(self, host: Host, lasts: float, dice: random.Random) -> None:
        """No node reaches the storage. Afterwards they log in again at different times."""
        give_up_ms = dice.choice(GIVE_UP_MS)
        for each in self._cluster.hosts.values():
            back_ms = lasts + dice.choice((0, dice.uniform(0, 3000)))
            for path in each.paths.values():
                path.cut("pause", give_up_ms)
                self._after(back_ms, lambda path=path: path.heal("pause"))

    def _log_in_anew(self, host: Host, lasts: float, dice: random.Random) -> None:
        """With another port identifier: to the disk, an I_T nexus that never registered, while the old one is still
        registered."""
        for path in host.paths.values():
            path.log_in(new_nexus=True)

    def _client_network_down(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.connect(False)
        self._after(lasts * SERVICE_FACTOR, lambda: host.kernel.connect(True))

    def _client_switch_down(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            self._client_network_down(each, lasts, dice)

    def _wrong_vlan(self, host: Host, lasts: float, dice: random.Random) -> None:
        """Its interface keeps its carrier. Another node may be in the same wrong VLAN."""
        host.kernel.vlan = dice.choice((1, 2))
        self._end_after(lasts * SERVICE_FACTOR, lambda: setattr(host.kernel, "vlan", 0), [host])

    def _volume_on(self, host: Host, dice: random.Random) -> str:
        """Chooses the volume whose service a fault strikes."""
        volume = dice.choice(sorted(host.kernel.mounts) or self._cluster.volumes)
        host.kernel.service_faults[volume] += 1
        return volume

    def _stop_nfsd(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.exported.discard(self._volume_on(host, dice))

    def _unmount(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.unmount(self._volume_on(host, dice))

    def _delete_link(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.delete_link(self._volume_on(host, dice))

    def _remove_address(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.without_address.add(self._volume_on(host, dice))

    def _kill_recorder(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.tracked.discard(self._volume_on(host, dice))

    def _freeze_file_system(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._hold(host.kernel.mounts.get(self._volume_on(host, dice)), "frozen", lasts)

    def _overload(self, host: Host, lasts: float, dice: random.Random) -> None:
        self._hold(host.kernel.mounts.get(self._volume_on(host, dice)), "overloaded", lasts)

    def _hang_thread(self, host: Host, lasts: float, dice: random.Random) -> None:
        if (mount := host.kernel.mounts.get(self._volume_on(host, dice))) and mount.hung_at is None:
            mount.hung_at = self._world.now
            self._after(lasts * HANG_FACTOR, lambda: setattr(mount, "hung_at", None))

    def _hold(self, mount: Mount | None, condition: str, lasts: float) -> None:
        if mount is not None:
            setattr(mount, condition, True)
            self._after(lasts * SERVICE_FACTOR, lambda: setattr(mount, condition, False))

    def _damage(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The file system shuts down after every mount, on any node, until clients stop touching the damaged part."""
        volume = self._volume_on(host, dice)
        self._cluster.damaged.add(volume)
        self._after(lasts * SERVICE_FACTOR, lambda: self._cluster.damaged.discard(volume))

    def _full_pool(self, host: Host, lasts: float, dice: random.Random) -> None:
        [unit] = self._cluster.units_of(self._volume_on(host, dice))
        unit.full = dice.choice(("data", "all"))
        self._after(lasts * SERVICE_FACTOR, lambda: setattr(unit, "full", ""))

    def heal(self) -> None:
        """Ends all faults but those without end. Orders stay in force."""
        self._healed = True
        self._cluster.agents.failure_rate = 0.0
        self._world.note("***", f"healed{', but ' if self._lasting else ''}{', '.join(sorted(self.excused))}")
        self._cluster.network.cuts.clear()
        self._cluster.foreign.blocks.clear()
        self._cluster.checker.forget_moments()
        self._calm()
        self._cluster.damaged.clear()
        for unit in self._cluster.units.values():
            unit.full = ""
        for host in self._cluster.hosts.values():
            host.kernel.connect(True)
            for mount in host.kernel.mounts.values():
                mount.frozen = mount.overloaded = False
                mount.hung_at = None
            host.files.slow = False
            host.kernel.slow_ms = 0.0
            host.python_error = ""
            if host.name not in self.excused:
                host.files.accept()
                host.kernel.vlan = 0
            for path in host.paths.values():
                path.steady()
                for why in sorted(path.cuts - {LASTING_CUT}):
                    path.heal(why)
            host.thaw()
            host.boot()
            host.watch.resume()
            self._start_nodewatch(host)
            host.daemon.resume()
            host.daemon.start()

    @property
    def has_lasting(self) -> bool:
        return bool(self._lasting)

    def heal_lasting(self) -> bool:
        """Ends the faults without end. False: there was none."""
        lasting, self._lasting = self._lasting, []
        self.excused.clear()
        if lasting:
            self._world.note("***", "all healed")
        for end in lasting:
            end()
        return bool(lasting)
