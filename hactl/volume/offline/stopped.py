"""Changes, checks, recovers and removes a stopped volume."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial

from fencing._format import opened_data, remove_volume, stopped_volume
from fencing.acquisition import restored
from fencing.acquisition.adoption import is_reserved_by_us, remove_our_keys
from fencing.acquisition.handle import Handle, label_of, read_labels, refuse_unfinished, unfinished, update_label
from fencing.acquisition.in_flight import SETTLE_S
from fencing.acquisition.timing import Stopwatch
from fencing.devices._partitions import extend_data, partition, wipe
from fencing.errors import some
from fencing.label import ADOPTED, COPIES, MIRROR, Label
from fencing.mirror import members
from fs.address._floating_ip import PeerFile
from fs.mount._file_system import Assembly, Checker, checked_layer, prepare_host, read_pool
from fs.mount.durability import mount_options
from fs.mount.snapshots import Snapshot
from fs.mount.superblock import CheckOutcome
from fs.mount.thin.catalog import Catalog
from fs.mount.thin.protection import Notes
from fs.stack import KINDS
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.status import Wanted
from hactl.protocol.volumes import StopState
from hactl.volume.offline.disks import Say, epochs, seen_luns
from hactl.volume.offline.rules import require_stopped, require_takeable
from hactl.volume.offline.wiping import wipe_volume
from hactl.volume.settings import changed_label, with_settings
from hactl.volume.storage.adopted import mapping_of
from hactl.volume.storage.interface import room_on, stack_on
from hactl.volume.storage.sets import LunSet


@dataclass(frozen=True, slots=True, kw_only=True)
class StoppedVolume:
    """A volume that the cluster holds stopped, whether or not its label says so yet. Each operation records the stop
    first. `state` asks the cluster; `lost` are the WWIDs of LUNs that this node cannot use.

    This class handles a single LUN, LVM and md. `find` chooses a subclass for each other kind of storage."""

    cluster: Config
    luns: LunSet
    lost: tuple[str, ...]
    state: Callable[[], StopState]
    say: Say
    force: bool = False

    @staticmethod
    def find(
        name: str, cluster: Config, state: Callable[[], StopState], say: Say, *, force: bool = False
    ) -> StoppedVolume:
        """Reads only. Raises RequestRefused if the volume is not stopped, or if this node has outdated disks."""
        require_stopped(name, state(), force=force)
        luns, blank = seen_luns(name, cluster)
        lost = tuple(sorted(set(luns.label.all_wwids) - luns.devices.keys() - blank))
        require_takeable(luns.label, state(), force=force)
        kind = {MIRROR: _StoppedMirror, ADOPTED: _StoppedAdopted}.get(luns.label.stack, StoppedVolume)
        return kind(cluster=cluster, luns=luns, lost=lost, state=state, say=say, force=force)

    @property
    def name(self) -> str:
        return self.luns.label.volume

    @property
    def is_lun_set(self) -> bool:
        """Whether LVM or md joins several LUNs, of which only some may have been restored."""
        return restored.has_rounds(self.luns.label)

    def require_usable(self) -> None:
        """All LUNs must be there; of a mirror, a majority with a complete leg."""
        refuse_unfinished(self.luns.label)
        if self.luns.gone:
            ready = self.state().ready
            elsewhere = f"; run this command on {ready[0]}" if ready else ""
            raise RequestRefused(f"volume {self.name}: {self.luns.gone}{elsewhere}. Nothing was changed")

    def record_stop(self) -> None:
        """Makes the stop survive a new leader and restarts."""
        label, state = self.luns.label, self.state()
        if unfinished(label):  # No node can have taken it.
            return
        if label.wanted == Wanted.STOPPED and label.epoch >= state.epoch_meant and not state.holders:
            return
        if not self._may_write_label():
            raise RequestRefused(f"volume {self.name}: {self.luns.gone}")
        with self._owned(whole=False) as (_, handle):
            if handle.label is None:
                raise HaError(f"volume {self.name}: too few LUNs of its mirror have an up-to-date label")

    def change(self, settings: ChangeSettings) -> None:
        """Writes other settings to the label."""
        self.require_usable()
        with_settings(self.luns.label, settings)  # A refusal must come before the disks are taken.
        if features := mount_options.features(self.luns.label.fstype, settings.mount_options or ()):
            with self._checker() as (checker, before_write):
                checker.enable(features, before_write)
        # The check has raised the epoch, which the nodes may have reported by now.
        current = self.find(self.name, self.cluster, self.state, self.say, force=self.force) if features else self
        with current._owned(change=partial(changed_label, settings)):
            pass

    def check(self, *, repair: bool, discard_log: bool, generation: int = 0) -> tuple[CheckOutcome, int]:
        """Returns the outcome, and the number of errors that the superblock records afterwards. The label gets the
        handle `generation` first."""
        self.require_usable()
        with self._checker(generation) as (checker, before_write):
            if repair:
                before_write()
            outcome = checker.repair(discard_log=discard_log) if repair else checker.check(before_write)
            return outcome, checker.recorded_errors()

    @contextmanager
    def _checker(self, generation: int = 0) -> Iterator[tuple[Checker, Callable[[], None]]]:
        """The function must be called before the file system is written."""
        owned = self._owned(change=lambda label: label.with_generation(generation))
        with owned as (label, handle), self._file_system(label, handle) as storage:
            layer = partial(checked_layer, self.name, label.volume_uuid, label.protect_days)
            with layer(*storage) if label.thin else nullcontext(storage) as (device, before_write):
                yield Checker(volume=self.name, fstype=label.fstype, device=device, say=self.say), before_write

    def require_snapshot_tools(self) -> None:
        prepare_host(self.name)

    def catalog(self) -> Catalog | None:
        return found[0] if (found := self._pool()) else None

    def _pool(self) -> tuple[Catalog, Notes] | None:
        """Returns None if the data has no snapshot layer. The label gets a new epoch, so `find` must be repeated."""
        self.require_usable()
        with self._owned() as (label, handle), self._file_system(label, handle) as (device, _):
            return read_pool(self.name, device)

    def last_clients(self) -> list[str]:
        """Returns the addresses that were connected when the volume stopped. It needs no reservation."""
        label, devices = self.luns.label, self.luns.labelled
        current = devices.keys() & members.having(label, members.COMPLETE) if label.stack == MIRROR else devices
        room = room_on(devices[wwid] for wwid in current)
        return sorted({peer.host for peer in PeerFile(room, nfs3="3" in label.nfs_versions).load().peers})

    def relabel(self, change: Callable[[Label], Label]) -> None:
        self.require_usable()
        with self._owned(change=change):
            pass

    @contextmanager
    def _file_system(self, label: Label, handle: Handle) -> Iterator[tuple[str, Callable[[], None]]]:
        """Yields the device of the file system, and the function that must be called before it is written."""
        _refuse_restored(label, handle)
        joined = Assembly(stack_on(self.luns.devices, label, label.stack))
        try:
            joined.assemble()
            yield joined.stack.device, lambda: None
        finally:
            joined.disassemble()

    def _may_write_label(self) -> bool:
        """One LUN is enough, since the newest label counts."""
        return True

    def where_data_stays(self) -> list[str]:
        """Returns a sentence for each LUN whose state only the label records."""
        return []

    def remove(self, *, with_data: bool) -> list[str]:
        """Removes label and reservation from the LUNs that are left. Returns the WWIDs that `with_data` did not erase.

        The label's LUN of an adopted volume is emptied, and its data LUNs are never written. One that this cluster has
        not reserved stays unreserved, because the old server may be using it again after an interrupted command."""
        identity, data = self.cluster.identity, self.luns.data
        with opened_data(list(data.values())) as luns:
            reserved = [data[lun.wwid] for lun in luns if is_reserved_by_us(lun, identity)]
        with self._owned(whole=False, data=reserved) as (label, handle):
            with opened_data([device for device in data.values() if device not in reserved]) as luns:
                for lun in luns:
                    remove_our_keys(lun, identity, handle.key.value)
            unerased = wipe_volume(self.luns, self.say) if with_data else []
            remove_volume(handle, list(self.luns.labelled.values()), emptied=with_data or label.stack == ADOPTED)
        return unerased

    def accept_restore(self, generation: int) -> tuple[str, ...]:
        """Lets the volume be served although some LUNs went back, and returns their WWIDs. A restored member of an md
        mirror is emptied, and the next primary copies all data to it. It can be repeated after an interruption.
        In every other case the files went back, so the label gets the handle `generation`."""
        self.require_usable()
        with self._owned() as (label, handle):
            wwids = restored.restored(read_labels(handle.luns, handle.spread, Stopwatch(time.monotonic)))
            if wwids and KINDS[label.stack].copies:
                joining = tuple(sorted({*label.joining, *wwids}))
                if label.leaving or set(label.wwids) <= set(joining):
                    raise RequestRefused(
                        f"no LUN of volume {self.name} is known to be complete and current: undo the restore, or "
                        "restore all its LUNs from one consistent snapshot. No data was changed"
                    )
                for wwid in wwids:  # md would trust its superblock, and copy only what the bitmap lists
                    wipe(partition(self.luns.devices[wwid], 2))
                for _ in range(COPIES):
                    update_label(handle, lambda label: replace(label, joining=joining))
            else:
                for _ in range(COPIES):
                    update_label(handle, lambda label: label.with_generation(generation))
            restored.accept(handle, wwids)
        return wwids

    def list_snapshots(self) -> list[Snapshot]:
        if self.luns.label.thin:
            if (found := self._pool()) is None:
                return []
            (catalog, notes), label = found, self.luns.label
            left = [each for each in catalog.snapshots if each.name in catalog.names_after(label.snapshot_orders)]
            reasons = notes.protections(catalog, label.protect_days, (), time.time())
            return [notes.describe(each, reasons[each.name]) for each in left]
        with self._volume_group() as group:
            return group.inactive_snapshots()

    def remove_snapshot(self, name: str) -> None:
        with self._volume_group() as group:
            if name not in [snapshot.name for snapshot in group.inactive_snapshots()]:
                raise RequestRefused(f"there is no snapshot {name}; see `hactl volume snapshot list {self.name}`")
            group.remove_snapshot(name)

    @contextmanager
    def _volume_group(self) -> Iterator[Assembly]:
        """It is not activated, so this also works with a snapshot that the kernel cannot load."""
        self.require_usable()
        if not self.luns.label.stack.startswith("lvm"):
            raise RequestRefused(f"volume {self.name}: only a volume on LVM can have snapshots")
        with self._owned() as (label, handle):
            _refuse_restored(label, handle)  # LVM would update old metadata.
            group = Assembly(stack_on(self.luns.devices, label, label.stack))
            group.rename_group()  # A volume group keeps its old name until a renamed volume is activated.
            yield group

    @contextmanager
    def _owned(
        self, *, whole: bool = True, change: Callable[[Label], Label] = replace, data: list[str] | None = None
    ) -> Iterator[tuple[Label, Handle]]:
        """The label is always written. Otherwise the next primary would have to wait for writes of this epoch.
        `data` are the data LUNs to take, if not all."""
        record = epochs(self.name)

        def intent(epoch: int) -> None:
            # A question or a slow disk may have taken a long time.
            require_takeable(self.luns.label, self.state(), force=self.force)
            record["intent"](epoch)

        def settle() -> None:
            self.say(f"waiting {SETTLE_S} s for the writes of an earlier primary to end")
            time.sleep(SETTLE_S)

        with stopped_volume(
            list(self.luns.labelled.values()),
            self.cluster.identity,
            floor=max(record["floor"], self.state().epoch_meant),
            intent=intent,
            whole=whole,
            settle=settle,
            stopped_at=self.luns.label.epoch,
            change=change,
            data=list(self.luns.data.values()) if data is None else data,
        ) as owned:
            yield owned


class _StoppedMirror(StoppedVolume):
    @contextmanager
    def _file_system(self, label: Label, handle: Handle) -> Iterator[tuple[str, Callable[[], None]]]:
        """A mirror is checked on one leg."""
        _refuse_restored(label, handle)
        leg = min(members.having(label, members.COMPLETE) & self.luns.devices.keys())
        extend_data(self.luns.devices[leg], label.data_bytes)  # An earlier release may have made it too small.

        def give_up_other_legs() -> None:
            """The label must record this BEFORE one leg is written without the others."""
            if others := members.legs(label_of(handle)) - {leg}:
                for _ in range(COPIES):
                    update_label(handle, lambda label: members.forgetting(label, others))
                self.say(f"writing to the leg {leg}; {some(sorted(others))} gets a full copy when the volume starts")

        yield partition(self.luns.devices[leg], 2), give_up_other_legs

    def _may_write_label(self) -> bool:
        return members.is_majority(self.luns.label, self.luns.devices)

    def where_data_stays(self) -> list[str]:
        label, devices, lines = self.luns.label, self.luns.devices, []
        for wwid in sorted(members.legs(label)):
            state = members.of(label)[wwid].state
            where = partition(devices[wwid], 2) if wwid in devices else "not seen on this node"
            verdict = "has the complete data" if state == members.COMPLETE else f"is {state}: DO NOT USE its data"
            lines.append(f"the leg {wwid} ({where}) {verdict}")
        return lines


class _StoppedAdopted(StoppedVolume):
    @contextmanager
    def _file_system(self, label: Label, handle: Handle) -> Iterator[tuple[str, Callable[[], None]]]:
        with mapping_of(label).mapped(self.luns.data) as device:
            yield device, lambda: None


def _refuse_restored(label: Label, handle: Handle) -> None:
    found = read_labels(handle.luns, handle.spread, Stopwatch(time.monotonic))
    restored.refuse_restored(label, found, handle.luns, handle.spread)
