"""Judges whether the traffic of local disks exposes data that a volume's exports encrypt. Pure.

iSCSI is not encrypted. It is private if the legs share a subnet on interfaces outside the clients' network, as on a
direct cable or in a WireGuard tunnel.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import ip_address, ip_interface

from fs.model import interfaces
from fs.rules.access import FLAVORS, TRANSPORTS
from fs.rules.syntax import table_of
from hactl.protocol.volumes import NodeNetworks


def demands_privacy(clients: Collection[str], exports: Collection[str]) -> bool:
    """Returns whether some client may use an export only with encryption."""
    return any(
        rule.flavors == (FLAVORS["sec=krb5p"],) or (rule.tls and TRANSPORTS["xprtsec=none"][0] not in rule.transports)
        for rule in table_of(tuple(clients), tuple(exports)).access
    )


def exposures(legs: Mapping[str, str], floating_ips: str, nodes: Mapping[str, NodeNetworks]) -> list[str]:
    """Returns a clause for each leg that is exposed. `legs` has the address of each node's leg. A node that does not
    have that address at present cannot be judged; see `unknown`."""
    found = []
    for node, address in sorted(legs.items()):
        if (own := _with_prefix(address, nodes.get(node))) is None:
            continue
        links = nodes[node].usable.values()
        neighbours = [ip_interface(each) for link in links if own in link for each in link] or [ip_interface(own)]
        if any(each.network.overlaps(ip.network) for each in neighbours for ip in interfaces(floating_ips)):
            found.append(f"{node} shares its leg at {address}, on its interface for the clients")
        elif any(ip_address(other) not in ip_interface(own).network for other in legs.values()):
            found.append(f"{node} reaches the other leg only through a router")
    return found


def unknown(legs: Mapping[str, str], nodes: Mapping[str, NodeNetworks]) -> list[str]:
    missing = (node for node, address in sorted(legs.items()) if _with_prefix(address, nodes.get(node)) is None)
    return [f"{node} does not report an interface with {legs[node]}" for node in missing]


def _with_prefix(address: str, node: NodeNetworks | None) -> str | None:
    return next((own for own in node.addresses if ip_interface(own).ip == ip_address(address)), None) if node else None
