"""Selects the routes of the host that a volume needs to reach its clients (pure)."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

Network = IPv4Network | IPv6Network
MAIN_TABLE = 254


@dataclass(frozen=True, slots=True, kw_only=True)
class NextHop:
    """Without a gateway, the destination is reached directly on the interface."""

    interface: int
    gateway: IPv4Address | IPv6Address | None = None
    weight: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class IpRoute:
    destination: Network
    hops: tuple[NextHop, ...]
    table: int = MAIN_TABLE
    metric: int = 0
    mtu: int | None = None

    @property
    def sample(self) -> str:
        """An address that this route covers."""
        return str(self.destination[self.destination.num_addresses // 2])


def for_link(
    host_routes: Iterable[IpRoute], *, parent: int, networks: Collection[Network], link: int, table: int
) -> list[IpRoute]:
    """Returns the best route to each destination that the host reaches through `parent`, rewritten for `link`.

    `networks` are those of the floating IPs, for which the kernel adds routes itself. The main table takes precedence.
    Other tables count too, because a host with several networks often keeps a default route for each in its own table.
    """

    def is_usable(hop: NextHop) -> bool:
        return hop.interface == parent or (hop.gateway is not None and any(hop.gateway in each for each in networks))

    best: dict[Network, IpRoute] = {}
    for route in sorted(host_routes, key=lambda route: (route.table != MAIN_TABLE, route.metric)):
        destination = route.destination
        if destination in networks or destination.is_link_local or destination.is_multicast:
            continue
        if hops := tuple(replace(hop, interface=link) for hop in route.hops if is_usable(hop)):
            best.setdefault(destination, replace(route, hops=hops, table=table, metric=0))
    return list(best.values())
