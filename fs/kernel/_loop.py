"""Loop devices that disappear when their last user closes them. Failure raises OSError."""

from __future__ import annotations

import errno
import fcntl
import struct
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from fs.kernel._device import kernel_name
from fs.shared._libc import read_text

_CONTROL = "/dev/loop-control"
_GET_FREE, _CONFIGURE = 0x4C82, 0x4C0A  # LOOP_CONFIGURE exists since Linux 5.8.
_AUTOCLEAR, _DIRECT_IO = 4, 16
_CONFIG = struct.Struct("=II52xI240x")
"""struct loop_config: the backing file, the block size and `lo_flags`."""
_choosing = threading.Lock()


def free_device() -> str:
    """Creates one if there is none."""
    with open(_CONTROL, "rb", buffering=0) as control:
        return f"/dev/loop{fcntl.ioctl(control, _GET_FREE)}"


@contextmanager
def attached(backing: int, block_bytes: int, *, direct: bool = False) -> Iterator[str]:
    """Yields a device on top of the open file. A `direct` one bypasses that file's page cache."""
    with ExitStack() as opened:
        with _choosing:
            loop = opened.enter_context(open(free_device(), "r+b", buffering=0))
            fcntl.flock(loop, fcntl.LOCK_EX)  # udev leaves a locked device alone.
            fcntl.ioctl(loop, _CONFIGURE, _CONFIG.pack(backing, block_bytes, _AUTOCLEAR | _DIRECT_IO * direct))
        if direct and read_text(f"/sys/block/{kernel_name(loop.name)}/loop/dio").strip() != "1":
            raise OSError(errno.EINVAL, "the kernel has chosen cached I/O", loop.name)
        yield loop.name
