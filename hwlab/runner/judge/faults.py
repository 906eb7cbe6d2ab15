"""Injects the faults of a plan, and tells the watch what they excuse."""

import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar, assert_never

from hwlab.cluster.faults import DAEMON
from hwlab.machines.protocols import Host, PowerState
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN
from hwlab.runner.judge import blocks, labels, rules
from hwlab.runner.judge.disks import Disk, await_boot
from hwlab.runner.judge.labels import COMPLETE, COPYING
from hwlab.runner.judge.plan import Aim, Fault, Kind
from hwlab.runner.judge.rules import Damage
from hwlab.runner.judge.scene import Scene
from hwlab.runner.judge.tables import SECTOR_BYTES, Spot

T = TypeVar("T")
Undo = Callable[[], object]

DROP_S = 30.0
"""How long a restore waits for the label to give up the failed disk."""
_RESET = """
import contextlib, ctypes, os, socket, subprocess, sys
PIDFD_OPEN, PIDFD_GETFD = 434, 438
for pid in subprocess.run(["pidof", "iscsid"], capture_output=True).stdout.split():
    process = ctypes.CDLL(None).syscall(PIDFD_OPEN, int(pid), 0)
    for name in os.listdir(f"/proc/{int(pid)}/fd"):
        with contextlib.suppress(OSError, ValueError):
            connection = socket.socket(fileno=ctypes.CDLL(None).syscall(PIDFD_GETFD, process, int(name), 0))
            if connection.family == socket.AF_INET and connection.getpeername()[0] in sys.argv[1:]:
                connection.shutdown(socket.SHUT_RDWR)
                print("reset")
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BadSector:
    disk: Disk
    spot: Spot
    block: int | None
    """The client's block that was there when the sector failed."""


