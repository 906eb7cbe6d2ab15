"""The path on which a node reaches the floating IPs that it serves itself.

Neither kind of link hears what its parent sends, but two links on one parent reach each other. So the host has a link
of its own on the parent, without an address, and a route over it to each floating IP that it serves. The packets cross
the volume's link like those of any client, so the gate and all other filters apply to them. The host keeps its source
address, so the server sees the same client wherever the volume is.

Both ends have permanent neighbour entries, because the host's link must not answer ARP requests from the network.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from dataclasses import dataclass
from typing import Any

from pyroute2.netlink import NLM_F_CREATE, NLM_F_REPLACE, rtnl
from pyroute2.netlink.rtnl.ndmsg import ndmsg

from fs.address._namespace import Link, Namespace, change_link, get_link
from fs.address.frames import IpAddress
from fs.address.links import _kinds
from fs.address.links._interfaces import IFF_NOARP, IFF_UP, all_addresses
from fs.address.links._routes import delete_route, route_message
from fs.address.links.routes import MAIN_TABLE, IpRoute, NextHop
from fs.kernel._netlink import build
from fs.model import Interface
from fs.shared._link_events import HOST_PATH, is_about_host_path

_PERMANENT = 0x80
_LOOSE = 2
_SET = NLM_F_CREATE | NLM_F_REPLACE


@dataclass(frozen=True, slots=True, kw_only=True)
class HostEnd:
    """The host's link beside a volume's link, and the host's first address in that link's network."""

    index: int
    mac: str
    address: IpAddress


class HostPath:
    def __init__(self, namespace: Namespace, served: tuple[Interface, ...]) -> None:
        self._namespace = namespace
        self._served = served
        self._ends: dict[Link, HostEnd] = {}
        self._may_be_open = True  # An earlier hactld may have opened it.

    def prepare(self) -> None:
        """Creates the host's links, which all volumes on a parent share, and gives them the parent's MTU."""
        own, ends = [(index, address.ip) for index, address, _ in all_addresses(self._namespace.host_netlink)], {}
        for link in self._namespace.links:
            near = [ip for index, ip in own if index == link.parent and ip in link.interfaces[0].network]
            if near and (found := self._host_link(link.parent)):
                ends[link] = HostEnd(index=found["index"], mac=found.get_attr("IFLA_ADDRESS"), address=near[0])
        for link, end in self._ends.items():
            if (link.parent, end.address) not in own:  # Another client may get that address.
                with contextlib.suppress(OSError):  # The entry or the link is gone.
                    self._namespace.netlink.change(_neighbour(link.index, end.address, end.mac), rtnl.RTM_DELNEIGH)
        self._ends = ends

    def _host_link(self, parent_index: int) -> Any | None:
        host, name = self._namespace.host_netlink, f"{_kinds.HOST_LINK}{parent_index}"
        if (parent := get_link(host, parent_index)) is None:
            return None
        _kinds.create_link(host, self._namespace.kind, name, parent, "")
        if (found := get_link(host, name)) is None:
            return None
        mtu = parent.get_attr("IFLA_MTU")
        if found.get_attr("IFLA_MTU") != mtu:
            change_link(host, found["index"], mtu=mtu)
        with _kinds.visiting(_kinds.HOST_NAMESPACE):
            _kinds.set_option(f"ipv6/conf/{name}/mtu", mtu)
            _kinds.quiet_ipv6(name)
            _kinds.set_option(f"ipv4/conf/{name}/rp_filter", _LOOSE)  # This drops the link's copies of broadcasts.
        if ~found["flags"] & (IFF_UP | IFF_NOARP):
            for _ in range(2):  # An ipvlan link clears IFF_NOARP when it goes up.
                change_link(host, found["index"], set_flags=IFF_UP | IFF_NOARP)
        return found

    def is_of_another_volume(self, message: bytes) -> bool:
        """Returns whether this netlink notification is about the host's route to another floating IP."""
        return is_about_host_path(message) and not any(served.ip.packed in message for served in self._served)

    def is_used_by(self, clients: frozenset[str]) -> bool:
        return any(str(end.address) in clients for end in self._ends.values())

    def open(self) -> None:
        self._may_be_open = True
        host = self._namespace.host_netlink
        for link, end in self._ends.items():
            self._namespace.netlink.change(_neighbour(link.index, end.address, end.mac), rtnl.RTM_NEWNEIGH, _SET)
            for served in link.interfaces:
                host.change(_neighbour(end.index, served.ip, link.mac.hex(":")), rtnl.RTM_NEWNEIGH, _SET)
                alone, hops = ipaddress.ip_network(served.ip), (NextHop(interface=end.index),)
                message = route_message(IpRoute(destination=alone, hops=hops, metric=1), HOST_PATH)
                message["attrs"].append(("RTA_PREFSRC", str(end.address)))
                with contextlib.suppress(FileExistsError):
                    host.change(message, rtnl.RTM_NEWROUTE, NLM_F_CREATE)

    def close(self) -> None:
        """Afterwards the host looks for the floating IPs on the network again."""
        if self._may_be_open:
            for served in self._served:
                delete_route(self._namespace.host_netlink, ipaddress.ip_network(served.ip), MAIN_TABLE, HOST_PATH)
            self._may_be_open = False


def _neighbour(link: int, address: IpAddress, mac: str) -> Any:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    return build(ndmsg, ("NDA_DST", str(address)), ("NDA_LLADDR", mac), family=family, ifindex=link, state=_PERMANENT)
