"""The NFSv4 mounts of this host. Reads /proc only: anything that touches a mount waits while its server is down."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

LEASE_S_MIN = 10
"""The shortest lease that a volume can have."""
PROC = Path("/proc/self")


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsMount:
    """`device` is MAJOR:MINOR, `address` the server's."""

    device: str
    path: str
    address: str
    local_locks: bool


def mounted() -> list[NfsMount]:
    found = []
    for line in _read("mountinfo").splitlines():
        mount, _, superblock = line.partition(" - ")
        if superblock.startswith("nfs4 "):
            _, _, device, _, path, *_ = mount.split(" ")
            options = dict(each.partition("=")[::2] for each in superblock.rpartition(" ")[2].split(","))
            local = options.get("local_lock", "none") != "none"
            found.append(NfsMount(device=device, path=_unquote(path), address=options["addr"], local_locks=local))
    return found


def lease_s(mount: NfsMount) -> int:
    """How long the server keeps the locks of a client that it does not hear. It may change with a takeover."""
    for entry in _read("mountstats").split("\ndevice "):
        found = re.search(r" mounted on (\S+) with fstype nfs4 .*lease_time=(\d+)", entry, re.DOTALL)
        if found and _unquote(found[1]) == mount.path:
            return int(found[2])
    return LEASE_S_MIN


def _read(name: str) -> str:
    return (PROC / name).read_text(errors="surrogateescape")


def _unquote(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
