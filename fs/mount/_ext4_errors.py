"""Tells whether an error of ext4 has stopped the whole file system, or concerns only a damaged inode. No disk I/O.

A volume is mounted with `errors=remount-ro`, so its first error stops all writes and causes a failover: the node itself
may be at fault. If ext4 has recorded errors before the mount, another failover would not help. The volume then runs
with `errors=continue` until it is repaired, and only the requests that touch the damage fail. A journal that cannot be
written stops the file system in both modes.
"""

from __future__ import annotations

import os
from pathlib import Path

from fs.kernel import _device
from fs.shared import _libc

CONTINUE = "errors=continue"
_CORRUPTION = (4, 5)
"""EXT4_ERR_EFSBADCRC and EXT4_ERR_EFSCORRUPTED in fs/ext4/ext4.h."""


class Ext4Errors:
    """Any other file system counts as free of errors. May be used by any thread."""

    def __init__(self, device: str, run: Path) -> None:
        self._device = device
        self._count_at_mount = run / "errors_at_mount"

    def count(self) -> int:
        """Since the last repair. The superblock keeps this number, so all nodes see it."""
        return int(self._read("/sys/fs/ext4/{}/errors_count") or 0)

    def note_mount(self) -> int:
        """Returns the number of errors from before this mount, and notes it for the next hactld."""
        self._count_at_mount.parent.mkdir(parents=True, exist_ok=True)
        self._count_at_mount.write_text(str(count := self.count()))
        return count

    def stopped_file_system(self) -> bool:
        """Since "ext4: don't set SB_RDONLY after filesystem errors" (6.12, and 6.1 stable), the mount options do not
        show an aborted journal; "emergency_ro" came with 6.15. So the count of errors decides."""
        try:
            if not (count := self.count()) or count <= int(_libc.read_text(self._count_at_mount)):
                return False
        except (OSError, ValueError):
            return False
        continues = CONTINUE in self.options()
        return not (continues and int(self._read("/sys/fs/ext4/{}/last_error_errcode") or 0) in _CORRUPTION)

    def options(self) -> list[str]:
        """All options in effect. The mount table omits those that come from the superblock."""
        return self._read("/proc/fs/ext4/{}/options").split()

    def _read(self, pattern: str) -> str:
        try:
            name = os.path.basename(os.readlink(f"/sys/dev/block/{_device.device_number(self._device)}"))
            return _libc.read_text(pattern.format(name)).strip()
        except OSError:
            return ""
