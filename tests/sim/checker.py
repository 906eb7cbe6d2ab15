"""What must hold at every event, seen from outside and in true time. Every violation ends the run (`World.fail`).

    address   never on two nodes; removed when the leader says that the node's lease has ended disk      never two
    handles that can write; no key comes back; never without an owner; no write of an old owner lands
              after a newer one acquired the disk; labels and generations only grow
    epochs    never reused; a node believes that it owns a disk only if it does
    data      no read older than an acknowledged write; no acknowledged write overwritten by an older one
    messages  terms only grow; one leader and one vote per term; votes and promises are durable before they are sent

`outages.py` checks that the status reports every outage.

A disk without persistence that loses its power is open to everybody until it is acquired again
(docs/manual/checks.md): then the checks of that disk and its data end, and all others continue.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from fencing.label import Label
from fencing.model import Key
from hactl.volume.record import Held
from nodewatch.ipc.view import View
from nodewatch.wire.delta import ReceivedTable, about_reader
from nodewatch.wire.frames import HEADER_BYTES, TAG_BYTES
from nodewatch.wire.heartbeat import DELTAS, HEARTBEATS, EntryFlag, Malformed, decode_status, split_heartbeat
from tests.nodewatch.cluster_sim import promised_end

from .disk import unpack
from .kernel import FIRST_DATA_BLOCK

if TYPE_CHECKING:
    from .cluster import Cluster
    from .disk import Unit
    from .host import Host


@dataclass(slots=True)
class LeaseEnd:
    """A leader says that a revoked node's lease has ended at `safe_at`: then its address must be gone."""

    leader: str
    term: int
    safe_at: float


@dataclass(slots=True)
class DiskHistory:
    volume: str
    seen: set[int]
    gone: set[int]
    closed: bool
    generation: int
    label_epoch: int
    late: set[int] = field(default_factory=set)
    """Keys that a late command registered, which the owner must remove."""
    void: bool = False
    """It lost its reservation with its power, and is no longer checked."""


