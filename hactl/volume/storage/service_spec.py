"""Translates a volume's label and devices into the settings of its file system and NFS server."""

from __future__ import annotations

import logging
from dataclasses import replace

from fencing.devices._disk import LABEL_OFFSETS, RECORDS_END, RECORDS_OFFSET
from fencing.devices._partitions import partition
from fencing.label import MIRROR, Label
from fs.model import VolumeSpec
from fs.mount._mirror import MirrorDevice
from fs.mount.record import Room
from fs.nfs import grace
from fs.stack import Stack
from hactl.volume.storage.sets import LunSet

_log = logging.getLogger(__name__)

_RECORDS_BYTES = RECORDS_END - RECORDS_OFFSET


def service_spec(storage: LunSet | MirrorDevice, label: Label, gate_lifetime_s: int) -> VolumeSpec:
    """May wait for a path. A label of e040837 may have an unsafe NFS lease or grace period, which is corrected."""
    if isinstance(storage, MirrorDevice):
        stack = Stack.of("", label.volume, label.volume_uuid, (storage.data,))
        room = Room((storage.records,), 0, _RECORDS_BYTES)
    else:
        stack = _stack(label, storage)
        label_partitions = tuple(partition(device, 1) for device in storage.devices.values())
        room = Room(label_partitions, RECORDS_OFFSET - LABEL_OFFSETS[0], _RECORDS_BYTES)
    lease_s, grace_s = grace.corrected(label.lease_s, label.grace_s)
    for violation in grace.violations(label.lease_s, label.grace_s):
        line = "volume=%s its label: %s. Served with lease_s = %s, grace_s = %s"
        _log.info(line, label.volume, violation, lease_s, grace_s)
    return VolumeSpec(
        name=label.volume,
        device=stack.device,
        fstype=label.fstype,
        address_cidr=label.address,
        clients=label.clients,
        lease_s=lease_s,
        grace_s=grace_s,
        threads=label.threads,
        gate_lifetime_s=gate_lifetime_s,
        stack=stack,
        first_name=label.first_name,
        room=room,
    )


def service_settings(label: Label) -> tuple[object, ...]:
    """Returns the fields of the label that need a new service when they change."""
    settings = label.clients, label.lease_s, label.grace_s, label.threads, label.address
    return *settings, label.joining, label.leaving


def _stack(label: Label, luns: LunSet) -> Stack:
    """Raises ValueError if this release does not know what joins these LUNs."""
    parts = {wwid: partition(device, 2) for wwid, device in luns.devices.items()}
    joining, leaving = (tuple(parts[wwid] for wwid in some if wwid in parts) for some in (label.joining, label.leaving))
    kind = "" if label.stack == MIRROR else label.stack  # It becomes a mirror with its next owner.
    stack = Stack.of(kind, label.volume, label.volume_uuid, tuple(parts.values()))
    return replace(stack, joining=joining, leaving=leaving)
