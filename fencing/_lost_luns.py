"""Changes the LUNs of a volume that no node serves. The administrator's command fences those that are left.

Acknowledged writes may be lost with a LUN, so the label that gives it up also stores the new handle `generation`.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from fencing._format import _opened, _refused, erase_labels, fence_and_wait, refuse_full
from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition._threads import Threads
from fencing.acquisition.acquire import Intent, Settle, fence, stamp, stamp_one
from fencing.acquisition.handle import label_of, must_be_good, read_labels, update_label
from fencing.acquisition.timing import Stopwatch
from fencing.devices._disk import label_on, open_lun
from fencing.devices._partitions import blank, extend_data, partition_disk, room_bytes
from fencing.errors import some
from fencing.label import COPIES, Label, newest_label
from fencing.mirror import members
from fencing.model import Identity

FORCED_EPOCHS = 1 << 16
"""More owners than the rest of a mirror can have had without one leg: if that returns, its labels are older."""


def replace_lost(
    devices: Sequence[str], lost: str, new: str, identity: Identity, *, floor: int, intent: Intent, generation: int = 0
) -> None:
    """Give a mirror that no node can serve, since the LUN `lost` is gone permanently, an empty disk in its place.
    `devices`: what is left of it. `new` may be the LUN that was replacing `lost` when that failed. If this is
    interrupted, it can be repeated.

    FormatRefused, LabelError, DeviceBusy, ForeignOwner: nothing was changed, but the disks may have been fenced. The
    next owner takes them from there.
    """
    stopwatch = Stopwatch(time.monotonic)
    with _opened(devices) as disks, closing(open_lun(new)) as added, closing(Threads()) as spread:
        luns = [lun for _, lun in disks]

        def read() -> Label:
            label = newest_label(read_labels(luns, spread, stopwatch), identity)
            if set(label.wwids) - {lun.wwid for lun in luns} != {lost}:
                raise _refused(
                    devices[0], f"{lost} must be the only missing LUN of volume {label.volume}", "see `hactl status`"
                )
            return label

        before = read()
        refuse_other_change(before, lost, added.wwid)
        begun = added.wwid in before.joining
        needed = 0 if begun else refuse_misfit(new, before, {lun.wwid: device for device, lun in disks}, lost)
        if not begun and added.wwid not in before.loose:
            refuse_full(new, added, 0)
        floor = max(floor, before.epoch)
        handle = fence_and_wait(luns, identity, floor=floor, intent=intent, stopwatch=stopwatch, spread=spread)
        label = read()
        if label.epoch != before.epoch:  # so its owner had the lost LUN, too, and what it wrote last may be there alone
            raise _refused(
                devices[0], f"a node has acquired volume {label.volume} in the meantime", "see `hactl status`"
            )
        label = label.with_generation(generation)
        if begun:
            label = set_change.extended(label, {}, lost=lost)
            stamp(handle, replace(label, epoch=handle.epoch, seq=label.seq + 1), stopwatch=stopwatch)
            return
        known = set_change.announced(label, [added.wwid])
        stamp(handle, replace(known, epoch=handle.epoch, seq=label.seq + 1), stopwatch=stopwatch)
        set_change.release(handle, added, identity, blank=lambda: blank(new), erase=lambda: erase_labels(added))
        extend = partial(set_change.extended, new={added.wwid: added.size_bytes()}, lost=lost)
        set_change.prepare(
            handle,
            added,
            identity,
            extend(label_of(handle)),
            still_good=lambda: must_be_good(handle),
            make_partitions=lambda: partition_disk(new, with_data=True, at_least=needed),
        )
        for _ in range(COPIES):
            update_label(handle, extend)


def refuse_other_change(label: Label, lost: str, new: str) -> None:
    """FormatRefused if `new` cannot take the place of `lost`, because of a change that is under way."""
    name = label.volume
    if lost in label.leaving and label.joining:
        if new not in label.joining:
            again = f"hactl volume replace-lun {name} {lost} {label.joining[0]}"
            raise _refused(new, f"{some(label.joining)} is already replacing {lost}", again)
    elif lost in label.leaving or (lost in label.joining and label.leaving):
        raise _refused(
            lost, f"volume {name} does not need a replacement for this LUN", f"hactl volume cancel-change {name}"
        )
    elif new in label.wwids:
        raise _refused(new, f"it already belongs to volume {name}", "use an empty disk")


def force_leg(
    device: str,
    agreed: Mapping[str, Label],
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    settle: Settle,
    generation: int = 0,
) -> None:
    """Makes one leg the data of a mirror, whatever it lacks. `agreed` has the label that each device had when that was
    decided. If that is only this leg, it becomes the whole volume."""
    stopwatch, own, epoch = Stopwatch(time.monotonic), agreed[device], max(label.epoch for label in agreed.values())
    with ExitStack() as opened:
        luns = {name: opened.enter_context(closing(open_lun(name))) for name in agreed}

        def refuse_changed() -> None:
            if any(label_on(lun.labels)[0] != agreed[name] for name, lun in luns.items()):
                raise _refused(device, f"a node is using volume {own.volume}", "see `hactl status`")

        refuse_changed()
        if (missing := own.data_bytes - room_bytes(device)) > 0:
            raise _refused(
                device, f"it is {missing} bytes too small for the volume's data", "enlarge it on the storage"
            )
        found = {lun.wwid: agreed[name] for name, lun in luns.items()}
        label = members.restarted_from(luns[device].wwid, found, secrets.token_hex(5)).with_generation(generation)
        taken, floor = [lun for lun in luns.values() if lun.wwid in label.wwids], max(floor, epoch) + FORCED_EPOCHS
        handle = fence(taken, identity, floor=floor, intent=intent, stopwatch=stopwatch, settle=settle, served=epoch)
        refuse_changed()
        extend_data(device, own.data_bytes)  # the mirror did not use the partition, which may be too small
        # The chosen leg comes first, so that an interruption never leaves the other one marked as blank without it.
        for lun in sorted(taken, key=lambda lun: lun is not luns[device]):
            stamp_one(lun, replace(label, epoch=handle.epoch), handle.epoch - 1, stopwatch)


def cancel_unserved(
    devices: Sequence[str],
    agreed: Label,
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    drop: Callable[[], None],
    reachable: Sequence[str],
    generation: int = 0,
) -> None:
    """Cancel the change that the label `agreed` shows. `devices`: the LUNs that stay. `drop` makes LVM or md forget the
    others, and raises if they have data. The next owner empties those of them that are `reachable`; any other one when
    it returns. The labels are written last, so an interrupted call can be repeated."""
    stopwatch = Stopwatch(time.monotonic)
    with _opened(devices) as disks, closing(Threads()) as spread:
        luns = [lun for _, lun in disks]

        def read() -> Label:
            label = newest_label(read_labels(luns, spread, stopwatch), identity)
            if label.epoch > agreed.epoch or (label.epoch == agreed.epoch and label.seq > agreed.seq):
                raise _refused(
                    devices[0], f"a node has used volume {label.volume} in the meantime", "see `hactl status`"
                )
            return label

        read()
        handle = fence_and_wait(
            luns, identity, floor=max(floor, agreed.epoch), intent=intent, stopwatch=stopwatch, spread=spread
        )
        read()
        drop()
        new = set(agreed.wwids) - {lun.wwid for lun in luns}
        label = set_change.settled(set_change.cancelled(agreed, new)).with_generation(generation)
        loose = tuple(wwid for wwid in label.loose if wwid in reachable)
        stamp(handle, replace(label, loose=loose, epoch=handle.epoch, seq=label.seq + 1), stopwatch=stopwatch)
