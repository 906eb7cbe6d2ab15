"""How this node uses the LUNs of a volume. `changes/` adds, replaces and enlarges them.

While a volume becomes a mirror or stops being one, its label already has the other kind. That kind takes effect when
the volume moves, so the kind of a `VolumeStorage` never changes.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from typing import ClassVar

from fencing.devices._disk import LABEL_OFFSETS, RECORDS_END, RECORDS_OFFSET
from fencing.devices._partitions import partition
from fencing.label import Label, age
from fencing.settings import ServingSettings
from fs.kernel.record import Room
from fs.model import DEFAULT_VERSIONS, VolumeSpec
from fs.nfs import grace
from fs.stack import Stack
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.kinds import LUN_SET, StorageKind, kind_of
from hactl.volume.storage.sets import LunSet

_log = logging.getLogger(__name__)

_SHARED = {each.name for each in fields(ServingSettings)} & {each.name for each in fields(VolumeSpec)}
_PASSED_ON = _SHARED - {"lease_s", "grace_s"}
"""Each field of `VolumeSpec` that has the name of a setting gets its value. The two times are corrected first."""


@dataclass(kw_only=True)
class VolumeStorage:
    """A single LUN, or several that LVM or md joins. Each other kind of storage is a subclass. The methods run on the
    event loop, unless they say otherwise."""

    kind: ClassVar[StorageKind] = LUN_SET
    luns: LunSet
    disk: FencedDisk
    """Acquires, verifies and releases the LUNs, and writes the label."""

    @property
    def taken(self) -> frozenset[str]:
        """The LUNs that this node must take, all of them, to serve the volume."""
        return frozenset(self.luns.devices if self.kind.fixed_devices else ())

    def fits(self, label: Label) -> bool:
        """Returns whether the label describes this kind of storage."""
        return kind_of(label) is self.kind

    def refresh(self, found: LunSet | None) -> None:
        """Takes the result of a scan; None means that no LUN of the volume was found."""
        if found is not None and not self.kind.fixed_devices:
            self.luns = found

    def is_replaced_by(self, found: LunSet, known: Label) -> bool:
        """Returns whether what a scan found needs a new object, once this node does not hold the volume."""
        if self.fits(found.label):
            same = found.label.volume == self.disk.volume and self._identity(found) == self._identity(self.luns)
            return found.can_be_listed and not same
        outdated = found.label.volume_uuid == known.volume_uuid and age(found.label) < age(known)
        return not (outdated or found.gone)

    def _identity(self, luns: LunSet) -> object:
        """Returns the facts about the LUNs that this object cannot follow when they change."""
        return luns.devices

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        """Returns where the file system and the client records are."""
        joined_by = label.stack if self.fits(label) else ""  # It becomes a mirror with its next owner.
        return stack_on(self.luns.devices, label, joined_by), room_on(self.luns.devices.values())

    def service_spec(self, label: Label, gate_lifetime_s: int) -> VolumeSpec:
        """Returns the settings of the file system and the NFS server. It runs on a thread, since it may wait for a
        path. A label of e040837 may have an unsafe NFS lease or grace period, which is corrected."""
        stack, room = self._layout(label)
        lease_s, grace_s = grace.corrected(label.lease_s, label.grace_s)
        for violation in grace.violations(label.lease_s, label.grace_s):
            line = "volume=%s its label: %s. Served with lease_s = %s, grace_s = %s"
            _log.info(line, label.volume, violation, lease_s, grace_s)
        spec = VolumeSpec(
            **{name: getattr(label, name) for name in _PASSED_ON},
            name=label.volume,
            device=stack.device,
            fstype=label.fstype,
            address_cidr=label.address,
            lease_s=lease_s,
            grace_s=grace_s,
            versions=label.nfs_versions or DEFAULT_VERSIONS,
            gate_lifetime_s=gate_lifetime_s,
            stack=stack,
            first_name=label.first_name,
            room=room,
        )
        if not label.thin:
            return spec
        return spec.with_snapshot_layer(label.volume_uuid, label.snapshot_orders, label.protect_days)


def stack_on(devices: Mapping[str, str], label: Label, joined_by: str) -> Stack:
    """Returns what joins the data partitions of these disks. Raises ValueError if `joined_by` is unknown."""
    parts = {wwid: partition(device, 2) for wwid, device in devices.items()}
    moving = label.joining, label.leaving
    joining, leaving = (tuple(parts[wwid] for wwid in wwids if wwid in parts) for wwids in moving)
    stack = Stack.of(joined_by, label.volume, label.volume_uuid, tuple(parts.values()))
    return replace(stack, joining=joining, leaving=leaving)


def room_on(devices: Iterable[str]) -> Room:
    """Returns where the client records are on these labelled disks."""
    label_partitions = tuple(partition(device, 1) for device in devices)
    return Room(label_partitions, RECORDS_OFFSET - LABEL_OFFSETS[0], RECORDS_END - RECORDS_OFFSET)
