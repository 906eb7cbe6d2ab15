"""Copies the host's routes into a volume's namespace, so that replies reach clients behind routers."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Iterator, Mapping
from typing import Any

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from fs.address._namespace import Link, Namespace
from fs.address.frames import IpAddress
from fs.address.links.routes import MAIN_TABLE, IpRoute, Network, NextHop, for_link
from fs.kernel._netlink import NetlinkSocket, build

STATIC = 4
_SECOND_TABLE, _LOCAL_TABLE = 100, 255
_UNICAST = 1
_UNIVERSE, _LINK_SCOPE, _ANY_SCOPE = 0, 253, 255
_ON_LINK, _CLONED = 0x4, 0x200
_AFTER_MAIN = 40_000
"""A priority for rules. The kernel's own rule for the main table has 32766."""
_SAMPLES_MAX = 4


class RouteCopies:
    """The routes of the first link go into the main table, and those of a second link into a table of their own.

    `samples` has, for each link, addresses that must be routable. Any thread may read it."""

    def __init__(self, namespace: Namespace, family: socket.AddressFamily) -> None:
        self._namespace = namespace
        self._family = family
        self._wanted: dict[Link, list[IpRoute]] = {}
        self.samples: Mapping[str, tuple[str, ...]] = {}

    def read_host(self) -> None:
        found = [route for _, route in _dump(self._namespace.host_netlink, self._family)]
        self._wanted = {
            link: for_link(
                found,
                parent=link.parent,
                networks=[each.network for each in link.interfaces],
                link=link.index,
                table=table,
            )
            for link, table in zip(self._namespace.links, (MAIN_TABLE, _SECOND_TABLE), strict=False)
        }

    @property
    def gateways(self) -> list[IpAddress]:
        routes = (route for of_link in self._wanted.values() for route in of_link)
        return [hop.gateway for route in routes for hop in route.hops if hop.gateway]

    def install(self) -> list[str]:
        """Adds or replaces every route. Returns the kernel's refusals, since one route must not hold up the others."""
        refusals, samples = [], {}
        for link, routes in self._wanted.items():
            added = []
            for route in routes:
                try:
                    message = route_message(route, STATIC)
                    self._namespace.netlink.change(message, rtnl.RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE)
                    added.append(route)
                except OSError as error:
                    refusals.append(f"cannot add the route to {route.destination}: {error.strerror}")
            samples[link.name] = tuple(route.sample for route in added[:_SAMPLES_MAX])
            if added and added[0].table == _SECOND_TABLE:
                self._add_rules(link)
        self.samples = samples
        return refusals

    def prune(self) -> None:
        """Removes the copies of routes that the host no longer has."""
        wanted = {(route.table, route.destination) for routes in self._wanted.values() for route in routes}
        for protocol, route in _dump(self._namespace.netlink, self._family):
            if protocol == STATIC and (route.table, route.destination) not in wanted:
                delete_route(self._namespace.netlink, route.destination, route.table, STATIC)

    def _add_rules(self, second: Link) -> None:
        """Replies to a remote client leave through the network of the address that the client uses, if they can."""
        near = (link.interfaces[0].network for link in self._wanted)
        for priority, network in enumerate(near, start=1):
            self._set_rule(priority, MAIN_TABLE, destination=network)
        self._set_rule(len(self._wanted) + 1, _SECOND_TABLE, source=ipaddress.ip_network(second.interfaces[0].ip))
        self._set_rule(_AFTER_MAIN, _SECOND_TABLE)

    def _set_rule(
        self, priority: int, table: int, *, source: Network | None = None, destination: Network | None = None
    ) -> None:
        old = build(fibmsg, ("FRA_PRIORITY", priority), family=self._family)
        with contextlib.suppress(FileNotFoundError):
            self._namespace.netlink.change(old, rtnl.RTM_DELRULE)
        new = build(fibmsg, ("FRA_PRIORITY", priority), ("FRA_TABLE", table), family=self._family, action=FR_ACT_TO_TBL)
        for length, name, network in (("src_len", "FRA_SRC", source), ("dst_len", "FRA_DST", destination)):
            if network is not None:
                new[length] = network.prefixlen
                new["attrs"].append((name, str(network.network_address)))
        self._namespace.netlink.change(new, rtnl.RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL)