class Checker:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._disks: dict[str, DiskHistory] = {}
        self._held: dict[tuple[str, str], int] = {}
        self._taken: dict[str, set[int]] = {}
        self._intended: dict[tuple[str, str], int] = {}
        self._acked: dict[tuple[str, int], int] = {}
        self._leaders: dict[int, str] = {}
        self._terms: dict[str, tuple[int, int]] = {}
        self._generations: dict[str, int] = {}
        self._lease_ends: dict[str, LeaseEnd] = {}
        self._votes: dict[tuple[str, int], int] = {}
        self._tables: dict[tuple[str, int, int], ReceivedTable] = {}
        self._statuses: dict[str, bytes] = {}
        self._waiting: dict[str, list[Callable[[Host], None]]] = {}
        self._late = False
        self.top_term = 0
        self.takeovers = 0
        self.acks = 0
        self.reads = 0

    def fail(self, what: str) -> None:
        self._world.fail(what)

    def when_next(self, moment: str, action: Callable[[Host], None]) -> None:
        """Calls `action` with the next node that begins to acquire a disk ("takeover") or to release a volume
        ("leave")."""
        self._waiting.setdefault(moment, []).append(action)

    def reached(self, moment: str, host: Host) -> None:
        for action in self._waiting.pop(moment, ()):
            action(host)

    def forget_moments(self) -> None:
        self._waiting.clear()

    def gate_renewed(self, host: Host, volume: str, shut_at: float) -> None:
        for other in self._cluster.hosts.values():
            if other is not host and other.kernel.gate_open(volume) and not self._outdated(host, other):
                self.fail(f"{host.name} has the address of {volume} while {other.name} has it")
        self._hold_to(host, shut_at)
        alive = {other: other.watch.core.state for other in self._cluster.hosts.values() if other.watch.alive}
        judges = [(state, other.true_time) for other, state in alive.items() if other is not host]
        changing = len({state.membership.digest for state in alive.values()}) > 1
        promised = math.inf if changing else promised_end(judges, host.number)
        if shut_at > max(promised, host.outdated_until):
            self.fail(f"the address of {host.name} is open {shut_at - promised:.1f} ms longer than others count")

    def exported(self, host: Host, volume: str) -> None:
        for other in self._cluster.hosts.values():
            both = other is not host and other.kernel.serves(volume) and host.kernel.serves(volume)
            if both and not self._outdated(host, other):
                self.fail(f"{host.name} and {other.name} both serve {volume}")

    def _outdated(self, *hosts: Host) -> bool:
        """After its clocks were stopped, a node may serve outdated data until its lease ends."""
        return any(host.outdated_until > self._world.now for host in hosts)

    def viewed(self, host: Host, view: View) -> None:
        generation, term = self._terms.get(host.name, (0, 0))
        if view.generation == generation and view.term < term:
            self.fail(f"{host.name} went back from term {term} to {view.term}")
        self._terms[host.name] = (view.generation, view.term)
        if view.role != "leader":
            return
        first = self._leaders.setdefault(view.term, host.name)
        if first != host.name:
            self.fail(f"{first} and {host.name} both lead term {view.term}")
        if view.term < self.top_term:
            return  # there is a newer leader, which this one learns before it can serve
        self.top_term = view.term
        now = self._world.now
        for name, node in view.nodes.items():
            number = self._cluster.numbers[name]
            other = self._cluster.hosts[number]
            if name == host.name or not node.confirmed or node.safe_in_ms is None:
                self._lease_ends.pop(name, None)
                continue
            safe_at = now + (node.safe_in_ms + 1) / host.rate
            self._lease_ends[name] = LeaseEnd(host.name, view.term, safe_at)
            for volume in self._cluster.volumes:
                shut_at = other.kernel.gate_shut_at(volume)
                if shut_at is not None:
                    self._hold_to(other, shut_at)

    def _hold_to(self, host: Host, shut_at: float) -> None:
        end = self._lease_ends.get(host.name)
        if shut_at <= host.outdated_until:
            return
        if end is not None and end.term == self.top_term and shut_at > end.safe_at:
            self.fail(
                f"{end.leader} says that the lease of {host.name} has ended {shut_at - end.safe_at:.1f} ms before "
                "its address goes"
            )

    def watch_started(self, host: Host, generation: int) -> None:
        if generation <= self._generations.get(host.name, 0):
            self.fail(f"{host.name}: generation {generation} of node watch was used before")
        self._generations[host.name] = generation

    def sent(self, host: Host, datagram: bytes) -> None:
        """A heartbeat's votes and promises must be durable. (`FastSeal` does not encrypt.)"""
        body = datagram[HEADER_BYTES:-TAG_BYTES]
        if body[0] not in HEARTBEATS:
            return
        try:
            if body[0] in DELTAS:  # as a reader that loses none
                reader = about_reader(body)[0].number
                table = self._tables.setdefault((host.name, host.watch.life, reader), ReceivedTable())
                status_bytes, pulses = table.read(body, reader, 0)
            else:
                status_bytes, pulses = split_heartbeat(body)
            if self._statuses.get(host.name) == status_bytes:
                return
            status = decode_status(status_bytes, pulses)
        except Malformed as error:
            self.fail(f"{host.name} sends a malformed heartbeat: {error}")
        self._statuses[host.name] = status_bytes
        stable = host.watch.stable
        if status.voted_for:
            if stable.term < status.term or (stable.term == status.term and stable.voted_for != status.voted_for):
                self.fail(
                    f"{host.name} sends its vote for n{status.voted_for} in term {status.term} before it is durable"
                )
            first = self._votes.setdefault((host.name, status.term), status.voted_for)
            if first != status.voted_for:
                self.fail(f"{host.name} votes for n{first} and n{status.voted_for} in term {status.term}")
        durable = {promise[0]: promise[2] for promise in stable.promises}
        for entry in status.entries:
            if entry.flags & EntryFlag.PROMISE and durable.get(entry.number, 0) < entry.mark:
                self.fail(f"{host.name} sends its promise to revoke n{entry.number} before it is durable")

    def add_disk(self, unit: Unit, volume: str, epoch: int) -> None:
        keys = set(unit.registrations.values())
        self._disks[unit.name] = DiskHistory(volume, keys, set(), unit.type is not None, unit.generation, epoch)

    def unit_restarted(self, unit: Unit) -> None:
        history = self._disks[unit.name]
        history.generation = 0
        history.void = history.void or unit.opened

    def unit_changed(self, unit: Unit, what: str) -> None:
        history = self._disks[unit.name]
        if unit.generation < history.generation:
            self.fail(f"{unit.name}: the generation went back")
        history.generation = unit.generation
        present = set(unit.registrations.values())
        history.gone |= history.seen - present
        if self._late:
            history.late |= present - history.seen
        history.seen |= present
        if history.void:
            return
        back = history.gone & present
        if self._late:
            history.gone -= back
            history.late |= back
        elif back:
            self.fail(f"{what}: {Key.parse(min(back))} was removed from {unit.name} and is back")
        if unit.type is None and history.closed:
            self.fail(f"{what}: {unit.name} lost its owner")
        history.closed = unit.type is not None
        self._one_handle(unit, history)

    @contextlib.contextmanager
    def late_command(self) -> Iterator[None]:
        self._late = True
        yield
        self._late = False

    def late_keys(self, excused: Container[str]) -> dict[str, list[str]]:
        """Keys that late commands registered and nobody removed, by disk. An `excused` volume may have no primary, and
        only a primary removes them."""
        units = self._cluster.units.values()
        found = {unit.name: set(unit.registrations.values()) - set(unit.state().holders) for unit in units}
        return {
            name: [str(Key.parse(key)) for key in sorted(history.late & found[name])]
            for name, history in self._disks.items()
            if name in found and history.late & found[name] and not history.void and history.volume not in excused
        }

    def _one_handle(self, unit: Unit, history: DiskHistory) -> None:
        present = set(unit.registrations.values())
        able = [name for (name, volume), key in self._held.items() if volume == history.volume and key in present]
        if len(able) > 1 and not history.void:
            self.fail(f"{' and '.join(able)} have handles that can write to {unit.name}")

    def label_written(self, unit: Unit, label: Label) -> None:
        history = self._disks[unit.name]
        if label.epoch < history.label_epoch and not history.void:
            self.fail(f"{unit.name}: the label went back from epoch {history.label_epoch} to {label.epoch}")
        history.label_epoch = max(history.label_epoch, label.epoch)

    def intended(self, host: Host, volume: str, epoch: int) -> None:
        """`host` has recorded that it will use this epoch."""
        if epoch <= self._intended.get((host.name, volume), 0):
            self.fail(f"{host.name} reuses epoch {epoch} of {volume}")
        self._intended[host.name, volume] = epoch
        self.reached("takeover", host)

    def acquired(self, host: Host, volume: str, held: Held) -> None:
        """hactld of `host` believes that it owns the disk: it must, unless a newer owner acquired it meanwhile."""
        taken = self._taken.setdefault(volume, set())
        if held.epoch in taken:
            self.fail(f"{host.name} takes {volume} with epoch {held.epoch}, which was used before")
        taken.add(held.epoch)
        self._held[host.name, volume] = held.key
        self.takeovers += 1
        for unit in self._cluster.units_of(volume):
            history = self._disks[unit.name]
            keys = set(unit.registrations.values())
            newer = any(Key.parse(key).epoch > held.epoch for key in keys | history.gone)
            holds = unit.state().holders == (held.key,) and not keys - history.late - {held.key}
            if not (history.void or newer or holds):
                self.fail(f"{host.name} believes to own {unit.name}, which says {unit.state().describe()}")
            self._one_handle(unit, history)

    def forgotten(self, host: Host, volume: str) -> None:
        self._held.pop((host.name, volume), None)

    def reinstalled(self, host: Host) -> None:
        """Epochs that it recorded but never used are forgotten."""
        for volume in self._cluster.volumes:
            self._intended.pop((host.name, volume), None)

    def rebooted(self, host: Host) -> None:
        for volume in self._cluster.volumes:
            self.forgotten(host, volume)

    def key_of(self, host: Host, volume: str) -> int:
        return self._held.get((host.name, volume), 0)

    def landed(self, unit: Unit, host: Host, number: int, data: bytes) -> None:
        history = self._disks[unit.name]
        if history.void:
            return
        value, key = unpack(data)
        epoch = Key.parse(key).epoch
        newest = max(self._taken.get(history.volume, {0}))
        if epoch < newest:
            self.fail(f"a write of {host.name} under epoch {epoch} lands on {unit.name}, which epoch {newest} owns")
        if number >= FIRST_DATA_BLOCK and value < self.acknowledged(history.volume, number):
            self.fail(f"{host.name} overwrites an acknowledged write: block {number} gets {value}")

    def acknowledged(self, volume: str, place: int) -> int:
        return self._acked.get((volume, place), 0)

    def was_acknowledged(self, volume: str, place: int, value: int) -> None:
        self._acked[volume, place] = max(value, self.acknowledged(volume, place))
        self.acks += 1

    def was_read(self, client: str, host: Host, volume: str, place: int, value: int, wanted: int, at: float) -> None:
        """`at` that time `host` answered."""
        self.reads += 1
        if value < wanted and at > host.outdated_until and not self._void(volume):
            self.fail(f"{client} reads {value} from {host.name} (block {place}); {wanted} was acknowledged before")

    def _void(self, volume: str) -> bool:
        return any(self._disks[unit.name].void for unit in self._cluster.units_of(volume))

    def at_the_end(self) -> None:
        for (volume, place), value in self._acked.items():
            for unit in self._cluster.units_of(volume):
                found = unpack(unit.blocks.get(place))[0]
                if found < value and not self._void(volume):
                    self.fail(f"block {place} of {unit.name} holds {found}; {value} was acknowledged")

    def nothing_unhandled(self) -> None:
        for host in self._cluster.hosts.values():
            if host.daemon.unhandled:
                self.fail(f"{host.name}: {'; '.join(host.daemon.unhandled)}")
