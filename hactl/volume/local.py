"""One volume on this node: its label, its disks, its state machine, and what this node reports about it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from fencing.label import ADAPTIVE, Label, MemberState
from fencing.mirror import members
from fs.model import Usage
from fs.mount.snapshots import PoolUsage
from hactl.background import Background, Job, JobOwner
from hactl.cluster.history.forecast import RecentReplays
from hactl.cluster.history.store import Takeover
from hactl.cluster.messages import (
    DELAYED,
    ORDER_NONE,
    ClientLinkReport,
    OrderReport,
    PoolReport,
    ProblemReport,
    VolumeReport,
)
from hactl.config.local_disks import is_local
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.problems import Problem
from hactl.protocol.codec import convert
from hactl.protocol.metrics import VolumeCondition, VolumeShares
from hactl.protocol.phases import VolumePhase
from hactl.volume.changes.interface import LunChanges
from hactl.volume.health.monitor import HealthMonitor
from hactl.volume.health.space import space_of
from hactl.volume.record import Records
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import VolumeStep
from hactl.volume.state_machine.machine import GIVE_UP_MS
from hactl.volume.state_machine.state import SERVED
from hactl.volume.state_machine.verdict import REPAIRABLE
from hactl.volume.steps.batch import CallBatch
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.turns import Turns
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.kinds import kind_of
from hactl.volume.storage.mirror.copy_turns import CopyTurns
from hactl.volume.storage.redundancy import PathCount
from hactl.volume.timeline import HostClock

READY_S = GIVE_UP_MS / 1000
"""So long does the answer to "could this node take the volume?" count. A primary gives a silent disk up after the same
time: when its volume goes to another node, one whose disk fell silent with the primary's is not taken for ready."""
OVERDUE_S = 1.0
"""A check that takes longer is reported, so that the leader learns of a common pause before a primary gives up."""
NOT_CHECKED = "not checked yet"


@dataclass(frozen=True, slots=True, kw_only=True)
class Chore:
    """Work of a feature on each served volume to which it applies (`upkeep/chores.py`)."""

    purpose: str
    failure: str
    """It says what the volume lacks while the work fails."""
    applies: Callable[[Label], bool]
    run: Callable[[LocalVolume], Awaitable[None]]


@dataclass(slots=True, kw_only=True)
class NodeContext:
    """What all volumes of a node share."""

    config: Config
    records: Records
    gate: GateKeeper
    clock: HostClock
    background: Background
    changed: Callable[[], None]
    finished: Callable[[Takeover], None]
    forbid: Callable[[str, VolumeStep], Awaitable[str]]
    """Called just before each step of a volume. Returns why the step must not be done now, or "" if it may."""
    other_releases: Callable[[], Mapping[str, str]]
    """No new feature or label format may be used unless it returns nothing (`cluster/releases.py`)."""
    other_links: Callable[[str], Mapping[str, ClientLinkReport]]
    """Returns the current reports of the other nodes about their links for a volume."""
    link_count: Callable[[], int]
    """Returns the number of links in the whole cluster."""
    checks: Sequence[Callable[[LocalVolume], Iterable[Problem]]] = ()
    """They find the problems that the report of a volume carries."""
    is_own_disk: Callable[[str], bool] = lambda wwid: False
    """Returns whether this node itself exports the disk with this WWID."""
    is_arriving: Callable[[str], bool] = lambda wwid: False
    """Returns whether this local disk belongs to a node that has only just appeared."""
    uses_local_disks: Callable[[], bool] = lambda: True
    """Returns whether this node has a leg, and therefore logs in to local disks."""
    await_closed_sessions: Callable[[str], None] = lambda wwid: None
    """Blocks while a disk that this node exports has commands of a closed session. Raises HaError if they last."""
    has_outdated_session: Callable[[str], bool] = lambda wwid: False
    """Returns whether this node still reaches a local disk at a former address."""
    writes_ended: Callable[[str], Coroutine[Any, Any, bool]] | None = None
    """Asks the host of a local disk whether the writes of its closed sessions have ended."""
    is_move_due: Callable[[str, int], bool] = lambda uuid, epoch: False
    """Returns whether the volume got settings in this epoch that need a move to take effect."""
    is_removed: Callable[[str], bool] = lambda uuid: False
    stepped: Callable[[LocalVolume], None] = lambda volume: None
    """Like `changed`, if nothing but this volume has changed."""
    keepalive: Callable[[], None] = lambda: None
    """Tells node watch at once whether the volumes may be served without hactld."""
    chores: list[Chore] = field(default_factory=list)
    turns: Turns = field(default_factory=lambda: Turns(1))
    copy_turns: CopyTurns = field(default_factory=CopyTurns)
    polled_mirrors: set[object] = field(default_factory=set)
    """The upkeep of each busy mirror."""
    batch: CallBatch = field(default_factory=CallBatch)
    idle_elsewhere: Callable[[], Container[str]] = tuple
    """Returns the UUIDs of the mirrors that a working primary reports as idle."""
    devices: dict[str, str] = field(default_factory=dict)
    """The device of every disk that the last scan listed, by WWID."""
    scan_due: asyncio.Event = field(default_factory=asyncio.Event)
    """Set to have the disks read soon."""

    def not_served(self, name: str) -> RequestRefused:
        return RequestRefused(f"{self.config.me} does not serve volume {name}; see `hactl status`")


