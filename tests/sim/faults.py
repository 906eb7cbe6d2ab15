"""Faults, drawn from the seed before the run begins. Each can be left out.

A fault strikes a role ("server", "leader") or a node by its number. Many wait for a takeover or a planned move, and
strike in the middle of it. `heal` ends all faults but those without end, `heal_lasting` these, too.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from hactl.errors import HaError

from .files import Refusal
from .host import FOREIGN_DEVICE

if TYPE_CHECKING:
    from .cluster import Cluster
    from .disk import Path
    from .host import Host
    from .kernel import Mount

STORM_MS = 4500.0
CALM_MS = 3500.0
"""Before the first storm, so that a node serves."""

GIVE_UP_MS = (None, 5000.0, 8000.0)
"""When an initiator fails commands that hang. Never before hactl doubts the disk (3 s): docs/manual/storage.md."""

SERVICE_FACTOR = 2
"""Faults of the service last longer than others, so that many exceed the time in which they must be reported."""

PAUSE_FACTOR = 3

MOMENT_WAIT_MS = 4000.0
"""A fault that waits for a moment strikes after this time all the same."""


@dataclass(frozen=True, slots=True)
class Fault:
    """From `at` on for `lasts` milliseconds; `math.inf` is without end. `draw` seeds its choices when it strikes.

    `moment`: "" is at once, "takeover" when a node is about to acquire a disk, "leave" when one begins to release a
    volume. `who` may then be "mover": that node."""

    at: float
    kind: str
    who: str
    lasts: float
    draw: int
    moment: str = ""

    def __str__(self) -> str:
        lasts = "without end" if math.isinf(self.lasts) else f"for {self.lasts:.0f} ms"
        when = f" in the next {self.moment}" if self.moment else ""
        return f"{self.at:.0f} {self.kind} {self.who} {lasts}{when}"


KINDS = {
    "freeze": 4,
    "crash": 4,
    "pause-nodewatch": 3,
    "kill-nodewatch": 4,
    "stop-nodewatch": 1,
    "pause-hactld": 4,
    "kill-hactld": 4,
    "lose-hactld": 2,
    "mute": 2,
    "deaf": 2,
    "isolate": 3,
    "cut-pair": 3,
    "cut-link": 2,
    "split": 2,
    "loss": 3,
    "slow": 3,
    "cut-disk": 4,
    "flaky-disk": 3,
    "flaky-disks": 2,
    "blind-takeover": 4,
    "interrupted-takeover": 4,
    "power-off-target": 2,
    "pause-array": 3,
    "log-in-anew": 1,
    "slow-files": 2,
    "move": 3,
    "fence": 1,
    "silent-storage": 4,
    "refuse-state": 3,
    "reinstall": 2,
    "pause-vm": 3,
    "foreign-disk": 3,
    "same-name": 2,
    "late-commands": 3,
    "client-network-down": 3,
    "client-switch-down": 2,
    "stop-nfsd": 2,
    "delete-link": 2,
    "remove-address": 2,
    "kill-recorder": 2,
    "freeze-file-system": 2,
    "overload": 2,
    "damage": 2,
}
LASTING = frozenset({"silent-storage", "refuse-state", "foreign-disk"})
"""Kinds that may be without end."""

LASTING_CUT = "for good"
"""Names the cut of a path without end."""

ROLES = ("server", "server", "server", "leader", "any", "any")
MOVERS = ("mover", "mover", "leader", "any")
TRIGGERS = {"takeover": ("crash", "freeze", "move"), "leave": ("move",)}
"""Faults that bring about the moment for which others wait."""


def draw_faults(seed: int, nodes: int, storms: int, often: str = "") -> tuple[list[Fault], float]:
    """The schedule of a seed, and when it ends. Every second fault is of the kind `often`."""
    dice = random.Random(f"faults {seed}")
    weights = dict(KINDS)
    if often:
        weights[often] = sum(weight for kind, weight in weights.items() if kind != often)

    def fault(at: float, kind: str, moment: str = "", roles: tuple[str, ...] = ROLES) -> Fault:
        role = dice.choice(roles)
        who = f"n{dice.randint(1, nodes)}" if role == "any" else role
        lasts = dice.choice((100, 400, 1000, 2000, 4000, 6000)) * dice.uniform(0.5, 1.5)
        if kind in LASTING and dice.random() < 0.25:
            lasts = math.inf
        return Fault(at, kind, who, lasts, dice.getrandbits(32), moment)

    found = []
    begin = CALM_MS
    for _ in range(storms):
        moment = dice.choice(("", "takeover", "takeover", "leave"))
        if moment:
            found.append(fault(begin + dice.uniform(0, 1000), dice.choice(TRIGGERS[moment]), roles=("server",)))
        for _ in range(dice.choice((1, 2, 2, 3)) if moment else dice.choice((1, 2, 2, 3, 4))):
            kind = dice.choices(list(weights), list(weights.values()))[0]
            waits = (moment, MOVERS) if moment and dice.random() < 0.7 else ()
            found.append(fault(begin + dice.uniform(0, 2000), kind, *waits))
        begin += STORM_MS
    return sorted(found, key=lambda fault: fault.at), begin + 2000


class Faults:
    """Carries out a schedule.

    `struck` counts the faults by kind, `in_transit` those that struck in the middle of a takeover or move. Nothing is
    expected of the `excused` nodes, which have a fault without end, before `heal_lasting`."""

    def __init__(self, cluster: Cluster, schedule: list[Fault]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._fenced: set[str] = set()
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
        dice = random.Random(fault.draw)
        host = self._whom(fault.who, mover, dice)
        self._world.note("***", f"{fault} strikes {host.name}")
        self.struck[fault.kind] += 1
        # Only one at a time is without end: otherwise no node might be left to serve.
        lasts = STORM_MS if self._lasting and math.isinf(fault.lasts) else fault.lasts
        getattr(self, "_" + fault.kind.replace("-", "_"))(host, lasts, dice)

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

    def _stop_nodewatch(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.watch.stop()
        self._after(lasts, lambda: self._start_nodewatch(host))

    def _start_nodewatch(self, host: Host) -> None:
        host.watch.stop_wanted = False
        host.watch.start()

    def _pause_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.pause()
        self._after(lasts, host.daemon.resume)

    def _kill_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.kill(restart=True)

    def _lose_hactld(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.daemon.kill(restart=True, restart_ms=lasts)

    def _slow_files(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.files.slow = True
        self._after(lasts, lambda: setattr(host.files, "slow", False))

    def _refuse_state(self, host: Host, lasts: float, dice: random.Random) -> None:
        """Its state directory is full, or its own disk hangs."""
        host.files.refuse(dice.choice((Refusal.FULL, Refusal.HUNG)))
        self._end_after(lasts, host.files.accept, [host])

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
        struck = [host, *(self._cluster.hosts[number] for number in others[: dice.randint(1, len(others) - 1)])]
        self._silence([path for each in struck for path in each.paths.values()], lasts, dice, struck)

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
        for unit in self._cluster.units.values():
            unit.lose_power()
        for path in paths:
            path.cut("target", give_up_ms)
            self._after(lasts, path.target_is_back)

    def _pause_array(self, host: Host, lasts: float, dice: random.Random) -> None:
        """No node reaches the storage. Afterwards they log in again at different times."""
        give_up_ms = dice.choice(GIVE_UP_MS)
        for each in self._cluster.hosts.values():
            back_ms = lasts * PAUSE_FACTOR + dice.choice((0, dice.uniform(0, 3000)))
            for path in each.paths.values():
                path.cut("pause", give_up_ms)
                self._after(back_ms, lambda path=path: path.heal("pause"))

    def _log_in_anew(self, host: Host, lasts: float, dice: random.Random) -> None:
        """With another port identifier: to the disk, an I_T nexus that never registered, while the old one is still
        registered."""
        for path in host.paths.values():
            path.log_in(new_nexus=True)

    def _client_network_down(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.connected = False
        self._after(lasts * SERVICE_FACTOR, lambda: setattr(host.kernel, "connected", True))

    def _client_switch_down(self, host: Host, lasts: float, dice: random.Random) -> None:
        for each in self._cluster.hosts.values():
            self._client_network_down(each, lasts, dice)

    def _volume_on(self, host: Host, dice: random.Random) -> str:
        return dice.choice(sorted(host.kernel.mounts) or self._cluster.volumes)

    def _stop_nfsd(self, host: Host, lasts: float, dice: random.Random) -> None:
        host.kernel.exported.discard(self._volume_on(host, dice))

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

    def _hold(self, mount: Mount | None, condition: str, lasts: float) -> None:
        if mount is not None:
            setattr(mount, condition, True)
            self._after(lasts * SERVICE_FACTOR, lambda: setattr(mount, condition, False))

    def _damage(self, host: Host, lasts: float, dice: random.Random) -> None:
        """The file system shuts down after every mount, on any node, until clients stop touching the damaged part."""
        volume = self._volume_on(host, dice)
        self._cluster.damaged.add(volume)
        self._after(lasts * SERVICE_FACTOR, lambda: self._cluster.damaged.discard(volume))

    def _move(self, host: Host, lasts: float, dice: random.Random) -> None:
        target = dice.choice(["", *self._cluster.numbers])
        volume = dice.choice(self._cluster.volumes)
        self._ask("move", {"volume": volume, "node": target}, dice)

    def _fence(self, host: Host, lasts: float, dice: random.Random) -> None:
        if self._ask("fence", {"node": host.name}, dice):
            self._fenced.add(host.name)
            self._after(lasts, lambda: self._ask("unfence", {"node": host.name}, dice))

    def _ask(self, verb: str, args: dict[str, str], dice: random.Random) -> bool:
        """`hactl VERB` on any host, whatever the result. False: hactld runs nowhere."""
        running = [host.daemon for host in self._cluster.hosts.values() if host.daemon.ready]
        dice.shuffle(running)
        if not running:
            return False
        process = running[0]

        async def ask() -> None:
            try:
                await process.command(verb, args)
                answer = "done"
            except HaError as refused:
                answer = str(refused)
            process.note(f"command {verb} {args}: {answer}")

        process.when_running(lambda: process.spawn(ask()))
        return True

    def heal(self) -> None:
        """Ends all faults but those without end. Fenced nodes are unfenced."""
        self._world.note("***", f"healed{', but ' if self._lasting else ''}{', '.join(sorted(self.excused))}")
        self._cluster.network.cuts.clear()
        self._cluster.foreign.blocks.clear()
        self._cluster.checker.forget_moments()
        self._calm()
        self._cluster.damaged.clear()
        for host in self._cluster.hosts.values():
            host.kernel.connected = True
            for mount in host.kernel.mounts.values():
                mount.frozen = mount.overloaded = False
            host.files.slow = False
            if host.name not in self.excused:
                host.files.accept()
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
        self._unfence_all()

    def heal_lasting(self) -> bool:
        """Ends the faults without end. False: there was none."""
        lasting, self._lasting = self._lasting, []
        self.excused.clear()
        if lasting:
            self._world.note("***", "all healed")
        for end in lasting:
            end()
        return bool(lasting)

    def _unfence_all(self) -> None:
        """Repeatedly: there may be no leader now, or a new one that learned of the fence."""
        dice = random.Random(self._world.seed)
        for name in sorted(self._fenced):
            self._ask("unfence", {"node": name}, dice)
        if self._fenced:
            self._after(1500, self._unfence_all)
