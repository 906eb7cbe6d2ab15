"""Judges the network path from a server to another node's local disks, for the status and for commands. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from fs.shared.decode import FromAnyRelease
from hactl.config.local_disks import PORT

TEST_PATHS, OPEN_PORT, CLOSE_PORT = PATH_ACTIONS = ("test-storage-paths", "open-storage-port", "close-storage-port")
"""The arguments of these actions map nodes to addresses. Without any, a node tests the paths that it uses."""


class PathCheck(StrEnum):
    LINK = "storage-link"
    ROUTE = "storage-route"
    PORT = "storage-port"
    MTU = "storage-mtu"
    UNKNOWN = "storage-unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class PortalFacts(FromAnyRelease):
    """What one node found out about `address` of `node`. `TcpPath` describes the fields after `link_fault`."""

    node: str
    address: str
    own: bool = False
    """The address is that of the reporting node, so only `link_fault` applies."""
    link_fault: str | None = None
    error: str = ""
    source: str = ""
    mtu: int = 0
    peer_mtu: int = 0
    answers_ping: bool = False
    lost_bytes: int = 0


@dataclass(frozen=True, slots=True)
class PathFinding:
    check: PathCheck
    says: str
    to_do: str
    broken: bool = True
    """Otherwise iSCSI works, as far as is known."""


def judge_path(me: str, path: PortalFacts) -> PathFinding | None:
    """`me` is the node that reported the facts."""
    if path.own:
        says = f"the storage address {path.address} is unusable: {path.link_fault}"
        to_do = f"restore that address and its link on {me}; see `ip address` there"
        to_do += ". If the network has changed, run `hactl disk set-network NETWORK`"
        return PathFinding(PathCheck.LINK, says, to_do) if path.link_fault else None
    subject = f"the storage path to {path.node} at {path.address} port {PORT}"
    if path.error:
        return _unconnectable(me, path, subject)
    one_mtu = f"use one MTU on {me}, {path.node} and the switches between them"
    if path.lost_bytes:
        says = f"{subject} loses packets of {path.lost_bytes} bytes, although small ones pass"
        return PathFinding(PathCheck.MTU, says, f"{one_mtu}, and allow pings of that size")
    if path.peer_mtu and path.peer_mtu < path.mtu:
        says = f"{subject} has MTU {path.mtu} on {me} but {path.peer_mtu} on {path.node}, so iSCSI uses the smaller one"
        return PathFinding(PathCheck.MTU, says, one_mtu, broken=False)
    if not path.answers_ping:
        says = f"{subject} passes no pings, so its MTU of {path.mtu} is untested"
        return PathFinding(PathCheck.UNKNOWN, says, "allow ICMP echo requests", broken=False)
    return None


def _unconnectable(me: str, path: PortalFacts, subject: str) -> PathFinding:
    if not path.source:
        return PathFinding(PathCheck.ROUTE, f"{subject} has no route", f"check `ip address` and `ip route` on {me}")
    allow = f"allow TCP port {PORT} from {path.source} to {path.address} in the firewalls"
    if not path.answers_ping and path.error != "ECONNREFUSED":
        to_do = f"check the cable, the VLAN and the routes between {me} and {path.node}, and {allow}"
        return PathFinding(PathCheck.ROUTE, f"{subject} passes neither new connections nor pings", to_do)
    if path.error == "ETIMEDOUT":
        return PathFinding(PathCheck.PORT, f"{subject} drops new connections, so the next login would fail", allow)
    to_do = f"{allow}, and check that hactld runs on {path.node}"
    return PathFinding(PathCheck.PORT, f"{subject} rejects new connections, so the next login would fail", to_do)
