"""Notices that the device behind one of this node's legs is out of space or has shrunk.

LIO reports both as a general failure, so only the host of the disk can name the cause. No check reads the disk.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from fs._service import SpaceWatch
from hactl.local_disks._target import TARGETS
from hactl.local_disks.plan import target_of

SYS_BLOCK = Path("/sys/class/block")
RECENT_S = 60.0
"""How long the storage counts as full after it has refused a write. Each attempt to copy the leg renews this."""


@dataclass(slots=True)
class DeviceCheck:
    _space: dict[Path, SpaceWatch] = field(default_factory=dict)

    def troubles(self, legs: Mapping[str, int]) -> dict[str, str]:
        """`legs` has the size of the volume on each leg, or 0 if that is unknown. Both mappings are keyed by WWID."""
        found = {}
        for wwid, data_bytes in legs.items():
            with suppress(FileNotFoundError):  # The target or the device was removed, which fails the leg anyway.
                for record in (TARGETS / target_of(wwid)).glob("tpgt_1/lun/lun_0/*/udev_path"):
                    if trouble := self._trouble(Path(record.read_text().strip()), data_bytes):
                        found[wwid] = trouble
        return found

    def _trouble(self, device: Path, data_bytes: int) -> str | None:
        size_bytes = int((SYS_BLOCK / device.resolve().name / "size").read_text()) * 512
        if 0 < size_bytes < data_bytes:
            return (
                f"{device} has shrunk to {size_bytes >> 20} MiB, but its volume has {data_bytes >> 20} MiB; replace "
                "the leg with `hactl volume replace-lun`, because enlarging the device does not bring its data back"
            )
        if device not in self._space:
            self._space[device] = SpaceWatch([str(device)])
        if pool := self._space[device].full_pool():
            return f"the thin pool {pool} below {device} is full; enlarge it, or free space in it"
        if self._space[device].since_refusal_s() < RECENT_S:
            return f"the storage behind {device} is out of space; enlarge the hypervisor's pool, or free space in it"
        return None
