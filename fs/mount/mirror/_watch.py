"""Notices that the devices of a mirror need attention, while its keeper does not poll."""

from __future__ import annotations

import os
import select
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from io import FileIO
from pathlib import Path

from fs.kernel._device import kernel_name
from fs.shared._libc import read_text

SYS_BLOCK = Path("/sys/block")
_BYTES = 256


def connection_states(disks: Iterable[str]) -> dict[str, str]:
    """Returns the present text of each attribute that shows whether the transport reaches a path of these disks."""
    directories = [SYS_BLOCK / kernel_name(disk) for disk in disks]
    paths = (
        path
        for directory in directories
        for path in (directory, *directory.glob("slaves/*"), *directory.glob("multipath/*"))
    )
    return {str(file): read_text(file) for path in paths if (file := path / "device/state").exists()}


class DeviceWatch:
    """Watches files that announce their changes, and sysfs attributes that do not. Raises OSError if one is missing."""

    def __init__(self, announcing: Iterable[str], expected: Mapping[str, str]) -> None:
        with ExitStack() as opened:
            self._events = opened.enter_context(select.epoll())
            for path in announcing:  # A file in sysfs is always readable, and signals with EPOLLPRI.
                wanted = select.EPOLLPRI if path.startswith("/sys/") else select.EPOLLIN
                self._events.register(opened.enter_context(FileIO(path)), wanted | select.EPOLLET)
            self._expected = [(opened.enter_context(FileIO(path)), text.encode()) for path, text in expected.items()]
            self.close = opened.pop_all().close

    def fileno(self) -> int:
        """It is readable from an announcement until `acknowledge`."""
        return self._events.fileno()

    def acknowledge(self) -> bool:
        """Returns whether there was an announcement since the last call."""
        return bool(self._events.poll(0))

    def is_as_expected(self) -> bool:
        """It may wait for a disk that hangs."""
        try:
            return all(os.pread(file.fileno(), _BYTES, 0).split() == text.split() for file, text in self._expected)
        except (OSError, ValueError):  # The device was removed, or the watch is closed.
            return False