def route_message(route: IpRoute, protocol: int) -> Any:
    """Returns the message for RTM_NEWROUTE. A gateway need not lie in the network of the link's own address."""
    message = _addressed(route.destination, route.table, protocol)
    hops = [
        {
            "oif": hop.interface,
            "hops": hop.weight - 1,
            "flags": 0 if hop.gateway is None else _ON_LINK,
            "attrs": [] if hop.gateway is None else [("RTA_GATEWAY", str(hop.gateway))],
        }
        for hop in route.hops
    ]
    message["scope"] = _UNIVERSE if any(hop.gateway for hop in route.hops) else _LINK_SCOPE
    message["attrs"].append(("RTA_PRIORITY", route.metric))
    if len(hops) > 1:
        message["attrs"].append(("RTA_MULTIPATH", hops))
    else:
        message["flags"] = hops[0]["flags"]
        message["attrs"] += [("RTA_OIF", hops[0]["oif"])]
        message["attrs"] += hops[0]["attrs"]
    if route.mtu:
        message["attrs"].append(("RTA_METRICS", {"attrs": [("RTAX_MTU", route.mtu)]}))
    return message


def delete_route(netlink: NetlinkSocket, destination: Network, table: int, protocol: int) -> None:
    """Does nothing if there is no such route."""
    message = _addressed(destination, table, protocol)
    message["scope"] = _ANY_SCOPE
    with contextlib.suppress(ProcessLookupError):
        netlink.change(message, rtnl.RTM_DELROUTE)


def _addressed(destination: Network, table: int, protocol: int) -> Any:
    family = socket.AF_INET if destination.version == 4 else socket.AF_INET6
    address, length = ("RTA_DST", str(destination.network_address)), destination.prefixlen
    return build(rtmsg, address, family=family, dst_len=length, table=table, proto=protocol, type=_UNICAST)


def _dump(netlink: NetlinkSocket, family: socket.AddressFamily) -> Iterator[tuple[int, IpRoute]]:
    """Yields the protocol and the route, for all unicast routes that depend only on the destination."""
    for found in netlink.dump(build(rtmsg, family=family), rtnl.RTM_GETROUTE):
        table = found.get_attr("RTA_TABLE")
        if found["family"] != family or found["type"] != _UNICAST or table == _LOCAL_TABLE:
            continue
        if found["src_len"] or found["tos"] or found["flags"] & _CLONED:
            continue
        address = found.get_attr("RTA_DST") or ("0.0.0.0" if family == socket.AF_INET else "::")
        route = IpRoute(
            destination=ipaddress.ip_network((address, found["dst_len"])),
            hops=tuple(_hops(found)),
            table=table,
            metric=found.get_attr("RTA_PRIORITY") or 0,
            mtu=found.get_nested("RTA_METRICS", "RTAX_MTU"),
        )
        yield found["proto"], route


def _hops(route: Any) -> Iterator[NextHop]:
    several = [(hop, hop["oif"], hop["hops"] + 1) for hop in route.get_attr("RTA_MULTIPATH") or ()]
    for hop, interface, weight in several or [(route, route.get_attr("RTA_OIF"), 1)]:
        # RTA_VIA is an IPv6 gateway of an IPv4 route. Reaching it would need an IPv6 address on the link.
        if interface and not hop.get_attr("RTA_VIA"):
            text = hop.get_attr("RTA_GATEWAY")
            yield NextHop(interface=interface, gateway=ipaddress.ip_address(text) if text else None, weight=weight)
