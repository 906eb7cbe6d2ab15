"""Connected clients, from the kernel's tables and from hactl's record on the volume (pure).

The file moves with the volume, since the node that takes over has never seen these connections.
Format of the tables: Linux Documentation/networking/proc_net_tcp.rst; addresses are words in the machine's byte order.
"""

from __future__ import annotations

import ipaddress
import json
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from fs.names.subjects import about_host

NFS_PORT = 2049
RENEWAL_REPLY_BYTES = 84
"""The size of the reply to a lone SEQUENCE without a tag and without Kerberos, including its record marker."""


class TcpPeer(NamedTuple):
    """A client's end of a TCP connection, and the port that it uses here."""

    host: str
    port: int
    served: int = NFS_PORT


class NfsClient(NamedTuple):
    """What a server knows of a client, for the next one."""

    address: str
    opens: int
    locks: int


class Seen(NamedTuple):
    """`clients`: those of NFS, by the name that they give themselves. `names`: see `fs/names/subjects.py`.

    `stalled` has the hosts that do not acknowledge nfsd's replies, and when each last sent data, in Unix time.
    `clock_ms` is the wall clock minus the clock of the TCP timestamps (`fs/nfs/relay/echoes.py`)."""

    peers: frozenset[TcpPeer] = frozenset()
    clients: Mapping[bytes, NfsClient] = {}
    names: Mapping[str, tuple[str, ...]] = {}
    stalled: Mapping[str, float] = {}
    clock_ms: int | None = None

    def like(self, other: Seen) -> bool:
        """Is it not worth a write? How much a client has open changes all the time, and matters roughly."""
        same = (self.peers, self.names, self.stalled.keys()) == (other.peers, other.names, other.stalled.keys())
        is_stepped = abs((self.clock_ms or 0) - (other.clock_ms or 0)) > 1
        return same and not is_stepped and self._roughly() == other._roughly()

    def _roughly(self) -> dict[bytes, tuple[str, int, int]]:
        each = self.clients.items()
        return {name: (address, opens.bit_length(), locks.bit_length()) for name, (address, opens, locks) in each}


_ESTABLISHED = "01"
_VERSION = 1
PEERS_MAX = 4096
"""More tickles would be a flood; the other clients find out by their own retransmissions."""
_STALLED_MAX = 64
BYTES_MAX = 1 << 20
_ROOM_BYTES = 250 << 10
"""Of one copy beside the label (`fs/kernel/record.py`). NFS clients get what the connections leave, which is enough for
some 2,000. Those with the most locks come first; of the others nothing is known."""
WAVE_HOSTS, WAVE_MS = 16, 100
"""Recent kernels close connections if more than 64 have not yet sent a valid request."""
WAVES_WITHIN_MS = 3000
"""Waves become faster to keep this: the shortest grace is 10 s."""