@dataclass(kw_only=True)
class Injector:
    scene: Scene
    counts: Counter[str]
    backups: Mapping[Disk, bytes] = field(default_factory=dict)
    sectors: list[BadSector] = field(default_factory=list)
    """The sectors that are bad now."""

    def inject(self, fault: Fault, disk: Disk) -> Undo:
        """Returns what ends the fault. A fault that is impossible at this moment is logged, and not counted."""
        self.scene.log(f"fault: {fault} ({disk.name}; the primary is {self.scene.primary.name})")
        undo = self._inject(fault, disk)
        if undo is None:
            self.scene.log(f"skipped: {fault}")
            return lambda: None
        self.counts[fault.kind] += 1

        def end() -> None:
            undo()
            self.scene.log(f"ended: {fault}")

        return end

    def _inject(self, fault: Fault, disk: Disk) -> Undo | None:
        scene, kind = self.scene, fault.kind
        match kind:
            case Kind.HEALING_SECTOR | Kind.DEAD_SECTOR:
                return self._spoil(disk, fault)
            case Kind.DELAY:
                disk.change(lambda state: replace(state, delays_ms=(*state.delays_ms, fault.delay_ms)))
                return lambda: disk.change(lambda now: replace(now, delays_ms=_without(now.delays_ms, fault.delay_ms)))
            case Kind.HANG:
                disk.change(lambda state: replace(state, hangs=state.hangs + 1))
                return lambda: disk.change(lambda state: replace(state, hangs=state.hangs - 1))
            case Kind.FAIL:
                return self._fail(disk)
            case Kind.RESET:
                argv = ["python3", "-ISc", _RESET, *disk.host.addresses.values()]
                return (lambda: None) if scene.primary.command.run(argv, timeout_s=60, check=False).text else None
            case Kind.CUT:
                disk.host.links[SAN].cut()
                return disk.host.links[SAN].heal
            case Kind.RESTORE_DISK:
                undo = self._fail(disk)
                if self._await_drop(disk) and self._restore(disk):
                    return undo
                undo()
                return None
            case Kind.RESTORE_HOST:
                undo = self._kill(scene.primary, disk.host)
                if self._restore(disk):
                    return undo
                undo()
                return None
            case Kind.KILL_HOST:
                return self._kill(disk.host)
            case Kind.KILL_PRIMARY:
                return self._kill(scene.primary)
            case Kind.KILL_WITNESS:
                return self._kill(scene.witness)
            case Kind.POWER_LOSS:
                return self._kill(scene.primary, *(each.host for each in scene.disks))
            case Kind.KILL_DAEMON:
                argv = ["systemctl", "kill", "--kill-who=main", "--signal=KILL", DAEMON]
                return None if scene.primary.command.run(argv, timeout_s=60, check=False).status else lambda: None
            case Kind.MOVE:
                scene.admin.start("move")
                return lambda: None
            case _:
                assert_never(kind)

    def _damage(self, disk: Disk, numbers: range) -> Damage:
        self.scene.watch.unreadable.append(damage := Damage(disk=disk.name, blocks=numbers, began_s=time.monotonic()))
        return damage

    def _fail(self, disk: Disk) -> Undo:
        damage = self._damage(disk, blocks.BLOCKS)
        disk.change(lambda state: replace(state, failures=state.failures + 1))
        return lambda: disk.change(lambda state: replace(state, failures=state.failures - 1), then=_ending(damage))

    def _spoil(self, disk: Disk, fault: Fault) -> Undo | None:
        places = self._places(disk, fault.aim)
        if not places:
            return None
        offset, block = places[int(fault.place * len(places))]
        spot = Spot(offset // SECTOR_BYTES, heals=fault.kind is Kind.HEALING_SECTOR)
        self.scene.log(f"sector {spot.sector} of {disk.name} is bad" + (f"; it has block {block}" if block else ""))
        # No block can be found without the pool's metadata. Labels and bitmaps are not needed to read one.
        affected = blocks.BLOCKS if fault.aim is Aim.POOL else range(0) if block is None else rules.around(block)
        damage, sector = self._damage(disk, affected), BadSector(disk=disk, spot=spot, block=block)
        disk.change(lambda state: replace(state, spots=(*state.spots, spot)))
        self.sectors.append(sector)
        self.counts[f"sector-in-{fault.aim}"] += 1

        def undo() -> None:
            disk.change(lambda state: replace(state, spots=_without(state.spots, spot)), then=_ending(damage))
            self.sectors.remove(sector)

        return undo

    def _places(self, disk: Disk, aim: Aim) -> list[tuple[int, int | None]]:
        """Returns offsets, each with the client's block there. Blocks that another leg still lacks are preferred."""
        match aim:
            case Aim.BITMAP:
                return [(labels.BITMAP_OFFSET, None)]
            case Aim.LABEL:
                return [(offset, None) for offset in labels.COPY_OFFSETS]
            case Aim.POOL:
                return [(offset, None) for offset in blocks.pool_metadata(disk.read())]
            case Aim.DATA:
                watch, acknowledged = self.scene.watch, self.scene.load.acknowledged.copy()
                legs = {each: blocks.scan(each.read()) for each in self.scene.disks if watch.state(each)}
                model = legs.get(disk, {}) if watch.state(disk) == COMPLETE else max(legs.values(), key=len)
                lacking = {n for found in legs.values() for n in rules.missing_writes(acknowledged, found, blocks.HOT)}
                chosen = lacking.intersection(model) or set(blocks.COLD).intersection(model)
                return sorted((model[number].offset, number) for number in chosen)
            case _:
                assert_never(aim)

    def _await_drop(self, disk: Disk) -> bool:
        """A copy that ended just before the disk failed can still make it complete, but only in the next label."""
        watch = self.scene.watch
        watch.read_labels()
        settled_seq = watch.label.seq + 2

        def is_dropped() -> bool:
            return watch.state(disk) != COMPLETE and (watch.state(disk) != COPYING or watch.label.seq >= settled_seq)

        return self.scene.wait(DROP_S, is_dropped)

    def _restore(self, disk: Disk) -> bool:
        """Restores a disk only if another leg has every write, and can prove that with its own label."""
        watch = self.scene.watch
        watch.read_labels()
        own_labels = [other.label() for other in watch.having(COMPLETE) if other is not disk]
        if disk not in self.backups or not any(own and own.states[own.wwid] == COMPLETE for own in own_labels):
            return False
        watch.note_restore(disk)
        disk.overwrite(self.backups[disk])
        self.scene.log(f"{disk.name} is restored")
        return True

    def _kill(self, *hosts: Host) -> Undo:
        running = list({host.name: host for host in hosts if host.power.state() is PowerState.ON}.values())
        in_parallel(lambda host: host.power.off(), running)
        disks = [disk for disk in self.scene.disks if any(disk.host is host for host in running)]
        self.counts.update("lost-cache" for disk in disks if disk.loses_cache and self.scene.watch.state(disk))

        def undo() -> None:
            for host in running:
                host.power.on()
            self.scene.in_background(lambda: in_parallel(await_boot, running))
            for disk in disks:
                disk.apply()

        return undo


def _ending(damage: Damage) -> Callable[[], None]:
    def end() -> None:
        damage.ended_s = time.monotonic()

    return end


def _without(items: tuple[T, ...], item: T) -> tuple[T, ...]:
    place = items.index(item)
    return items[:place] + items[place + 1 :]
