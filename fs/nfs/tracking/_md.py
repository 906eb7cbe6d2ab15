"""Keeps a healthy mirror writable while hactld is away.

After each copy or comparison, md holds all writes until user space confirms its metadata. A request that is held when
the node loses its lease gets no reply, and runs twice. The recorder outlives hactld, so it gives this confirmation too.
"""

from __future__ import annotations

import os
import select
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from io import FileIO

from fs.kernel._device import kernel_name
from fs.shared._libc import read_text

_RETRY_S = 0.05


def confirm_metadata(md: str) -> None:
    """Does nothing while md waits because of a failed leg, since only hactld can record that in the label."""
    if read_text(f"{md}/array_state").strip() != "write-pending":
        return
    if not any("blocked" in read_text(f"{md}/{name}/state") for name in os.listdir(md) if name.startswith("dev-")):
        with FileIO(f"{md}/array_state", "w") as state:
            state.write(b"active")


def keep_writable(device: str, warn: Callable[[str], None]) -> None:
    """Starts a thread if this device is on one of hactl's mirrors. The caller keeps the device open."""
    lower = f"/sys/class/block/{kernel_name(device)}/slaves"
    for name in os.listdir(lower) if os.path.isdir(lower) else ():
        if name.startswith("md_hactl_"):
            # The thread inherits this mask, so that it takes no signal which the caller postpones.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            threading.Thread(target=_watch, args=[f"{lower}/{name}/md", warn], daemon=True).start()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _watch(md: str, warn: Callable[[str], None]) -> None:
    """No error ends this thread. It retries on a timer, because md sends no further event while it waits."""
    reported = None
    while True:
        try:
            for _ in _changes(md):
                confirm_metadata(md)
                reported = None
        except Exception as error:
            if repr(error) != reported:
                with suppress(OSError):  # A broken log must not end the thread either.
                    warn(f"cannot confirm the metadata of {md}, and will retry: {error!r}")
            reported = repr(error)
        time.sleep(_RETRY_S)


def _changes(md: str) -> Iterator[None]:
    """Yields at once, and then after each event of the array."""
    with select.epoll() as changes, FileIO(f"{md}/array_state") as state, FileIO(f"{md}/sync_action") as action:
        for file in (state, action):
            changes.register(file, select.EPOLLPRI | select.EPOLLET)
        while True:
            yield
            changes.poll()
