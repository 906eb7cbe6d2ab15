"""Makes a volume of another server's file system. `fencing/acquisition/adoption.py` has the order of the steps."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fencing._format import erase_labels, opened_data, refuse_full
from fencing.acquisition.acquire import fence
from fencing.acquisition.adoption import has_our_key, take_data
from fencing.acquisition.handle import unfinished
from fencing.acquisition.ownership import foreign_keys
from fencing.acquisition.timing import Stopwatch
from fencing.devices._disk import MIB, in_use, label_on, open_lun
from fencing.devices._partitions import bytes_for, contents, partition_disk
from fencing.errors import some
from fencing.foreign import describe_key
from fencing.label import ADOPTED, PAYLOAD_BYTES_MAX, Label, VolumeSettings, to_json
from fencing.port import Lun
from fs.adoption._mapping import deactivate_unused
from fs.adoption._old_server import OldClients, groups_on_this_node
from fs.model import interfaces
from fs.mount.durability import mount_options
from fs.mount.superblock import SuperBlock
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.volume.offline.disks import Say, epochs, named_wwid, read_disks
from hactl.volume.offline.foreign import ForeignData
from hactl.volume.settings import LABEL_RESERVE_BYTES, InvalidSetting
from hactl.volume.storage.interface import room_on
from hactl.volume.storage.sets import adopted_luns

__all__ = ["Adoption", "OldClients", "groups_on_this_node", "read_old_clients"]

_PARTITION_TABLE = ("gpt", "PMBR", "unknown data")
_XFS_COUNTED = {"uqnoenforce": "usrquota", "gqnoenforce": "grpquota", "pqnoenforce": "prjquota"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Adoption:
    """`earlier` is the label that a previous run of the same command left on `label_disk`."""

    cluster: Config
    data: ForeignData
    label_disk: str
    earlier: Label | None

    @classmethod
    def find(cls, name: str, device: str, label_disk: str, cluster: Config, *, overwrite: bool) -> Adoption:
        """Reads only. Raises HaError or FencingError if the disks cannot become this volume."""
        data, label_wwid = ForeignData.find(device), named_wwid(label_disk)
        if label_wwid in data.devices:
            raise InvalidSetting(f"{label_disk} holds a part of {device}; the label needs another LUN")
        disks = read_disks()
        labels = {disk.wwid: disk.label for disk in disks if isinstance(disk.label, Label)}
        users = {wwid: label.volume for wwid, label in labels.items()} | adopted_luns(disks)
        earlier = labels.get(label_wwid)
        same = name, cluster.cluster.uuid, data.layout.wwids
        if earlier is None or (earlier.volume, earlier.cluster_uuid, earlier.data_wwids) != same:
            if taken := sorted(users.keys() & {label_wwid, *data.devices}):
                raise RequestRefused(f"{taken[0]} belongs to volume {users[taken[0]]}. Nothing was changed")
            with closing(open_lun(label_disk)) as lun:
                refuse_full(label_disk, lun, bytes_for(MIB), force=overwrite or _half_made(label_disk, lun, cluster))
        with opened_data(list(data.devices.values())) as luns:
            for lun in luns:
                if keys := foreign_keys(lun.port.read().keys, cluster.identity.tag):
                    raise RequestRefused(
                        f"{lun.port.device} has the reservation key {some([describe_key(key) for key in keys])}: turn "
                        "that fencing off, and remove its keys with sg_persist. Nothing was changed"
                    )
        return cls(cluster=cluster, data=data, label_disk=label_disk, earlier=earlier)

    @property
    def done(self) -> bool:
        return self.earlier is not None and not unfinished(self.earlier)

    def label(self, new: VolumeSettings, *, scope: str, old_lease_s: int) -> Label:
        """The label of the new volume, without its epoch. Raises an error if the settings do not fit."""
        found = self.data.file_system()
        _require_same_quotas(found, new.mount_options)
        with closing(open_lun(self.label_disk)) as lun:
            label = Label(
                **asdict(replace(new, stack=ADOPTED)),
                cluster_uuid=self.cluster.cluster.uuid,
                volume_uuid=self.earlier.volume_uuid if self.earlier else str(uuid.uuid4()),
                epoch=self.earlier.epoch if self.earlier else 0,
                seq=self.earlier.seq + 1 if self.earlier else 1,
                wwids=(lun.wwid,),
                member=0,
                sizes=(lun.size_bytes(),),
                records_apart=True,
                data_wwids=self.data.layout.wwids,
                data_map=self.data.layout.encode(),
                fs_uuid=str(uuid.UUID(bytes=found.uuid)),
                scope=scope,
                old_lease_s=old_lease_s,
            )
        if len(to_json(label).encode()) > PAYLOAD_BYTES_MAX - LABEL_RESERVE_BYTES:
            what = f"{len(label.exports)} exports and {len(label.data_map)} segments do not fit in the label"
            raise RequestRefused(f"{what}: replace single hosts by networks or netgroups. Nothing was changed")
        return label

    def user(self) -> str | None:
        """Says who still uses the file system. Logical volumes that are active here but unused are deactivated."""
        if elsewhere := self.data.user():
            return elsewhere
        for device in self.data.devices.values():
            deactivate_unused(device)
            if use := in_use(device):
                return f"{device} is in use on this node: {use}"
        return None

    def carry_out(self, label: Label, released: Callable[[], OldClients], say: Say) -> Label:
        """Prepares the label's LUN, and then calls `released`, which returns when the old server has stopped."""
        identity, record, stopwatch = self.cluster.identity, epochs(label.volume), Stopwatch(time.monotonic)
        with closing(open_lun(self.label_disk)) as lun, opened_data(list(self.data.devices.values())) as data:
            before = label_on(lun.labels)[0]
            if before != self.earlier:
                raise RequestRefused(f"the label on {self.label_disk} has just changed. Nothing was changed")
            floor = max(record["floor"], label.epoch)
            handle = fence([lun], identity, floor=floor, intent=record["intent"], stopwatch=stopwatch)
            if before is None:
                erase_labels(lun)
                partition_disk(self.label_disk, with_data=True)
            say(f"prepared {self.label_disk} for the label")
            clients = released()
            if lost := clients.write(label.volume, room_on([self.label_disk]), nfs3="3" in label.nfs_versions):
                say(f"warning: {lost} clients do not fit in the record, and cannot reclaim their locks")
            label = take_data(
                handle, data, label, identity, intent=record["intent"], stopwatch=stopwatch, blocker=self._obstacle
            )
        say(f"reserved {some(label.data_wwids)}, and recorded the clients ({clients.describe()})")
        return label

    def _obstacle(self) -> str | None:
        """The old server may have changed the layout while this command waited for it."""
        if ForeignData.find(self.data.name).layout != self.data.layout:
            return f"{self.data.name} has just been moved or resized"
        return self.data.user()


