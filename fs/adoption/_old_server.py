"""What a plain kernel NFS server knew of its clients, from a copy of its `/var/lib/nfs`."""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from fs import peers
from fs.address._peer_file import PeerFile
from fs.adoption import _legacy_records
from fs.kernel.record import Room, split_room
from fs.names._resolver import look_up_all
from fs.names.subjects import IdentityKind
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._statd_files import read_statd_directory
from fs.nfs.v3.monitored import Monitored
from fs.peers import Seen, TcpPeer

CONNECTIONS = "tcp"
"""The file with the old server's /proc/net/tcp and /proc/net/tcp6."""
_LOOKUPS_WITHIN_S = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class OldClients:
    nfs4: Mapping[bytes, bytes] = field(default_factory=dict)
    """The NFSv4 clients that may reclaim, each with the hash of its principal."""
    nfs3: Monitored = field(default_factory=Monitored)
    """The hosts that may have NLM locks."""
    connections: frozenset[TcpPeer] = frozenset()
    warnings: tuple[str, ...] = ()

    @classmethod
    def read(cls, directory: Path, addresses: Collection[str]) -> OldClients:
        """`addresses` are the ones that the volume takes over. Raises ValueError or OSError if a file is unusable."""
        with tempfile.TemporaryDirectory() as scratch:
            try:
                nfs4 = _legacy_records.read_clients(directory, Path(scratch, "copy"), below=())
            except _legacy_records.UnusableDatabase as error:
                raise ValueError(f"nfsdcld's database is unusable: {error}") from error
        warnings = [] if nfs4 else ["nfsdcld/main.sqlite is missing or empty, so no NFSv4 client can reclaim its locks"]
        try:
            connections = peers.connected((directory / CONNECTIONS).read_text(), addresses)
        except (OSError, ValueError):
            connections = frozenset()
            warnings.append(f"it has no usable file {CONNECTIONS}, so clients take longer to reconnect")
        return cls(
            nfs4=nfs4 or {}, nfs3=read_statd_directory(directory), connections=connections, warnings=tuple(warnings)
        )

    def describe(self) -> str:
        counts = len(self.nfs4), len(self.nfs3.hosts), len(self.connections)
        return "NFSv4 clients: {}, hosts with NFSv3 locks: {}, connections: {}".format(*counts)

    def write(self, volume: str, room: Room, *, nfs3: bool) -> int:
        """Replaces the client records of a volume that no node serves. Returns how many clients did not fit."""
        PeerFile(room, nfs3=nfs3).save(Seen(self.connections))
        if nfs3 and (self.nfs3.state or self.nfs3.hosts):
            MonitorRecord(room).replace(self.nfs3)
        return len(self.nfs4) - Tracker(volume, Path(), Path(), split_room(room).clients).admit(self.nfs4)


def groups_on_this_node(users: Collection[int]) -> dict[int, frozenset[int]]:
    """Looks the users up as a primary would. One whose lookup fails has only the groups that were found."""
    subjects = {user: f"{IdentityKind.GROUPS} {user}" for user in users}
    results = look_up_all(subjects.values(), _LOOKUPS_WITHIN_S)
    return {user: frozenset(map(int, results[subject].fact)) for user, subject in subjects.items()}
