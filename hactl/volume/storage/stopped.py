"""Recovers a stopped LVM or md volume that no node can serve: accepts a restored LUN, and removes snapshots."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import fields, replace

from fencing.acquisition import restored
from fencing.acquisition.handle import read_labels, update_label
from fencing.acquisition.timing import Stopwatch
from fencing.devices._partitions import partition, wipe
from fencing.label import COPIES
from fs._tools import run
from fs.mount import snapshots
from fs.mount.snapshots import Snapshot
from fs.stack import KINDS, Stack
from hactl.errors import RequestRefused
from hactl.volume.offline import StoppedVolume


class StoppedSet(StoppedVolume):
    """Each operation fences all LUNs of the volume first."""

    @classmethod
    def of(cls, volume: StoppedVolume) -> StoppedSet:
        """Raises RequestRefused unless this node sees all LUNs."""
        volume.require_usable()
        return cls(**{field.name: getattr(volume, field.name) for field in fields(volume)})

    def accept_restore(self) -> tuple[str, ...]:
        """Lets the volume be served although some LUNs went back, and returns their WWIDs. A restored member of an md
        mirror is emptied, and the next primary copies all data to it. It can be repeated after an interruption."""
        if not restored.has_rounds(self.luns.label):
            raise RequestRefused(f"volume {self.name} is not an LVM or md volume on several LUNs. Nothing was changed")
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
            restored.accept(handle, wwids)
        return wwids

    def list_snapshots(self) -> list[Snapshot]:
        with self._volume_group() as stack:
            return snapshots.inactive(run(self.name, *stack.list_volumes()))

    def remove_snapshot(self, name: str) -> None:
        with self._volume_group() as stack:
            if name not in [snapshot.name for snapshot in snapshots.inactive(run(self.name, *stack.list_volumes()))]:
                raise RequestRefused(f"there is no snapshot {name}; see `hactl volume snapshot list {self.name}`")
            run(self.name, *stack.remove_snapshots([name]))

    @contextmanager
    def _volume_group(self) -> Iterator[Stack]:
        """It is not activated, so this also works with a snapshot that the kernel cannot load."""
        if not self.luns.label.stack.startswith("lvm"):
            raise RequestRefused(f"volume {self.name}: only a volume on LVM can have snapshots")
        with self._owned() as (label, handle):
            found = read_labels(handle.luns, handle.spread, Stopwatch(time.monotonic))
            restored.refuse_restored(label, found, handle.luns, handle.spread)  # LVM would update old metadata
            stack = self._stack(label, "")
            # A volume group keeps its old name until a renamed volume is activated.
            if (former := run(self.name, *stack.find_group()).strip()) not in ("", stack.name):
                run(self.name, *stack.rename_group(former))
            yield stack
