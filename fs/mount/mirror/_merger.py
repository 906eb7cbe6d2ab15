"""Joins adjacent writes before they reach md.

ext4 submits each block of a commit alone. A disk's queue would merge them, but the guards pass them on one at a time,
so each would become a command on both legs. The merger is a loop device with direct I/O, which has such a queue and no
cache. It completes a write only when md has, so reads and flushes go to md directly.
"""

from __future__ import annotations

import logging
import os
import time
from dataclasses import dataclass

from fs.errors import FsError
from fs.kernel import _loop
from fs.kernel._device import kernel_name
from fs.kernel._tools import load_modules
from fs.mount.mirror._array import MdArray
from fs.shared import _dm
from fs.shared._libc import Descriptor, read_text

_log = logging.getLogger(__name__)

_RETRY_S = 3600.0


@dataclass(slots=True)
class Merger:
    """It lasts until the data device is removed or gets another table."""

    _array: MdArray
    _retry_s: float = 0.0

    def insert(self, volume: str) -> None:
        """Clients wait for the requests in flight. The mirror works without it, so a failure is only logged."""
        array = self._array
        _, _, table = _dm.status(f"{array.name}-data") or ("", 0, "")
        if not table.startswith("linear") or time.monotonic() < self._retry_s:
            return
        try:
            load_modules(volume, ["loop"])
            block_bytes = int(read_text(f"/sys/block/{kernel_name(array.device)}/queue/logical_block_size"))
            with (
                array.changing,
                Descriptor(os.open(array.device, os.O_RDWR | os.O_DIRECT)) as md,
                _loop.attached(md, block_bytes, direct=True) as loop,
            ):
                array.route("data", writes=loop, flushes=array.device)
        except (OSError, FsError) as error:
            self._retry_s = time.monotonic() + _RETRY_S
            step = "check that `losetup --find` works here; hactld tries again in an hour"
            _log.warning("volume=%s mirror: writes are slower without a loop device: %s; %s", volume, error, step)
