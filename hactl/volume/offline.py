"""Creates a volume, and stops, changes, checks and removes one that no node serves.

These functions run in the process of a command, on the disks of this node. They take the disks with a new epoch, as a
primary does, and hactld reads the result from the labels afterwards.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from fencing._format import format_volume, remove_volume, stopped_volume
from fencing.acquisition.handle import Handle, label_of, read_labels, update_label
from fencing.acquisition.restored import refuse_restored
from fencing.acquisition.timing import Stopwatch
from fencing.devices._discover import disks, look_at
from fencing.devices._disk import label_on, open_lun
from fencing.devices._partitions import contents, extend_data, partition
from fencing.errors import FencingError, some
from fencing.label import COPIES, MIRROR, Label, VolumeSettings
from fencing.mirror import members
from fencing.model import PROBE_EPOCH
from fencing.port import Lun
from fencing.preflight.device_check import CheckResult, check_device
from fs.mount._assemble import Assembly
from fs.mount._check import Checker, CheckOutcome
from fs.stack import Stack
from hactl.api.stopping import StopState
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.volume.record import Records
from hactl.volume.storage import sets as lun_sets
from hactl.volume.storage.fenced_disk import SETTLE_S
from hactl.volume.storage.sets import LunSet

STABLE, BOOT = Path("/var/lib/hactl"), Path("/run/hactl")
Say = Callable[[str], None]


class NoDisksSeen(RequestRefused):
    """This node sees no disk with a label of the volume."""


def epochs(name: str) -> dict[str, Any]:
    """`floor` and `intent` of `fencing.acquisition.acquire`, from the records of this node."""
    records = Records(STABLE, BOOT)
    return {"floor": records.floor(name), "intent": partial(records.intend, name)}


def check_disk(device: str, cluster: Config, *, overwrite: bool = False) -> list[CheckResult]:
    """Tests the reservation commands of a disk. It is reserved for that only if it is empty, or if the administrator
    has agreed to `overwrite` it: another host may be using it without reservations, and its writes would fail."""
    with closing(open_lun(device)) as lun:
        blocker = lun.in_use() or (None if overwrite else _not_empty(device, lun))
        return check_device(lun.port, cluster.identity.key(PROBE_EPOCH), blocker)


def _not_empty(device: str, lun: Lun) -> str | None:
    try:
        found = [*filter(None, [label_on(lun.labels)[1]]), *contents(device)]
    except (FencingError, OSError) as error:
        return f"it cannot be read: {error}"
    return f"it is not empty: {', '.join(found)}" if found else None


def create(
    devices: Sequence[str],
    new: VolumeSettings,
    cluster: Config,
    *,
    witness: str,
    snapshot_percent: int,
    overwrite: bool,
    say: Say,
) -> Label:
    """Formats the disks as one volume. `witness` is the one of them that is a mirror witness, or empty."""

    def join(uuid: str, parts: tuple[str, ...]) -> Assembly:
        return Assembly(Stack.of(new.stack, new.volume, uuid, parts), snapshot_percent)

    options = {"join": join if new.stack else None, "witness": witness, "force": overwrite, **epochs(new.volume)}
    return format_volume(devices, new, cluster.identity, say=say, **options)


def seen_luns(name: str, cluster: Config) -> tuple[LunSet, set[str]]:
    """The disks of a volume that this node sees, which may not be all, and the WWIDs of the disks without a label."""
    seen = []
    for disk in disks():
        with suppress(OSError):  # It has been removed since it was listed.
            seen.append(look_at(disk.device))
    found, _ = lun_sets.gather(seen, cluster.cluster.uuid)
    mine = [luns for luns in found.values() if luns.label.volume == name]
    if not mine:
        raise NoDisksSeen(f"volume {name}: this node sees none of its disks. Nothing was changed")
    if len(mine) > 1:
        what = f"volume {name}: {len(mine)} volumes of this name are seen on this node"
        raise RequestRefused(f"{what}. Nothing was changed")
    return mine[0], {disk.wwid for disk in seen if disk.label is None}


def require_stopped(name: str, state: StopState, *, force: bool = False) -> None:
    """`force` accepts a node that cannot serve the volume any more but still has it mounted."""
    if not state.stopped:
        raise RequestRefused(f"volume {name} is not stopped: `hactl volume stop {name}` first. Nothing was changed")
    if state.holders and not force:
        raise RequestRefused(
            f"{some(state.holders)} has not released volume {name}; see `hactl status`. To take the disks from that "
            f"node, run `hactl volume stop {name} --force`. Nothing was changed"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class StoppedVolume:
    """A volume that the cluster holds stopped, whether or not its label says so yet. Each operation records the stop
    first. `state` asks the cluster; `lost` are the WWIDs of LUNs that this node cannot use."""

    cluster: Config
    luns: LunSet
    lost: tuple[str, ...]
    state: Callable[[], StopState]
    say: Say
    force: bool = False

    @classmethod
    def find(
        cls, name: str, cluster: Config, state: Callable[[], StopState], say: Say, *, force: bool = False
    ) -> StoppedVolume:
        """Reads only. Raises RequestRefused if the volume is not stopped, or if this node has outdated disks."""
        require_stopped(name, state(), force=force)
        luns, blank = seen_luns(name, cluster)
        lost = tuple(sorted(set(luns.label.wwids) - luns.devices.keys() - blank))
        found = cls(cluster=cluster, luns=luns, lost=lost, state=state, say=say, force=force)
        found._confirm()
        return found

    @property
    def name(self) -> str:
        return self.luns.label.volume

    def require_usable(self) -> None:
        """All LUNs must be there; of a mirror, a majority with a complete leg."""
        if self.luns.gone:
            ready = self.state().ready
            elsewhere = f"; run this command on {ready[0]}" if ready else ""
            raise RequestRefused(f"volume {self.name}: {self.luns.gone}{elsewhere}. Nothing was changed")

    def record_stop(self) -> None:
        """Makes the stop survive a new leader and restarts. One LUN is enough, since the newest label counts."""
        label, state = self.luns.label, self.state()
        if label.wanted == "stopped" and label.epoch >= state.epoch_meant and not state.holders:
            return
        if label.stack == MIRROR and not members.is_majority(label, self.luns.devices):
            raise RequestRefused(f"volume {self.name}: {self.luns.gone}")
        with self._owned(whole=False) as (_, handle):
            if handle.label is None:
                raise HaError(f"volume {self.name}: too few LUNs of its mirror have an up-to-date label")

    def change(self, settings: Mapping[str, Any]) -> None:
        """Writes other settings to the label."""
        self.require_usable()

        def changed(label: Label) -> Label:
            renamed: dict[str, Any] = {"first_name": label.server_name} if "volume" in settings else {}
            return replace(label, **settings, **renamed)

        with self._owned(change=changed):
            pass

    def check(self, *, repair: bool, discard_log: bool) -> tuple[CheckOutcome, int]:
        """Returns the outcome, and the number of errors that the superblock records afterwards."""
        self.require_usable()
        with self._owned() as (label, handle):
            found = read_labels(handle.luns, handle.spread, Stopwatch(time.monotonic))
            refuse_restored(label, found, handle.luns, handle.spread)
            leg = min(members.having(label, members.COMPLETE) & self.luns.devices.keys())
            if label.stack == MIRROR:  # An earlier release may have made the partition too small.
                extend_data(self.luns.devices[leg], label.data_bytes)
            before_write = partial(self._give_up_other_legs, handle, leg)
            joined = Assembly(self._stack(label, leg))
            try:
                joined.assemble()
                checker = Checker(volume=self.name, fstype=label.fstype, device=joined.stack.device, say=self.say)
                if repair:
                    before_write()
                outcome = checker.repair(discard_log=discard_log) if repair else checker.check(before_write)
                return outcome, checker.recorded_errors()
            finally:
                joined.disassemble()

    def _stack(self, label: Label, leg: str) -> Stack:
        """A mirror is checked on one leg."""
        parts = {wwid: partition(device, 2) for wwid, device in self.luns.devices.items()}
        if label.stack == MIRROR:
            return Stack.of("", self.name, label.volume_uuid, (parts[leg],))
        joining, leaving = (tuple(parts[wwid] for wwid in wwids) for wwids in (label.joining, label.leaving))
        stack = Stack.of(label.stack, self.name, label.volume_uuid, tuple(parts.values()))
        return replace(stack, joining=joining, leaving=leaving)

    def _give_up_other_legs(self, handle: Handle, leg: str) -> None:
        """The label must record this BEFORE one leg is written without the others."""
        if label_of(handle).stack == MIRROR and (others := members.legs(label_of(handle)) - {leg}):
            for _ in range(COPIES):
                update_label(handle, lambda label: members.forgetting(label, others))
            self.say(f"writing to the leg {leg}; {some(sorted(others))} gets a full copy when the volume starts")

    def remove(self, *, wipe: bool) -> None:
        """Removes label and reservation from the LUNs that are left."""
        with self._owned(whole=False) as (_, handle):
            remove_volume(handle, list(self.luns.devices.values()), with_data=wipe)

    def _confirm(self) -> StopState:
        """Raises RequestRefused unless the cluster allows this node to take the disks now."""
        state, label = self.state(), self.luns.label
        require_stopped(self.name, state, force=self.force)
        if state.uuid not in ("", label.volume_uuid):
            why = "the disks on this node belong to another volume of this name"
        elif label.epoch < state.epoch:
            why = f"its label has epoch {label.epoch} on this node and {state.epoch} on another; use that node"
        elif state.doubt and (label.wanted != "stopped" or state.holders):
            why = f"its stop is not certain, because {state.doubt}"
        else:
            return state
        raise RequestRefused(f"volume {self.name}: {why}. Nothing was changed")

    @contextmanager
    def _owned(
        self, *, whole: bool = True, change: Callable[[Label], Label] = replace
    ) -> Iterator[tuple[Label, Handle]]:
        """The label is always written. Otherwise the next primary would have to wait for writes of this epoch."""
        record = epochs(self.name)

        def intent(epoch: int) -> None:
            self._confirm()  # A question or a slow disk may have taken a long time.
            record["intent"](epoch)

        def settle() -> None:
            self.say(f"waiting {SETTLE_S} s for the writes of an earlier primary to end")
            time.sleep(SETTLE_S)

        with stopped_volume(
            list(self.luns.devices.values()),
            self.cluster.identity,
            floor=max(record["floor"], self.state().epoch_meant),
            intent=intent,
            whole=whole,
            settle=settle,
            stopped_at=self.luns.label.epoch,
            change=change,
        ) as owned:
            yield owned


def where_data_stays(label: Label, devices: Mapping[str, str]) -> list[str]:
    """For each leg of a mirror, a sentence on whether it has the data. Only the label records that."""
    if label.stack != MIRROR:
        return []
    lines = []
    for wwid in sorted(members.legs(label)):
        state = members.of(label)[wwid].state
        where = partition(devices[wwid], 2) if wwid in devices else "not seen on this node"
        verdict = "has the complete data" if state == members.COMPLETE else f"is {state}: DO NOT USE its data"
        lines.append(f"the leg {wwid} ({where}) {verdict}")
    return lines
