"""The volume's network namespace and its macvlan links, and the thread that lives in there.

Only the *network* and *UTS* namespaces are the volume's own. It must not have a mount namespace: that would copy every
other volume's mount, and their umount would "succeed" while the device is still in use.
"""

from __future__ import annotations

import contextlib
import hashlib
import ipaddress
import socket
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, rtnl
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from fs import _libc
from fs.address._netlink import NetlinkSocket
from fs.errors import NotPossible
from fs.model import Interface

LINK = "service"
"""The name of the first one. The next is `service2`."""
_RUN_NETNS = Path("/run/netns")
_IFF_UP = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """A macvlan on the interface that the host has in the network of these addresses."""

    name: str
    index: int
    parent: int
    """The index of the host's interface."""
    mac: bytes
    interfaces: tuple[Interface, ...]


class Namespace:
    """The namespace `hactl-VOLUME`. All methods of one object must be called by the same thread."""

    netlink: NetlinkSocket
    _host_netlink: NetlinkSocket
    """Opened before the thread moves: it shows and changes the host's own links."""

    def __init__(self, volume: str, first_name: str = "") -> None:
        self.volume = volume
        self.name = f"hactl-{volume}"
        self._scope = f"hactl-{first_name or volume}"
        self.path = _RUN_NETNS / self.name
        self._sockets = contextlib.ExitStack()
        self._thread: int | None = None
        self.links: tuple[Link, ...] = ()

    def enter(self) -> None:
        """Moves the calling thread into the namespace (made if missing) and a UTS namespace of the volume.

        The host name there is the NFS server's scope: it must be the same on every node, or clients drop their state.
        """
        if self._thread == threading.get_ident():
            return
        if self._thread is not None or threading.current_thread() is threading.main_thread():
            raise RuntimeError(f"volume {self.volume}: call from the one worker thread of this volume only")
        self._thread = threading.get_ident()
        with open("/proc/self/ns/net") as host:  # the thread may be in the volume's, for the settings before these
            _libc.setns(host.fileno(), _libc.CLONE_NEWNET)
        self._host_netlink = self._sockets.enter_context(contextlib.closing(NetlinkSocket()))
        if is_namespace(self.path):
            with open(self.path) as pinned:
                _libc.setns(pinned.fileno(), _libc.CLONE_NEWNET)
        else:
            _libc.unshare(_libc.CLONE_NEWNET)
            self.pin()
        _libc.unshare(_libc.CLONE_NEWUTS)
        socket.sethostname(self._scope)
        self.netlink = self._sockets.enter_context(contextlib.closing(NetlinkSocket()))

    @property
    def host_socket(self) -> socket.socket:
        """A socket in the host's own network namespace."""
        return self._host_netlink.socket

    def pin(self) -> None:
        """As `ip netns add` does, so that `ip netns exec` works, and the next hactld finds it."""
        if not is_namespace(self.path):
            _RUN_NETNS.mkdir(exist_ok=True)
            self.path.touch()
            _libc.mount("/proc/thread-self/ns/net", str(self.path), "none", _libc.MS_BIND)

    def leave(self) -> None:
        """Closes this process's sockets; the namespace stays."""
        self._sockets.close()

    def make_links(self, interfaces: Iterable[Interface]) -> None:
        """lo up, and a macvlan for each of the host's interfaces that is in a network of these addresses."""
        self.set_up("lo")
        present = self.present()
        if not self.links or any(present.get(each.name) != each.index for each in self.links):
            self.links = self._made_links(interfaces)
        for each in self.links:
            self.set_up(each.name)

    def _made_links(self, interfaces: Iterable[Interface]) -> tuple[Link, ...]:
        """Uses those that are there. One on another interface, from before the addresses changed, is removed, unless it
        has an address: then it is in use."""
        wanted: dict[int, tuple[Interface, ...]] = {}
        for interface in interfaces:
            parent = self.parent(interface)
            wanted[parent] = (*wanted.get(parent, ()), interface)
        used = {found["index"] for found in self.netlink.dump(ifaddrmsg(), rtnl.RTM_GETADDR)}
        present: dict[str, int] = {}
        for name, link in self._present().items():
            parent = link.get_attr("IFLA_LINK")
            if parent in wanted or link["index"] in used:
                present[name] = parent
            else:
                message = ifinfmsg()
                message["index"] = link["index"]
                self.netlink.change(message, rtnl.RTM_DELLINK)
        for parent in wanted.keys() - set(present.values()):
            name = next(name for name in _names() if name not in present)
            self._create_link(name, parent)
            _quiet_ipv6(name)
            present[name] = parent
        names = {parent: name for name, parent in present.items()}
        return tuple(self._link(names[parent], parent, each) for parent, each in wanted.items())

    def _present(self) -> dict[str, ifinfmsg]:
        found = {str(link.get_attr("IFLA_IFNAME")): link for link in self.netlink.dump(ifinfmsg(), rtnl.RTM_GETLINK)}
        return {name: link for name, link in found.items() if name.startswith(LINK)}

    def present(self) -> dict[str, int]:
        """The index of each link that is there, if only from an earlier hactld."""
        return {name: index for index, name in socket.if_nameindex() if name.startswith(LINK)}

    def _link(self, name: str, parent: int, interfaces: tuple[Interface, ...]) -> Link:
        found = self._get_link(name)
        if found is None:
            raise NotPossible(self.volume, f"its link {name} is missing", "try again")
        mac = bytes.fromhex(_mac(found).replace(":", ""))
        return Link(name=name, index=int(found["index"]), parent=parent, mac=mac, interfaces=interfaces)

    def set_up(self, name: str, up: bool = True) -> None:
        """Without a look at it first: decoding a link takes pyroute2 longer than the kernel needs to do nothing."""
        message = ifinfmsg()
        message["index"] = socket.if_nametoindex(name)
        message["flags"] = _IFF_UP if up else 0
        message["change"] = _IFF_UP
        self.netlink.change(message, rtnl.RTM_NEWLINK)

    def _get_link(self, name: str) -> Any | None:
        message = ifinfmsg()
        message["attrs"] = [("IFLA_IFNAME", name)]
        return self.netlink.get(message, rtnl.RTM_GETLINK)

    def _create_link(self, name: str, parent: int) -> None:
        on = ifinfmsg()
        on["index"] = parent
        found = self._host_netlink.get(on, rtnl.RTM_GETLINK)
        message = ifinfmsg()
        bridge = {"attrs": [("IFLA_MACVLAN_MODE", "bridge")]}
        with open(self.path) as pinned, contextlib.suppress(FileExistsError):
            message["attrs"] = [
                ("IFLA_IFNAME", name),
                ("IFLA_LINK", parent),
                ("IFLA_ADDRESS", mac_of(self.volume, _mac(found))),
                ("IFLA_NET_NS_FD", pinned.fileno()),
                ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", "macvlan"), ("IFLA_INFO_DATA", bridge)]}),
            ]
            self._host_netlink.change(message, rtnl.RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL)

    def parent(self, interface: Interface) -> int:
        """Index of the host's interface in the served address's network. NotPossible if it has none."""
        for found in self._host_netlink.dump(ifaddrmsg(), rtnl.RTM_GETADDR):
            text = found.get_attr("IFA_LOCAL") or found.get_attr("IFA_ADDRESS")
            address = ipaddress.ip_address(str(text))
            if address in interface.network and address != interface.ip:
                return int(found["index"])
        raise NotPossible(
            self.volume,
            f"no interface of this node has an address in {interface.network}, the network of the floating IP",
            "give this node an address in that network, or give the volume another floating IP",
        )

    def host_gateway(self, interfaces: tuple[Interface, ...]) -> str | None:
        """The host's default gateway in the network of these addresses, if there is one: the way to clients further
        away."""
        message = rtmsg()
        message["family"] = socket.AF_INET if interfaces[0].version == 4 else socket.AF_INET6
        for found in self._host_netlink.dump(message, rtnl.RTM_GETROUTE):
            gateway = found.get_attr("RTA_GATEWAY")
            if found["dst_len"] == 0 and gateway:
                near = ipaddress.ip_address(str(gateway))
                if any(near in each.network for each in interfaces):
                    return str(gateway)
        return None


def _names() -> Iterator[str]:
    yield LINK
    for number in count(2):
        yield f"{LINK}{number}"


def _mac(link: Any | None) -> str:
    return "" if link is None else str(link.get_attr("IFLA_ADDRESS") or "")


def is_namespace(path: Path) -> bool:
    """Whether a namespace is pinned there, and not just the file left that it was mounted on."""
    try:
        return path.stat().st_dev != _RUN_NETNS.stat().st_dev
    except FileNotFoundError:
        return False


def mac_of(volume: str, parent_mac: str) -> str:
    """One MAC per volume and node, the same at every start: locally administered, unicast."""
    digest = hashlib.sha256(f"{volume}@{parent_mac}".encode()).digest()
    return ":".join(f"{byte:02x}" for byte in bytes([0x02]) + digest[:5])


def _quiet_ipv6(link: str) -> None:
    """No addresses but the served one: no link-local made from the MAC, no router advertisements."""
    base = Path("/proc/sys/net/ipv6/conf") / link  # shows the namespace of the thread that opens it
    for name, value in (("accept_ra", "0"), ("addr_gen_mode", "1"), ("accept_dad", "0")):
        with contextlib.suppress(OSError):  # a kernel without IPv6
            (base / name).write_text(value)
