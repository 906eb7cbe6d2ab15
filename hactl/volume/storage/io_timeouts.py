"""Finds out how long the kernel lets I/O wait for storage that does not answer, before it fails that I/O.

A pause of the storage costs clients nothing if it ends before that. Wherever the time is not known, it counts as 0.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

from fencing.devices._device_mapper import SYS_BLOCK, attribute, is_multipath
from fencing.devices._nvme_host import controllers
from fencing.label import Label
from fencing.preflight.promises import StoragePromise, is_accepted
from hactl.volume.storage.kinds import kind_of
from nodewatch.config.cluster import STORAGE_MARGIN_S
from nodewatch.config.timing import Timing

SYS_CLASS = Path("/sys/class")
FOREVER_S = 1 << 30
USEFUL_S = 10
"""Shorter timeouts end before an initiator has logged in again."""
_SCSI_RETRIES = 5
_ASK_S = 5.0


def disk_slack_ms(label: Label, timing: Timing) -> int:
    """A host whose hactld may stall for longer also checks its disks more slowly. Only a mirror can wait for that,
    because it holds back failed writes. Other storage may give clients I/O errors meanwhile."""
    return 0 if kind_of(label).waits_for_luns else max(0, timing.daemon_hang_ms - Timing().daemon_hang_ms)


def patience_ms(label: Label, queueing_s: Iterable[int], limit_s: int) -> int:
    """Returns how long the floating IP may stay open in a pause. `queueing_s` has a value for each LUN.

    A mirror must drop a silent leg instead of waiting. Storage without persistence may return without this node's
    registration, and then fails the writes that waited."""
    shortest_s = min(queueing_s, default=0)
    may_wait = kind_of(label).waits_for_luns and not is_accepted(StoragePromise.PERSISTENCE, label.risk)
    if shortest_s < USEFUL_S or not may_wait:
        return 0
    return min(shortest_s - STORAGE_MARGIN_S, limit_s) * 1000


def queueing_s(devices: Iterable[str]) -> dict[str, int]:
    """Returns the time for each whole disk. It may wait for multipathd, but never for a disk."""
    names = {device: os.path.basename(os.path.realpath(device)) for device in devices}
    maps = _maps_s() if any(map(is_multipath, names.values())) else {}
    return {device: maps.get(name, 0) if is_multipath(name) else _disk_s(name) for device, name in names.items()}


def parse_queueing(maps: str, config: str) -> dict[str, int]:
    """Takes multipathd's lines "NAME QUEUEING", where no_path_retry is "on", "off", "12 chk" or, while it is counted
    down, "57 sec"."""
    interval = re.search(r"^\s*polling_interval (\d+)", config, re.MULTILINE)
    unit_s = {"sec": 1, "chk": int(interval[1]) if interval else 0}
    found = dict.fromkeys(re.findall(r"^(\S+) on$", maps, re.MULTILINE), FOREVER_S)
    counted = re.findall(r"^(\S+) (\d+) (sec|chk)$", maps, re.MULTILINE)
    return found | {name: int(number) * unit_s[unit] for name, number, unit in counted}


def _maps_s() -> dict[str, int]:
    maps = _multipathd("show", "maps", "raw", "format", "%d %Q")
    return parse_queueing(maps, _multipathd("show", "config") if " chk" in maps else "")


def _multipathd(*command: str) -> str:
    try:
        argv = ["multipathd", *command]
        return subprocess.run(argv, capture_output=True, text=True, timeout=_ASK_S, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""


def _disk_s(name: str) -> int:
    if name.startswith("nvme"):
        directories = [SYS_CLASS / "nvme" / controller for controller in controllers(f"/dev/{name}")]
        return min(
            (_shortest_s(directory, "fast_io_fail_tmo", "ctrl_loss_tmo") for directory in directories), default=0
        )
    retried_s = _SCSI_RETRIES * int(attribute(name, "device/timeout") or 0)
    for part in (SYS_BLOCK / name / "device").resolve().parts:
        if part.startswith("session"):
            return min(retried_s, _shortest_s(SYS_CLASS / "iscsi_session" / part, "recovery_tmo"))
        if part.startswith("rport-"):
            return min(retried_s, _shortest_s(SYS_CLASS / "fc_remote_ports" / part, "fast_io_fail_tmo", "dev_loss_tmo"))
    return 0


def _shortest_s(directory: Path, *timeouts: str) -> int:
    try:
        texts = [(directory / timeout).read_text().strip() for timeout in timeouts]
        return min(FOREVER_S if text in ("off", "-1") else int(text) for text in texts)
    except (OSError, ValueError):
        return 0
