"""The device on which a node mounts an adopted file system.

It exists only while the node owns the LUNs. A new device has nothing cached from before another node wrote to them.
"""

from __future__ import annotations

import contextlib
import logging
import os
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path

from fs.adoption.layout import DataLayout
from fs.errors import NotPossible
from fs.kernel._device import kernel_name, retry_busy
from fs.kernel._tools import load_modules
from fs.mount import superblock
from fs.shared import _dm

SYS_BLOCK = Path("/sys/class/block")
LINKS = Path("/dev/hactl")

_log = logging.getLogger(__name__)


class MappedData:
    """Failures of the kernel raise OSError."""

    def __init__(self, volume: str, volume_uuid: str, layout: DataLayout, fs_uuid: str) -> None:
        self.layout = layout
        self.path = str(LINKS / f"{volume_uuid}-adopted")
        self._volume = volume
        self._name = f"hactl_{volume_uuid.replace('-', '')[:16]}-adopted"
        self._fs_uuid = fs_uuid

    def prepare(self) -> None:
        load_modules(self._volume, ["dm_mod"])

    def assemble(self, devices: Mapping[str, str]) -> None:
        """The caller has fenced these LUNs. Raises NotPossible if they do not have the adopted file system."""
        if os.path.exists(self.path):
            return
        self.prepare()
        self.disassemble()
        device = retry_busy(lambda: _dm.create(self._name, *self.layout.table(devices)))
        try:
            self._require_file_system(device)
        except BaseException:
            self.disassemble()
            raise
        LINKS.mkdir(exist_ok=True)
        os.symlink(device, self.path)

    def _require_file_system(self, device: str) -> None:
        with open(device, "rb", buffering=0) as disk:
            found = superblock.parse(disk.read(superblock.BYTES_NEEDED))
        # e2fsck can restore a superblock that is destroyed, and the mount refuses such a device anyway.
        if found is not None and found.uuid != uuid.UUID(self._fs_uuid).bytes:
            what = f"its data LUNs have the file system {uuid.UUID(bytes=found.uuid)}, not {self._fs_uuid}"
            raise NotPossible(self._volume, what, "check whether they were overwritten; nothing was mounted")

    def disassemble(self) -> None:
        Path(self.path).unlink(missing_ok=True)
        if _dm.status(self._name) is not None:
            retry_busy(lambda: _dm.remove(self._name))

    @contextlib.contextmanager
    def mapped(self, devices: Mapping[str, str]) -> Iterator[str]:
        self.assemble(devices)
        try:
            yield self.path
        finally:
            self.disassemble()


def deactivate_unused(disk: str) -> None:
    """Removes the logical volumes that udev has activated on a disk. The kernel refuses that for one that is open.

    Turning autoactivation off would change LVM's metadata, which belongs to the old server."""
    for holder in _holders(kernel_name(disk)):
        deactivate_unused(f"/dev/{holder.name}")
        with contextlib.suppress(OSError):  # It is open, which the caller finds, or it is gone.
            if (holder / "dm/uuid").read_text().startswith("LVM-"):
                _dm.remove(name := (holder / "dm/name").read_text().strip())
                _log.info("device=%s deactivated the unused logical volume %s", disk, name)


def _holders(name: str) -> list[Path]:
    """What is made of the disk or of its partitions."""
    return [*(SYS_BLOCK / name).glob("holders/*"), *(SYS_BLOCK / name).glob(f"{name}*/holders/*")]
