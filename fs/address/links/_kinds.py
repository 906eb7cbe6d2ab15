"""The two kinds of link: macvlan has a MAC address of its own, and ipvlan shares that of its parent interface.

A parent has one receive handler, so it carries links of only one kind. All volumes of a node therefore change together.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import re
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, rtnl
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from fs.address.links._interfaces import all_addresses
from fs.kernel._netlink import NetlinkSocket, build
from fs.shared import _libc

_log = logging.getLogger(__name__)

HOST_NAMESPACE = Path("/proc/self/ns/net")
LINK, HOST_LINK = "service", "hactl"
"""The names of a volume's links and of the host's links begin with these."""
_MODES = {"macvlan": ("IFLA_MACVLAN_MODE", "bridge"), "ipvlan": ("IFLA_IPVLAN_MODE", 0)}  # 0 is IPVLAN_MODE_L2.
_choosing = threading.Lock()
_chosen: list[str] = []


@contextlib.contextmanager
def visiting(namespace: Path) -> Iterator[None]:
    """Moves the calling thread into a network namespace for the duration of the block."""
    with open("/proc/thread-self/ns/net") as own, open(namespace) as other:
        _libc.setns(other.fileno(), _libc.CLONE_NEWNET)
        try:
            yield
        finally:
            _libc.setns(own.fileno(), _libc.CLONE_NEWNET)


def create_link(host: NetlinkSocket, kind: str, name: str, parent: Any, owner: str, *more: tuple[str, Any]) -> None:
    """Creates a link on `parent` unless the name is taken. `owner` determines the MAC address of a macvlan link."""
    attributes = [
        ("IFLA_IFNAME", name),
        ("IFLA_LINK", parent["index"]),
        *([("IFLA_ADDRESS", mac_of(owner, parent.get_attr("IFLA_ADDRESS") or ""))] if kind == "macvlan" else []),
        ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", kind), ("IFLA_INFO_DATA", {"attrs": [_MODES[kind]]})]}),
        *more,
    ]
    with contextlib.suppress(FileExistsError):
        host.change(build(ifinfmsg, *attributes), rtnl.RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL)


def delete_link(netlink: NetlinkSocket, index: int) -> None:
    netlink.change(build(ifinfmsg, index=index), rtnl.RTM_DELLINK)


def mac_of(volume: str, parent_mac: str) -> str:
    """One MAC per volume and node, the same at every start: locally administered, unicast."""
    digest = hashlib.sha256(f"{volume}@{parent_mac}".encode()).digest()
    return (bytes([0x02]) + digest[:5]).hex(":")


def quiet_ipv6(link: str) -> None:
    """Keeps the kernel from giving a link addresses of its own, link-local or from router advertisements."""
    for name, value in (("accept_ra", 0), ("addr_gen_mode", 1), ("accept_dad", 0)):
        set_option(f"ipv6/conf/{link}/{name}", value)


def set_option(name: str, value: int) -> None:
    """Writes a network sysctl in the namespace of the calling thread."""
    with contextlib.suppress(OSError):  # The kernel may lack IPv6.
        Path("/proc/sys/net", name).write_text(str(value))


def choose_kind(wanted: str, namespaces: Iterable[Path]) -> str:
    """Returns the kind of link that this process uses. The first call removes hactl's links of the other kind.

    If one of those carries a floating IP, all of them stay, and the other kind is used until hactld restarts. The same
    holds if the setting changes later, because other volumes may be about to use their prepared links."""
    with _choosing:
        if not _chosen:
            _chosen.append(_switch(wanted, namespaces))
        return _chosen[0]


def _switch(wanted: str, namespaces: Iterable[Path]) -> str:
    [other] = _MODES.keys() - {wanted}
    outdated: list[tuple[NetlinkSocket, int]] = []
    with contextlib.ExitStack() as sockets:
        for namespace in (HOST_NAMESPACE, *namespaces):
            with visiting(namespace):
                netlink = sockets.enter_context(contextlib.closing(NetlinkSocket()))
            names = rf"{HOST_LINK}\d+" if namespace == HOST_NAMESPACE else rf"{LINK}\d*"
            found = {
                link["index"]
                for link in netlink.dump(ifinfmsg(), rtnl.RTM_GETLINK)
                if re.fullmatch(names, link.get_attr("IFLA_IFNAME"))
                and link.get_nested("IFLA_LINKINFO", "IFLA_INFO_KIND") == other
            }
            if found and any(index in found for index, _, _ in all_addresses(netlink)):
                line = "this node keeps %s, because %s is in use; to switch to %s, drain the node and restart hactld"
                _log.warning(line, other, namespace.name, wanted)
                return other
            outdated += [(netlink, index) for index in found]
        for netlink, index in outdated:
            delete_link(netlink, index)
    if outdated:
        _log.info("this node switched its links from %s to %s", other, wanted)
    return wanted