@dataclass(slots=True, kw_only=True)
class LocalVolume:
    """One volume with its newest label. All methods run on the event loop."""

    node: NodeContext
    label: Label
    storage: VolumeStorage
    changes: LunChanges
    runtime: VolumeRuntime
    monitor: HealthMonitor
    jobs: JobOwner
    renamed: Callable[[LocalVolume, Label], None]
    """Receives a label with another name, and applies it unless that name is taken."""
    claims: dict[str, str]
    """Every volume of this name that is seen: UUID -> its LUNs."""
    checked_s: float
    """When the last finished check asked the disk."""
    awaits: str = ""
    """What the check under way waits for."""
    waiting: bool = False
    """The check under way has taken longer than `OVERDUE_S`."""
    timeouts_due_s: float = 0.0
    readiness_blocker: str | None = NOT_CHECKED
    """Why this node could not take the volume at the last check."""
    gone: str = ""
    """Which of its disks are not seen; "" = none."""
    services: str = ""
    """Which of the administrator's services on it failed, or why that is unknown; "" = none."""
    snapshot_trouble: str = ""
    services_paused: bool = False
    """They were stopped because its snapshots leave no space."""
    snapshot_unix_s: int = 0
    """When its newest snapshot was made; 0 = there is none."""
    pool: PoolUsage | None = None
    backups: dict[str, int] = field(default_factory=dict)
    backup_limits_s: dict[str, int] = field(default_factory=dict)
    chores: dict[Chore, Job] = field(default_factory=dict)
    failed_chores: dict[str, str] = field(default_factory=dict)
    """These two have the work, and the failures, of `upkeep/chores.py`."""
    paths: PathCount = field(default_factory=PathCount)
    usage: Usage | None = None
    """Of its file system, when it was last served here."""
    shares: VolumeShares = field(default_factory=VolumeShares)
    replay: RecentReplays = field(default_factory=RecentReplays)
    is_idle: bool = False
    """No client waits for its disks, so this node rarely asks them (`upkeep/sweep.py`)."""
    ordered: OrderReport | None = None
    dropped: bool = False

    @property
    def served(self) -> bool:
        return self.runtime.machine.phase in SERVED

    @property
    def epoch(self) -> int:
        """The newest known epoch. An acquisition writes the labels on the disks before `label` is read again."""
        handle = self.storage.disk.handle
        return max(self.label.epoch, handle.epoch if handle else 0)

    def note_waiting(self, waiting: bool) -> None:
        if waiting != self.waiting:
            self.waiting = waiting
            self.node.changed()

    def relabel(self, label: Label) -> None:
        if label.volume == self.label.volume:
            self.label = label
        elif not self.dropped:
            self.renamed(self, label)

    def drop(self) -> None:
        """The disk's thread may be waiting for a disk that is gone, so the disks are closed when that wait ends."""
        self.dropped = True
        self.jobs.close()
        self.node.background.start(self.runtime.executor.on_disk(self.storage.disk.close))
        self.runtime.executor.close()

    async def condition(self) -> VolumeCondition:
        load = await self.runtime.executor.nfs_load() if self.served else None
        usage = self.usage if self.served else None
        if usage and (states := self.storage.disk.states()):
            in_order = sum(state in (MemberState.COMPLETE, MemberState.WITNESS) for state in states.values())
            usage = replace(usage, mirror=(in_order, len(states) - in_order))
        repairs = {fault.value: self.monitor.repairs[fault] for fault in REPAIRABLE}
        paths, shares = (self.paths.working, self.paths.lost), self.shares if self.served else None
        return VolumeCondition(paths=paths, usage=usage, repairs=repairs, load=load, shares=shares)

    def failure(self) -> str:
        """Returns why this node could not take the volume, or why its last step failed."""
        machine, unready = self.runtime.machine, self.gone or self.unready()
        is_halted = machine.phase in (VolumePhase.STUCK, VolumePhase.SUSPENDED)
        return machine.failure if is_halted or (not unready and machine.failed != ORDER_NONE) else unready

    def key_and_epoch(self) -> tuple[int, int]:
        """Of this node's handle; without one, 0 and the label's epoch."""
        handle = self.storage.disk.handle
        return (handle.key.value, handle.epoch) if handle is not None else (0, self.label.epoch)

    def report(self, unfit: str) -> VolumeReport:
        """`unfit`: why this node can take no volume at all."""
        machine, label, handle = self.runtime.machine, self.label, self.storage.disk.handle
        if handle and handle.label and handle.label.epoch > label.epoch:
            label = handle.label  # The leader obeys the report with the newest epoch, so its settings must be as new.
        idle, move_due = machine.phase is VolumePhase.STANDBY, self.node.is_move_due(label.volume_uuid, self.epoch)
        why = "" if self.served else self.failure()
        health, legs = self.monitor.health, self.storage.disk.mirror_report()
        fault, explanation = self._fault()
        if fault and not (fault == DELAYED and why):
            why = explanation
        return convert(
            VolumeReport,
            label,
            phase=str(machine.phase),
            holding=machine.holding or machine.phase is VolumePhase.LISTENING,
            ready=machine.holding or (idle and not (self.gone or self.unready() or unfit)),
            why=why,
            order=machine.order,
            failed=machine.failed,
            epoch=self.epoch,
            owner=self.node.config.me if handle else label.owner,
            key=handle.key.value if handle else 0,
            device=self.storage.luns.describe(),
            uuid=label.volume_uuid,
            snapshot_unix_s=self.snapshot_unix_s if machine.phase is VolumePhase.SERVING else 0,
            snapshot_schedule=label.snapshot_schedule if label.thin else None,
            label_format=label.format,
            protect_days=None if label.protect_days < 0 else label.protect_days,
            adaptive_protection=label.protect_days == ADAPTIVE,
            pool=convert(PoolReport, self.pool) if self.pool and self.served else None,
            space=space_of(self.usage, self.pool) if self.usage and self.served else None,
            backups=self.backups if self.backups and self.served else None,
            backup_limits_s=self.backup_limits_s if self.served else {},
            replay_ms=self.replay.expected_ms if machine.phase is VolumePhase.SERVING else None,
            claims=self.claims,
            may_serve=self.runtime.may_serve,
            progress=self.runtime.progress(),
            epoch_meant=self.storage.disk.epoch_meant,
            luns=len(self.storage.taken),
            luns_next=len(label.all_wwids) if kind_of(label).fixed_devices else 0,
            change=self.changes.describe(),
            ordered=self.ordered if self.served else None,
            shut_ms=self.runtime.executor.timeline.shut_ms,
            left=self.runtime.executor.timeline.left,
            sealed=self.runtime.executor.timeline.sealed,
            nfs=self.runtime.executor.clients if machine.phase in SERVED else None,
            problems=tuple(convert(ProblemReport, found) for check in self.node.checks for found in check(self)),
            lost_paths_to=self.paths.affected,
            mirror=self.storage.disk.states(),
            legs=legs,
            members=self._members(),
            fault=fault,
            unchecked=not self.monitor.checked if self.served else idle and self.readiness_blocker is NOT_CHECKED,
            # During an acquisition, the verdict can only be that of an earlier attempt.
            hand_over=machine.holding and machine.phase is not VolumePhase.ACQUIRING and health.verdict.hand_over,
            recurring=self.runtime.backoff.recurring(self.runtime.now_ms()) or health.recurring or "",
            copy=self.storage.disk.copy,
            patience_s=machine.patience_ms // 1000 if self.timeouts_due_s else None,
            move_due=move_due,
            preparing=move_due and idle and not self.runtime.executor.is_prepared,
            move_awaits=self.runtime.executor.departure.idle_wait.awaited,
            waiting=idle and self.waiting,
            link=self.monitor.links.report,
            idle=self.is_idle and legs is not None and machine.phase is VolumePhase.SERVING,
        )

    def _members(self) -> dict[str, str]:
        label = self.storage.disk.label or self.label
        if not any(map(is_local, label.wwids)):
            return {}
        label = members.forgetting(label, self.storage.disk.outdated)
        return {wwid: str(member.state) for wwid, member in members.of(label).items()}

    def _fault(self) -> tuple[str, str]:
        """Returns why clients cannot use the volume that this node holds, as a keyword and as a sentence."""
        machine, verdict = self.runtime.machine, self.monitor.health.verdict
        if machine.phase is VolumePhase.STANDBY:
            return "", ""
        if verdict.fault is not None:
            return verdict.fault.value, verdict.text
        if not self.runtime.overdue or (machine.phase is VolumePhase.LEAVING and not machine.holding):
            return "", ""
        if machine.phase is VolumePhase.RECLAIMING:
            return DELAYED, f"new opens wait for clients to reclaim their state; see `hactl client list {machine.name}`"
        return DELAYED, f"the volume is still in the phase {machine.phase}, and clients may be waiting"

    def unready(self) -> str:
        """What the last check found, if it is not too old; "" = this node could take the volume."""
        if self.runtime.machine.phase is not VolumePhase.STANDBY:
            return ""
        if blocker := self.monitor.health.blocker or self.runtime.backoff.blocker(self.runtime.now_ms()):
            return blocker
        age_s = self.runtime.executor.timeline.clock.monotonic_s() - self.checked_s
        if age_s >= READY_S + self.runtime.machine.disk_slack_ms / 1000:
            return f"{self.awaits or 'it was not checked'} for {age_s:.0f} s"
        return self.readiness_blocker or self._awaited_leg()

    def _awaited_leg(self) -> str:
        """Only that leg would show that the other two disks were restored from a backup."""
        for wwid, state in zip(self.label.wwids, self.label.states, strict=False):
            if state == MemberState.COMPLETE and wwid not in self.node.devices and self.node.is_arriving(wwid):
                return f"it waits a moment for leg {wwid}, whose host has just started"
        return ""
