"""Controls the kernel's lock manager. One thread serves all network namespaces, but each has its own grace period."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import NLM_GRACE, NLM_TCP_PORT, NLM_UDP_PORT
from fs.shared import _libc

HOST_STATE = Path("/proc/sys/fs/nfs/nsm_local_state")
END_GRACE = Path("/proc/fs/lockd/nlm_end_grace")
LOCKS = Path("/proc/locks")
_GRACE_S_MAX = 240
_starting = threading.Lock()


@contextlib.contextmanager
def settings(longest_grace_s: int) -> Iterator[None]:
    """Surrounds the start of nfsd, at which lockd reads its ports and its grace time.

    In Linux 6.1 these are settings of the whole host, so the host's values are restored afterwards."""
    wanted = {NLM_TCP_PORT: None, NLM_UDP_PORT: None, NLM_GRACE: min(longest_grace_s, _GRACE_S_MAX)}
    with _starting, contextlib.ExitStack() as restore:
        for setting, value in wanted.items():
            restore.callback(HOST.set, setting, HOST.read(setting))
            HOST.set(setting, value)
        yield


def end_grace() -> None:
    """Ends the grace period in the network namespace of the calling thread."""
    END_GRACE.write_text("Y\n")


def host_state() -> int:
    """The state number that the host's own NFS client sends to its servers. Every reply to SM_MON replaces it."""
    return int(_libc.read_text(HOST_STATE)) & 0xFFFFFFFF


def count_locks(mount_point: Path) -> int:
    device = os.stat(mount_point).st_dev
    return _libc.read_text(LOCKS).count(f" {os.major(device):02x}:{os.minor(device):02x}:")
