"""Takes a volume of another cluster. `import_rules.py` decides, and `fencing/acquisition/transfer.py` has the order."""

from __future__ import annotations

import time
import uuid
from collections.abc import Collection, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial

from fencing._format import erase_labels
from fencing.acquisition.in_flight import SETTLE_S
from fencing.acquisition.timing import Stopwatch
from fencing.acquisition.transfer import read_any, transfer
from fencing.devices._disk import LABEL_AREA_END, DiskLabels, RawDisk, open_lun
from fencing.devices._partitions import contents, partition_disk, restore_partitions, room_bytes, sector_bytes
from fencing.label import Label, recency
from fencing.port import Lun
from fs.adoption._mapping import deactivate_unused
from fs.adoption.layout import DataLayout
from fs.adoption.signature import recognize
from hactl.errors import RequestRefused
from hactl.volume.offline.disks import Say, device_named, epochs, refuse_adopted
from hactl.volume.offline.foreign import ForeignData
from hactl.volume.offline.import_rules import ImportPlan, ImportRequest, NamedDisk, plan_import
from hactl.volume.settings import InvalidSetting

WATCH_S = 7.0
"""The primary of a volume on several LUNs writes its labels more often than this."""


@dataclass(frozen=True, slots=True)
class ImportedDisks:
    """Only `take` changes anything. The methods raise HaError, FencingError or OSError."""

    devices: Sequence[str]

    def read(self) -> list[NamedDisk]:
        disks = [_look_at(device) for device in self.devices]
        if len({disk.wwid for disk in disks}) < len(disks):
            raise InvalidSetting("a disk is named twice")
        for disk in (disk for disk in disks if not disk.label):
            refuse_adopted(disk.device)
        return disks

    def is_being_written(self, before: Sequence[NamedDisk]) -> bool:
        """Watches the labels. Those of a volume on one LUN change only with its primary, so they show nothing."""
        if not any(disk.label and len(disk.label.wwids) > 1 for disk in before):
            return False
        time.sleep(WATCH_S)
        return _versions(self.read()) != _versions(before)

    def take(self, plan: ImportPlan, request: ImportRequest, say: Say) -> Label:
        label, record = plan.label, epochs(plan.label.volume)
        named = {disk.wwid: disk for disk in self.read() if disk.wwid in label.wwids}
        devices = {wwid: disk.device for wwid, disk in named.items()} | data_devices(label)

        def settle() -> None:
            say(f"fenced the disks; waiting {SETTLE_S} s for the last writes of the old cluster to end")
            time.sleep(SETTLE_S)

        def decide() -> tuple[Label, Collection[str]]:
            final = plan_import(self.read(), request)
            if (final.loss, final.empty) != (plan.loss, plan.empty):
                raise RequestRefused("the old cluster changed the volume until it was fenced: repeat this command")
            return final.label, final.empty

        def prepare(lun: Lun) -> None:
            if lun.wwid in plan.empty:
                erase_labels(lun)
                partition_disk(devices[lun.wwid], with_data=True)
                return
            # A mirror does not use the partition, so that of a leg which now stands alone may be too small.
            restore_partitions(devices[lun.wwid], 0 if label.stack else (plan.old or label).data_bytes)
            if not plan.keeps_clients:
                assert isinstance(lun.labels, DiskLabels)
                lun.labels.erase_records()

        with ExitStack() as stack:
            for device in data_devices(label).values():
                deactivate_unused(device)
            luns = [stack.enter_context(closing(open_lun(d, labelled=wwid in named))) for wwid, d in devices.items()]
            return transfer(
                luns,
                request.identity,
                floor=max(record["floor"], label.epoch),
                intent=record["intent"],
                stopwatch=Stopwatch(time.monotonic),
                settle=settle,
                decide=decide,
                prepare=prepare,
            )


def data_devices(label: Label) -> dict[str, str]:
    """Returns the data LUNs of an adopted volume by WWID. Raises HaError unless they hold its file system."""
    devices = {wwid: device_named(wwid) for wwid in label.data_wwids}
    if devices:
        layout = DataLayout.decode(label.data_wwids, label.data_map)
        found = ForeignData(name=", ".join(devices.values()), layout=layout, devices=devices, neighbours=())
        if found.file_system().uuid != uuid.UUID(label.fs_uuid).bytes:
            raise RequestRefused(f"{found.name} does not hold the file system {label.fs_uuid}. Nothing was changed")
    return devices


def _versions(disks: Sequence[NamedDisk]) -> list[object]:
    return [disk.label and recency(disk.label) for disk in disks]


def _look_at(device: str) -> NamedDisk:
    with closing(open_lun(device)) as lun, closing(RawDisk(device, lun.wwid)) as raw:
        found = read_any(lun)
        return NamedDisk(
            device=device,
            wwid=lun.wwid,
            size_bytes=lun.size_bytes(),
            room_bytes=room_bytes(device),
            sector_bytes=sector_bytes(device),
            found=found,
            signature=recognize(partial(_read_data, raw)),
            empty=found is None and not contents(device),
            keys=tuple(lun.port.read().keys),
        )


def _read_data(disk: RawDisk, offset: int, length: int) -> bytes:
    """The partition table may be lost too, and the data partition always begins at the same place."""
    return disk.read_unaligned(LABEL_AREA_END + offset, length)