def waves(
    peers: Iterable[TcpPeer], clients: Mapping[bytes, NfsClient], dormant: Collection[bytes] = ()
) -> Iterator[tuple[int, frozenset[TcpPeer]]]:
    """When to wake whom, in ms from now. Hosts with locks come first, then those with open files.

    The grace period does not wait for dormant clients, so their hosts come last, in waves of their own."""
    rank = {each.address: (-each.locks, -each.opens) for name, each in clients.items() if name not in dormant}
    asleep = {each.address for each in clients.values()} - rank.keys()
    by_host: dict[str, list[TcpPeer]] = {}
    for peer in sorted(peers, key=lambda peer: (rank.get(peer.host, (0, 0)), peer)):
        by_host.setdefault(peer.host, []).append(peer)
    kinds = [host for host in by_host if host not in asleep], [host for host in by_host if host in asleep]
    groups = [hosts[first : first + WAVE_HOSTS] for hosts in kinds for first in range(0, len(hosts), WAVE_HOSTS)]
    for number, hosts in enumerate(groups):
        at_ms = min(number * WAVE_MS, WAVES_WITHIN_MS * number // len(groups))
        yield at_ms, frozenset(peer for host in hosts for peer in by_host[host])


def connected(table: str, addresses: Collection[str] = ()) -> frozenset[TcpPeer]:
    """Everybody with an established connection to this host, or to some of its addresses only, from the text of
    /proc/net/tcp or tcp6."""
    rows = [line.split() for line in table.splitlines()[1:]]
    ends = [(_end(row[2]), _end(row[1])) for row in rows if len(row) > 3 and row[3] == _ESTABLISHED]
    return frozenset(
        TcpPeer(host, port, served)
        for (host, port), (own, served) in ends
        if not ipaddress.ip_address(host).is_loopback and (not addresses or own in addresses)
    )


def _end(text: str) -> tuple[str, int]:
    address, port = text.split(":")
    raw = bytes.fromhex(address)
    if sys.byteorder == "little":
        raw = b"".join(raw[at : at + 4][::-1] for at in range(0, len(raw), 4))
    ip = ipaddress.ip_address(raw)
    if isinstance(ip, ipaddress.IPv6Address) and ip.ipv4_mapped:
        ip = ip.ipv4_mapped
    return str(ip), int(port, 16)


def encode(seen: Seen, reserved_bytes: int = 0) -> bytes:
    """The port of NFS is left out of each row, which saves room."""
    room_bytes = _ROOM_BYTES - reserved_bytes
    kept = sorted(seen.peers)[: PEERS_MAX * room_bytes // _ROOM_BYTES]
    rows = [peer[:2] if peer.served == NFS_PORT else peer for peer in kept]
    names = _fitting_names(seen, (room_bytes - len(json.dumps(rows))) // 2)
    stalled = dict(sorted(seen.stalled.items())[:_STALLED_MAX])
    clients, left = [], room_bytes - sum(len(json.dumps(part)) for part in (rows, names, stalled))
    for name, known in sorted(seen.clients.items(), key=lambda item: (-item[1].locks, -item[1].opens, item[0])):
        row = [name.decode("latin-1"), *known]
        left -= len(json.dumps(row)) + 2
        if left < 0:
            break
        clients.append(row)
    record = {"version": _VERSION, "peers": rows, "clients": clients}
    optional = {"names": names, "stalled": stalled, "clock_ms": seen.clock_ms}
    record |= {key: value for key, value in optional.items() if value}
    return (json.dumps(record) + "\n").encode()


def _fitting_names(seen: Seen, left: int) -> dict[str, tuple[str, ...]]:
    """The facts about connected hosts come first, and those about users last."""
    hosts, kept = {peer.host for peer in seen.peers}, {}

    def rank(item: tuple[str, tuple[str, ...]]) -> tuple[bool, bool]:
        return not about_host(item[0]), hosts.isdisjoint((*item[0].split(), *item[1]))

    for subject, fact in sorted(seen.names.items(), key=rank):
        left -= len(json.dumps({subject: fact}))
        if left < 0:
            break
        kept[subject] = fact
    return kept


def decode(data: bytes) -> Seen:
    """Nobody, if the file is corrupt: a client may have written it, and what it says only saves time."""
    try:
        found = json.loads(data)
        if found["version"] != _VERSION:
            return Seen()
        peers = frozenset(_checked(*row) for row in found["peers"][:PEERS_MAX])
        names = {subject: tuple(map(str, fact)) for subject, fact in found.get("names", {}).items()}
        stalled = {host: float(heard_s) for host, heard_s in found.get("stalled", {}).items()}
        clock_ms = int(found["clock_ms"]) if "clock_ms" in found else None
        return Seen(peers, dict(_client(*row) for row in found.get("clients", ())), names, stalled, clock_ms)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, OverflowError):
        return Seen()


def _checked(host: object, *ports: object) -> TcpPeer:
    if not isinstance(host, str) or not all(isinstance(port, int) and 0 <= port < 1 << 16 for port in ports):
        raise ValueError(f"not an address and ports: {host!r}, {ports!r}")
    return TcpPeer(str(ipaddress.ip_address(host)), *ports)  # type: ignore[arg-type]


def _client(name: str, address: str, *counts: object) -> tuple[bytes, NfsClient]:
    if not all(isinstance(count, int) and count >= 0 for count in counts):
        raise ValueError(f"no counts: {counts!r}")
    return name.encode("latin-1"), NfsClient(str(ipaddress.ip_address(address)), *counts)  # type: ignore[arg-type]
