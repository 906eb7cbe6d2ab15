"""The volume's network namespace and its links, and the thread that lives in there.

Only the *network* and *UTS* namespaces are the volume's own. It must not have a mount namespace: that would copy every
other volume's mount, and their umount would "succeed" while the device is still in use.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import socket
import threading
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from io import FileIO
from itertools import count
from pathlib import Path
from typing import Any

from pyroute2.netlink import rtnl
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from fs.address.links import _interfaces, _kinds
from fs.address.links._interfaces import IFF_UP
from fs.address.links._kinds import LINK
from fs.address.links.parents import ambiguity, best_parents
from fs.errors import NotPossible
from fs.kernel._netlink import NetlinkSocket, build
from fs.model import Interface
from fs.shared import _libc
from fs.shared._link_events import ADDRESSES_AND_ROUTES, FILTERS, LINKS, RULES, NetworkEvents

_log = logging.getLogger(__name__)

_RUN_NETNS = Path("/run/netns")
_REMEDIES = {
    errno.EBUSY: "it is part of a bridge or bond, or has links of the other kind; see docs/manual/networks.md",
    errno.EOPNOTSUPP: "install the kernel module of that name",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """A macvlan or ipvlan link on the interface that the host has in the network of these addresses."""

    name: str
    index: int
    parent: int
    """The index of the host's interface."""
    mac: bytes
    interfaces: tuple[Interface, ...]


class Namespace:
    """The namespace `hactl-VOLUME`. One thread must call all methods, unless they say otherwise."""

    netlink: NetlinkSocket
    host_netlink: NetlinkSocket
    """Opened before the thread moves: it shows and changes the host's own links."""

    def __init__(
        self, volume: str, first_name: str = "", kind: str = "macvlan", scope: str = "", parents: Collection[str] = ()
    ) -> None:
        """`parents` names the host's interfaces that may carry the links. Empty means any."""
        self.volume = volume
        self._parents = parents
        self._ambiguities: set[str] = set()
        self._wanted_kind = kind
        self.name = f"hactl-{volume}"
        self._scope = scope or f"hactl-{first_name or volume}"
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
        with open(_kinds.HOST_NAMESPACE) as host:  # the thread may be in the volume's, for the settings before these
            _libc.setns(host.fileno(), _libc.CLONE_NEWNET)
        self.host_netlink = self._sockets.enter_context(contextlib.closing(NetlinkSocket()))
        if is_namespace(self.path):
            with open(self.path) as pinned:
                _libc.setns(pinned.fileno(), _libc.CLONE_NEWNET)
        else:
            _libc.unshare(_libc.CLONE_NEWNET)
            self.pin()
        _libc.unshare(_libc.CLONE_NEWUTS)
        socket.sethostname(self._scope)
        self.netlink = self._sockets.enter_context(contextlib.closing(NetlinkSocket()))
        self._file = self._sockets.enter_context(FileIO("/proc/thread-self/ns/net"))

    @contextlib.contextmanager
    def visited(self) -> Iterator[None]:
        """Moves another thread from the host's network namespace into this one for the duration of the block."""
        host = _host_namespace()
        _libc.setns(self._file.fileno(), _libc.CLONE_NEWNET)
        try:
            yield
        finally:
            _libc.setns(host, _libc.CLONE_NEWNET)

    @property
    def kind(self) -> str:
        """The kind of new links. It differs from the configured one until the node is restarted without volumes."""
        return _kinds.choose_kind(self._wanted_kind, filter(is_namespace, _RUN_NETNS.glob("hactl-*")))

    def pin(self) -> None:
        """As `ip netns add` does, so that `ip netns exec` works, and the next hactld finds it."""
        if not is_namespace(self.path):
            _RUN_NETNS.mkdir(exist_ok=True)
            self.path.touch()
            _libc.mount("/proc/thread-self/ns/net", str(self.path), "none", _libc.MS_BIND)

    def watch(self, version: int) -> NetworkEvents:
        """Reports changes of the links, filters, addresses, routes and rules in the namespace until `leave`. A
        visiting thread may call it too."""
        events = NetworkEvents(LINKS | FILTERS | ADDRESSES_AND_ROUTES[version] | RULES[version])
        return self._sockets.enter_context(contextlib.closing(events))

    def leave(self) -> None:
        """Closes this process's sockets; the namespace stays."""
        self._sockets.close()

    def make_links(self, interfaces: Iterable[Interface]) -> None:
        """lo up, and a link for each of the host's interfaces that is in a network of these addresses."""
        self.set_up("lo")
        present = self.present()
        if not self.links or any(present.get(each.name) != each.index for each in self.links):
            self.links = self._made_links(interfaces)
        for each in self.links:
            self.set_up(each.name)

    def find_parents(self, interfaces: Iterable[Interface]) -> NotPossible | None:
        """Creates the links again if other interfaces suit better now. If none suits, it keeps them and returns why."""
        try:
            moved = any(self.parent(link.interfaces[0]) != link.parent for link in self.links)
        except NotPossible as error:
            return error
        if moved:
            self.links = ()
            self.make_links(interfaces)
        return None

    def follow_parents(self) -> None:
        """Gives each link the MTU of its parent, and reads its MAC address again, which ipvlan takes from the parent.

        Without this, macvlan only lowers its MTU, and ipvlan changes its MTU without telling IPv6."""
        links = []
        for link in self.links:
            found, parent = get_link(self.netlink, link.index), get_link(self.host_netlink, link.parent)
            if found is not None and parent is not None:
                change_link(self.netlink, link.index, mtu=parent.get_attr("IFLA_MTU"))
                _kinds.set_option(f"ipv6/conf/{link.name}/mtu", parent.get_attr("IFLA_MTU"))
            links.append(link if found is None else replace(link, mac=_mac(found)))
        self.links = tuple(links)

    def _made_links(self, interfaces: Iterable[Interface]) -> tuple[Link, ...]:
        """Uses those that are there. A link that has a floating IP is in use, and keeps it whatever its parent is. An
        idle link on an interface that is no longer chosen is removed."""
        kind = self.kind
        links = [link for link in self.netlink.dump(ifinfmsg(), rtnl.RTM_GETLINK) if _name(link).startswith(LINK)]
        parents = {link["index"]: link.get_attr("IFLA_LINK") for link in links}
        used = _interfaces.with_addresses(self.netlink).values()
        in_use = {own.ip: parents[link.number] for link in used if link.number in parents for own in link.addresses}
        wanted: dict[int, tuple[Interface, ...]] = {}
        for interface in interfaces:
            parent = in_use.get(interface.ip) or self.parent(interface)
            wanted[parent] = (*wanted.get(parent, ()), interface)
        present: dict[str, int] = {}
        for link in links:
            if (parent := parents[link["index"]]) in wanted or parent in in_use.values():
                present[_name(link)] = parent
            else:
                _kinds.delete_link(self.netlink, link["index"])
        for parent in wanted.keys() - set(present.values()):
            name = next(name for name in _names() if name not in present)
            self._create_link(kind, name, parent)
            _kinds.quiet_ipv6(name)
            present[name] = parent
        names = {parent: name for name, parent in present.items()}
        return tuple(self._link(names[parent], parent, each) for parent, each in wanted.items())

    def present(self) -> dict[str, int]:
        """The index of each link that is there, if only from an earlier hactld."""
        return {name: index for index, name in socket.if_nameindex() if name.startswith(LINK)}

    def _link(self, name: str, parent: int, interfaces: tuple[Interface, ...]) -> Link:
        found = get_link(self.netlink, name)
        if found is None:
            raise NotPossible(self.volume, f"its link {name} is missing", "try again")
        return Link(name=name, index=int(found["index"]), parent=parent, mac=_mac(found), interfaces=interfaces)

    def set_up(self, name: str) -> None:
        """Without a look at it first: decoding a link takes pyroute2 longer than the kernel needs to do nothing."""
        change_link(self.netlink, socket.if_nametoindex(name), set_flags=IFF_UP)

    def _create_link(self, kind: str, name: str, index: int) -> None:
        parent = get_link(self.host_netlink, index)
        if parent is None:
            raise NotPossible(self.volume, "the interface to its network has disappeared", "try again")
        try:
            with open(self.path) as pinned:
                where = ("IFLA_NET_NS_FD", pinned.fileno())
                _kinds.create_link(self.host_netlink, kind, name, parent, self.volume, where)
        except OSError as error:
            what = f"cannot create a link of the kind {kind} on {parent.get_attr('IFLA_IFNAME')}: {error.strerror}"
            raise NotPossible(self.volume, what, _REMEDIES.get(error.errno or 0, "see the kernel log")) from error

    def parent(
        self, interface: Interface, names: Collection[str] | None = None, host_netlink: NetlinkSocket | None = None
    ) -> int:
        """Returns the index of the host's interface for a floating IP, or raises NotPossible. `names` replaces the
        volume's own `parents`. Another thread must bring its own `host_netlink`."""
        names = self._parents if names is None else names
        found = _interfaces.with_addresses(host_netlink or self.host_netlink)
        best = best_parents(interface, {name: each.addresses for name, each in found.items() if each.usable}, names)
        if not best:
            which = f"interface named {' or '.join(names)}" if names else "Ethernet interface"
            raise NotPossible(
                self.volume,
                f"no {which} of this node has an address in {interface.network}, the network of the floating IP",
                "give this node an address in that network, or change the volume's --address or --interface",
            )
        if len(best) > 1 and (text := ambiguity(interface, best)) not in self._ambiguities:
            self._ambiguities.add(text)
            _log.warning("volume=%s %s; choose one with `hactl volume set --interface`", self.volume, text)
        return found[best[0]].number


