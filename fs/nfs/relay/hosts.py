"""Which hosts are relayed, and until when (pure).

The relay listens on nfsd's port with SO_REUSEPORT, and a program in the kernel chooses between the two listeners by the
last 32 bits of the source address. Those bits are a host's *key*. Without the relay's listener, nfsd gets everything.

hactld records addresses every few seconds, but the recorder knows each client before its first request. A client that
mounted just before a crash is therefore a *stranger*, who may come from any host until the grace period ends.
"""

from __future__ import annotations

import ipaddress
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from fs.peers import NfsClient

RETURNING = "returning-clients"
"""The file in the volume's run directory that has the `Returning` for the next nfsd."""
HOSTS_MAX = 512
"""The kernel limits the size of the program. Hosts with open files come first."""
QUIET_S = 20.0
"""A host that has begun to send requests is relayed for this long after its last reclaim. See `grace.UNFINISHED_S`."""
OTHERS_S = 0.3
"""A doubtful removal waits this long for the doubtful requests of the other hosts."""
_SESSIONLESS = b"Linux NFSv4.0"
_NETWORK, _INTERFACE, _LOOPBACK = 0xFFF00000, 0xFFFFF008, 1  # SKF_NET_OFF, SKF_AD_OFF + SKF_AD_IFINDEX
_KEY_AT = {4: 12, 6: 20}
_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06


class Returning(NamedTuple):
    """What hactld tells the recorder before it starts nfsd."""

    ip_version: int
    any_port: bool
    """An export accepts requests from unprivileged ports."""
    clients: Mapping[bytes, NfsClient]
    stalled: Mapping[str, float]
    clock_ms: int | None = None
    """For both, see `peers.Seen`."""

    def encode(self) -> bytes:
        clients = {name.hex(): client for name, client in self.clients.items()}
        return json.dumps([self.ip_version, self.any_port, clients, self.stalled, self.clock_ms]).encode()

    @staticmethod
    def decode(data: str) -> Returning:
        ip_version, any_port, clients, stalled, clock_ms = json.loads(data)
        clients = {bytes.fromhex(name): NfsClient(*client) for name, client in clients.items()}
        return Returning(ip_version, any_port, clients, stalled, clock_ms)


def key_of(address: str) -> int:
    return int(ipaddress.ip_address(address)) & 0xFFFFFFFF


def program(ip_version: int, keys: Iterable[int], result: int, otherwise: int = 0) -> list[tuple[int, int, int, int]]:
    """Classic BPF that returns `result` for the packets of these hosts.

    The relay's own connections have the same addresses, but arrive on the loopback interface, and get 0."""
    code = [(_LOAD, 0, 0, _INTERFACE), (_IF_EQUAL, 0, 1, _LOOPBACK), (_RETURN, 0, 0, 0)]
    code.append((_LOAD, 0, 0, _NETWORK + _KEY_AT[ip_version]))
    for key in keys:
        code += [(_IF_EQUAL, 0, 1, key), (_RETURN, 0, 0, result)]
    return [*code, (_RETURN, 0, 0, otherwise)]


@dataclass(slots=True)
class _Host:
    clients_left: int = 0
    heard_ms: int | None = None
    """When it last received a segment from the previous server, if that is known."""
    has_connected: bool = False
    has_shown: bool = False
    """Its first requests have been answered, or it is not expected soon."""
    until_s: float | None = None


class RelayedHosts:
    """A dormant client has nothing to reclaim, and no request in flight unless its replies were stalled."""

    def __init__(self, returning: Returning, awake: Collection[bytes]) -> None:
        self._hosts: dict[int, _Host] = {}
        self._released: set[int] = set()
        self.awaits_strangers = any(not (name in returning.clients or name.startswith(_SESSIONLESS)) for name in awake)
        by_address: dict[str, list[bytes]] = {}
        for name, client in sorted(returning.clients.items(), key=lambda item: -item[1].opens):
            if not name.startswith(_SESSIONLESS) and not ipaddress.ip_address(client.address).is_link_local:
                by_address.setdefault(client.address, []).append(name)
        for address, names in by_address.items():
            stalled_s = returning.stalled.get(address)
            if (stalled_s is not None or any(name in awake for name in names)) and len(self._hosts) < HOSTS_MAX:
                host = self._hosts.setdefault(key_of(address), _Host())
                host.clients_left += len(names)
                host.heard_ms = None if stalled_s is None else int(stalled_s * 1000)
                host.has_shown = stalled_s is not None

    def __contains__(self, key: int) -> bool:
        return key in self._hosts

    def __iter__(self) -> Iterator[int]:
        return iter(self._hosts)

    def __bool__(self) -> bool:
        return bool(self._hosts) or self.awaits_strangers

    def steering(self, ip_version: int) -> list[tuple[int, int, int, int]]:
        """Returns the program, whose result is the position of a listener. That of nfsd is the first."""
        return program(ip_version, self._released, 0, 1) if self.awaits_strangers else program(ip_version, self, 1)

    def connected(self, key: int, heard_ms: int | None) -> None:
        """`heard_ms` is what `echoes.py` has found. It counts only at the first connection."""
        if self.awaits_strangers and key not in self._released and len(self._hosts) < HOSTS_MAX:
            self._hosts.setdefault(key, _Host(clients_left=1))
        if (host := self._hosts.get(key)) and not host.has_connected:
            host.has_connected, host.heard_ms = True, heard_ms

    def heard_ms(self, key: int) -> int | None:
        return host.heard_ms if (host := self._hosts.get(key)) else None

    @property
    def all_shown(self) -> bool:
        return not self.awaits_strangers and all(host.has_shown for host in self._hosts.values())

    def show(self, key: int) -> None:
        if host := self._hosts.get(key):
            host.has_shown = True

    def request(self, key: int, now_s: float, *, reclaims: bool = False, completes: bool = False) -> bool:
        """Takes note of a request. Returns whether it releases the host, which changes the program."""
        if (host := self._hosts.get(key)) is None:
            return False
        if reclaims or host.until_s is None:
            host.until_s = now_s + QUIET_S
        host.clients_left -= completes
        if host.clients_left > 0 and now_s < host.until_s:
            return False
        del self._hosts[key]
        self._released.add(key)
        self.awaits_strangers &= len(self._released) <= HOSTS_MAX
        return True
