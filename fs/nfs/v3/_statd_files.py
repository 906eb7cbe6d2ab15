"""Reads the directory in which rpc.statd keeps its state, usually /var/lib/nfs.

`state` holds the state number in the machine's byte order. `sm/` has a file for each monitored host, and `sm.bak/` one
for each host that has yet to be notified. A line has four numbers, lockd's cookie, the host and the server's name.
"""

from __future__ import annotations

import struct
from pathlib import Path

from fs.names._resolver import look_up_all
from fs.nfs.v3.monitored import HOSTS_MAX, Monitored, host_address

_STATE = struct.Struct("=I")
_FIELDS, _HOST_FIELD = 7, 5
_LOOKUPS_WITHIN_S = 30.0


def read_statd_directory(directory: Path) -> Monitored:
    """Returns all its hosts as awaited. Raises ValueError for a damaged file or a name that does not resolve."""
    files = (file for folder in ("sm", "sm.bak") for file in sorted((directory / folder).glob("[!.]*")))
    hosts = _addresses({name: file for file in files if file.suffix != ".new" for name in _hosts(file)})
    if len(hosts) > HOSTS_MAX:
        raise ValueError(f"{directory} lists {len(hosts)} hosts with NFSv3 locks, but a volume supports {HOSTS_MAX}")
    return Monitored(_state(directory / "state"), hosts)


def _state(file: Path) -> int:
    data = file.read_bytes() if file.exists() else b""
    if len(data) not in (0, _STATE.size):
        raise ValueError(f"{file} is not a state file of rpc.statd: it has {len(data)} bytes instead of {_STATE.size}")
    return int(_STATE.unpack(data)[0]) if data else 0


def _hosts(file: Path) -> set[str]:
    lines = [line.split() for line in file.read_text(errors="replace").splitlines() if line.strip()]
    if any(len(words) != _FIELDS for words in lines):
        raise ValueError(f"{file} is not a monitor record of rpc.statd")
    return {words[_HOST_FIELD] for words in lines} or {file.name}


def _addresses(files: dict[str, Path]) -> frozenset[str]:
    """`files` has the file in which each host is named."""
    results = look_up_all((name for name in files if not host_address(name)), _LOOKUPS_WITHIN_S)
    for name, (addresses, failure) in results.items():
        if not addresses:
            cause = failure or "the name is unknown"
            raise ValueError(f"{files[name]} names the host {name!r}, which does not resolve: {cause}")
    resolved = (address for result in results.values() for address in result.fact)
    return frozenset((*filter(None, map(host_address, files)), *resolved))
