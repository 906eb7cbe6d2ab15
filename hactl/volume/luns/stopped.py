"""Recovers a stopped LVM or md volume that no node can serve: accepts a restored LUN, and removes snapshots.

The caller has fenced all LUNs of the volume (`fencing._format.stopped_volume`).
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import replace

from fencing.acquisition.acquire import stamp
from fencing.acquisition.handle import Handle, read_labels
from fencing.acquisition.restored import restored
from fencing.acquisition.timing import Stopwatch
from fencing.devices._partitions import partition, wipe
from fencing.label import Label
from fs._tools import run
from fs.mount import snapshots
from fs.mount._assemble import Assembly
from fs.mount.snapshots import Snapshot
from fs.stack import KINDS, Stack
from hactl.errors import RequestRefused


def accept_restore(label: Label, handle: Handle, devices: Mapping[str, str]) -> tuple[str, ...]:
    """Lets the volume be served although some LUNs went back, and returns their WWIDs. A restored member of an md
    mirror is emptied, and the next primary copies all data to it. It can be repeated after an interruption."""
    stopwatch = Stopwatch(time.monotonic)
    wwids = restored(read_labels(handle.luns, handle.spread, stopwatch))
    if wwids and KINDS[label.stack].copies:
        if label.leaving or set(label.wwids) <= {*wwids, *label.joining}:
            raise RequestRefused(
                f"no LUN of volume {label.volume} is known to be complete and current: undo the restore, or restore "
                "all its LUNs from one consistent snapshot. Nothing was changed"
            )
        for wwid in wwids:  # md would trust its superblock, and copy only what the bitmap lists
            wipe(partition(devices[wwid], 2))
        label = replace(label, joining=tuple(sorted({*label.joining, *wwids})))
    if wwids:
        accepted = replace(label, epoch=handle.epoch, seq=label.seq + 1)
        stamp(handle, accepted, stopwatch=stopwatch, accept_restored=True)
    return wwids


def list_snapshots(label: Label, devices: Mapping[str, str]) -> list[Snapshot]:
    """Nothing is activated, so this also works with a snapshot that the kernel cannot load."""
    return snapshots.inactive(run(label.volume, *_stack(label, devices).list_volumes()))


def remove_snapshot(label: Label, devices: Mapping[str, str], name: str) -> None:
    if name not in [snapshot.name for snapshot in list_snapshots(label, devices)]:
        raise RequestRefused(f"there is no snapshot {name}; see `hactl volume snapshot list {label.volume}`")
    stack = _stack(label, devices)
    try:
        run(label.volume, *stack.remove_snapshots([name]))
    finally:
        Assembly(stack).disassemble()


def _stack(label: Label, devices: Mapping[str, str]) -> Stack:
    """A volume group keeps its old name until a renamed volume is activated."""
    stack = Stack.of(label.stack, label.volume, label.volume_uuid, tuple(partition(d, 2) for d in devices.values()))
    if (former := run(label.volume, *stack.find_group()).strip()) not in ("", stack.name):
        run(label.volume, *stack.rename_group(former))
    return stack