@cache
def _host_namespace() -> int:
    return os.open(_kinds.HOST_NAMESPACE, os.O_RDONLY)


def get_link(netlink: NetlinkSocket, name_or_index: str | int) -> Any | None:
    if isinstance(name_or_index, str):
        return netlink.get(build(ifinfmsg, ("IFLA_IFNAME", name_or_index)), rtnl.RTM_GETLINK)
    return netlink.get(build(ifinfmsg, index=name_or_index), rtnl.RTM_GETLINK)


def change_link(netlink: NetlinkSocket, index: int, *, set_flags: int = 0, clear_flags: int = 0, mtu: int = 0) -> None:
    attributes = [("IFLA_MTU", mtu)] if mtu else []
    message = build(ifinfmsg, *attributes, index=index, flags=set_flags, change=set_flags | clear_flags)
    netlink.change(message, rtnl.RTM_NEWLINK)


def _names() -> Iterator[str]:
    yield LINK
    for number in count(2):
        yield f"{LINK}{number}"


def _name(link: Any) -> str:
    return str(link.get_attr("IFLA_IFNAME"))


def _mac(link: Any) -> bytes:
    return bytes.fromhex(link.get_attr("IFLA_ADDRESS").replace(":", ""))


def is_namespace(path: Path) -> bool:
    """Whether a namespace is pinned there, and not just the file left that it was mounted on."""
    try:
        return path.stat().st_dev != _RUN_NETNS.stat().st_dev
    except FileNotFoundError:
        return False