def read_old_clients(directory: Path | None, new: VolumeSettings) -> OldClients:
    if directory is None:
        return OldClients()
    try:
        return OldClients.read(directory, [str(each.ip) for each in interfaces(new.address)])
    except (OSError, ValueError) as error:
        raise InvalidSetting(f"{directory}: {error}. The data was not touched") from error


def _half_made(device: str, lun: Lun, cluster: Config) -> bool:
    """Whether an interrupted adoption has reserved the disk, and left at most a partition table there."""
    return has_our_key(lun, cluster.identity) and all(each.startswith(_PARTITION_TABLE) for each in contents(device))


def _require_same_quotas(found: SuperBlock, options: tuple[str, ...]) -> None:
    """XFS forgets the usage when it is mounted without its quotas, and ext4 would need a new feature."""
    if missing := mount_options.features(found.fstype, options) - found.quotas:
        add = f"adopt it without quotas, or run `tune2fs -Q {','.join(sorted(missing))}` on it first"
        raise InvalidSetting(f"the file system lacks a feature that these quotas need: {add}")
    for counted, option in _XFS_COUNTED.items():
        if counted in found.quotas and not {counted, option, f"{option[0]}quota"} & set(options):
            raise InvalidSetting(f"the file system has quotas: add {option} or {counted} to --mount-options")
