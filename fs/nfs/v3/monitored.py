"""The hosts that may have NLM locks on a volume (pure).

lockd asks the status monitor to monitor a host before it grants the host's first lock or reclaim. NLM has no leases,
so a client reclaims its locks only when it is told that the server has a new state number.

Rules
  V1  A host is on the disk before lockd is told that it is monitored.
  V2  The state number is raised on the disk before nfsd starts, because clients ignore a number that they have seen.
  V3  When nfsd starts, all hosts become awaited. They stay so until lockd's grace period has run its course on a node
      that serves, however many failovers that takes. Hosts that asked for no lock meanwhile are then forgotten.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Mapping
from typing import NamedTuple

HOSTS_MAX = 750
"""That many IPv6 addresses fit into the record."""
COOKIE_BYTES = 16
_STATE_LIMIT = 1 << 31


class Monitored(NamedTuple):
    """`cookies` has the hosts that the running lockd monitors, each with the value by which lockd knows it."""

    state: int = 0
    awaited: frozenset[str] = frozenset()
    cookies: Mapping[str, bytes] = {}

    @property
    def hosts(self) -> frozenset[str]:
        return self.awaited | frozenset(self.cookies)

    def restarted(self) -> Monitored:
        """V2 and V3. An odd state number means that the server is up."""
        return Monitored(((self.state + 2) | 1) % _STATE_LIMIT, self.hosts)

    def with_host(self, host: str, cookie: bytes) -> Monitored:
        return self._replace(cookies={**self.cookies, host: cookie})

    def without_host(self, host: str) -> Monitored:
        return self._replace(cookies={other: cookie for other, cookie in self.cookies.items() if other != host})

    def encode(self) -> bytes:
        hosts = {host: [self.cookies.get(host, b"").hex(), int(host in self.awaited)] for host in sorted(self.hosts)}
        return json.dumps({"state": self.state, "hosts": hosts}, separators=(",", ":")).encode()

    @staticmethod
    def decode(data: bytes) -> Monitored:
        found = json.loads(data)
        hosts = found["hosts"].items()
        return Monitored(
            found["state"],
            frozenset(host for host, (_, awaited) in hosts if awaited),
            {host: bytes.fromhex(cookie) for host, (cookie, _) in hosts if cookie},
        )


def host_address(name: str) -> str | None:
    """Returns the usual form of an IP address, or None if the name is not one. lockd gives a zone as a number."""
    if not re.fullmatch(r"[^%]*(%[0-9]{1,10})?", name):
        return None
    try:
        address = ipaddress.ip_address(name)
    except ValueError:
        return None
    return str(address.ipv4_mapped or address if isinstance(address, ipaddress.IPv6Address) else address)


class StatdReport(NamedTuple):
    """What hactl-statd tells hactld. The `silent` hosts are awaited and have not acknowledged their notification."""

    pid: int = 0
    monitored: tuple[str, ...] = ()
    in_grace: bool = False
    silent: tuple[str, ...] = ()
    acknowledged_s: float = 0.0
    """When the last acknowledgement arrived, on the monotonic clock."""

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @staticmethod
    def decode(data: bytes) -> StatdReport:
        found = json.loads(data)
        return StatdReport(**{**found, "monitored": tuple(found["monitored"]), "silent": tuple(found["silent"])})
