"""Decides which targets a node offers, where it logs in, and whose connections it ends. Pure."""

from __future__ import annotations

import hmac
import ipaddress
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from fencing.label import Label
from fencing.mirror import members
from hactl.config.local_disks import WWID_PREFIX, LocalDisk, serial_of
from hactl.config.settings import Config
from nodewatch.ipc.view import View

LOOPBACK = "127.0.0.1"
"""A node reaches its own disks here, because a network manager may remove the address of a link without carrier."""
_IQN = "iqn.2026-11.org.hactl:"
TARGET_PREFIX = f"{_IQN}disk-"
STORE_PREFIX = f"hactl-{serial_of(WWID_PREFIX)}"

Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
KeptSecrets = dict[str, tuple[str, str]]
"""The initiator's and the target's secret of each session that has outlasted its cluster key, by WWID."""


def target_of(wwid: str) -> str:
    return TARGET_PREFIX + wwid.removeprefix(WWID_PREFIX)


def store_of(wwid: str) -> str:
    return STORE_PREFIX + wwid.removeprefix(WWID_PREFIX)


def wwid_of(target: str) -> str:
    return WWID_PREFIX + target.removeprefix(TARGET_PREFIX)


def initiator_of(config: Config, node: str) -> str:
    """The host's own initiator name is not used, because cloned virtual machines often share one."""
    return f"{_IQN}{config.cluster.uuid.lower()}.{config.numbers[node]}"


def bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """Mutual CHAP between one node and one disk. The initiator and target names are the user names."""

    initiator: str
    secret: str = field(repr=False)
    target_secret: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskTarget:
    wwid: str
    address: str
    admitted: tuple[Credentials, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetState:
    """What the kernel has of a target. Each number changes if its part is recreated."""

    number: int = 0
    """It is 0 if the target is missing or disabled."""
    mappings: Mapping[str, int] = field(default_factory=dict)
    """A number for each initiator with a mapped LUN. It is 0 if that does not lead to the disk, or is read-only."""
    portals: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    wwid: str
    node: str
    address: str
    credentials: Credentials

    @property
    def own(self) -> bool:
        return self.address == LOOPBACK


def portal_of(disk: LocalDisk, me: str) -> str:
    return LOOPBACK if disk.node == me else disk.address


def leads_elsewhere(session_address: str, wanted: str) -> bool:
    try:
        return ipaddress.ip_address(session_address.strip("[]")) != ipaddress.ip_address(wanted)
    except ValueError:  # The session is still being created.
        return False


def credentials(config: Config, key: bytes, wwid: str, node: str) -> Credentials:
    """The secrets follow from the cluster key, and change with it."""
    initiator = initiator_of(config, node)
    secret, target_secret = (
        hmac.digest(key, f"hactl CHAP {side} {wwid} {initiator}".encode(), "sha256")[:16].hex()
        for side in ("initiator", "target")
    )
    return Credentials(initiator=initiator, secret=secret, target_secret=target_secret)


def servers(disks: Iterable[LocalDisk], primaries: Iterable[str] = ()) -> list[str]:
    """A node without a leg never sees a volume's data, unless it still holds a volume from the time when it had one."""
    return sorted({disk.node for disk in disks if disk.leg and disk.node}.union(primaries))


def exports(
    disks: Collection[LocalDisk], config: Config, key: bytes, primaries: Collection[str] = ()
) -> dict[str, DiskTarget]:
    return {
        disk.wwid: DiskTarget(
            wwid=disk.wwid,
            address=disk.address,
            admitted=tuple(credentials(config, key, disk.wwid, node) for node in servers(disks, primaries)),
        )
        for disk in disks
        if disk.node == config.me
    }


def portals_of(target: DiskTarget) -> frozenset[str]:
    return frozenset({LOOPBACK, bracketed(target.address)})


def unmapped(wanted: DiskTarget, found: TargetState) -> set[str]:
    return {admitted.initiator for admitted in wanted.admitted} - found.mappings.keys()


def defects(wanted: DiskTarget, found: TargetState) -> list[str]:
    """Returns a clause for each part that the target lacks."""
    if not found.number:
        return ["the target was missing or disabled"]
    unusable = (initiator for initiator, number in found.mappings.items() if not number)
    return [
        *(f"the ACL or mapped LUN of {initiator} was missing" for initiator in sorted(unmapped(wanted, found))),
        *(f"the mapped LUN of {initiator} was unlinked or read-only" for initiator in sorted(unusable)),
        *(f"the portal on {address} was missing" for address in sorted(portals_of(wanted) - found.portals)),
    ]


def needs_new_backstore(wanted: DiskTarget, found: TargetState, registrants: Callable[[], Collection[str]]) -> bool:
    """LIO drops a reservation with the mapped LUN of its holder, and only a new backstore loads the saved one. A target
    that was merely completed would accept a fenced node's writes. `registrants` reads the saved registrations."""
    if not found.number or not all(found.mappings.values()):
        return True
    missing = unmapped(wanted, found)
    return bool(missing) and (not found.mappings or not missing.isdisjoint(registrants()))


def used_disks(disks: Collection[LocalDisk], me: str, own: Callable[[], Iterable[Interface]]) -> list[LocalDisk]:
    """Returns the disks to which this node logs in. `own` returns the addresses of this host."""
    if me not in servers(disks):
        return []
    networks = {disk.network for disk in disks if disk.node == me and disk.leg}
    return [
        disk
        for disk in disks
        if disk.node and (not disk.network or disk.network in networks or address_in(disk.network, own()))
    ]


def with_kept_secrets(target: DiskTarget, config: Config, kept: Mapping[str, KeptSecrets]) -> DiskTarget:
    """Admits each node in `kept` with the secrets that it has reported for this disk, if any."""
    reported = {initiator_of(config, node): kept[node].get(target.wwid) for node in kept if node in config.numbers}
    admitted = (
        replace(derived, secret=pair[0], target_secret=pair[1])
        if (pair := reported.get(derived.initiator))
        else derived
        for derived in target.admitted
    )
    return replace(target, admitted=tuple(admitted))


def logins(
    disks: Collection[LocalDisk], config: Config, key: bytes, own: Callable[[], Iterable[Interface]]
) -> dict[str, Login]:
    return {
        disk.wwid: Login(
            wwid=disk.wwid,
            node=disk.node,
            address=portal_of(disk, config.me),
            credentials=credentials(config, key, disk.wwid, config.me),
        )
        for disk in used_disks(disks, config.me, own)
    }


def address_in(network: str, own: Iterable[Interface]) -> str | None:
    """Raises ValueError if `network` is malformed."""
    wanted = ipaddress.ip_network(network, strict=False)
    return next((str(each.ip) for each in own if each.ip in wanted and not each.ip.is_link_local), None)


def present_address(disk: LocalDisk, heartbeats: str, own: Collection[Interface]) -> str:
    """Returns where this node should offer its disk. A disk never leaves its storage network without an order, because
    the link may only be down, and the traffic is not encrypted."""
    address = ipaddress.ip_address(disk.address)
    inside = bool(disk.network) and address in ipaddress.ip_network(disk.network)
    confined = inside or (disk.leg and bool(disk.network))
    if address in [interface.ip for interface in own] and (inside if confined else disk.address == heartbeats):
        return disk.address
    return (disk.network and address_in(disk.network, own)) or (disk.address if confined else heartbeats)


def dead_nodes(view: View, known: Collection[str]) -> frozenset[str]:
    """Returns the silent nodes whose connections are to be ended; `known` is the previous result.

    A node counts only if a majority has revoked it, and only while this node has its node lease. A node that is cut
    off itself would otherwise mark the leg stale from which the majority is about to serve."""

    def condemned(name: str) -> bool:
        node = view.nodes[name]
        return view.lease_left_ms > 0 and (node.confirmed if view.role == "leader" else node.revoked)

    silent = (name for name, node in view.nodes.items() if node.state != "alive" and name != view.me)
    return frozenset(name for name in silent if name in known or condemned(name))


def addresses_to_drop(dead: Collection[LocalDisk], held: Iterable[Label]) -> set[str]:
    """Returns where to reset the connections to the disks of dead nodes. A disk keeps its connection if a held volume
    might not continue without it, because its node may only be restarting its daemons."""
    needed: set[str] = set()
    for label in held:
        working = members.having(label, members.COMPLETE, members.COPYING, members.WITNESS)
        needed |= {wwid for wwid in working if members.missing(label, working - {wwid})}
    return {disk.address for disk in dead} - {disk.address for disk in dead if disk.wwid in needed}


def session_settings(login: Login) -> Mapping[str, object]:
    """Returns the node record of open-iscsi. A lost leg fails at once, because the mirror continues without it. The
    session itself is kept, because reservations belong to it, and a new one would have another ISID."""
    names = login.credentials
    ping_s, answer_s, queue_s = (5, 10, 10) if login.own else (1, 3, 0)
    return {
        "iface.initiatorname": names.initiator,
        # Debian's open-iscsi.service logs such a session neither in when it starts, nor out when it stops.
        "node.startup": "onboot",
        "node.conn[0].startup": "manual",
        "node.session.scan": "auto",
        "node.session.auth.authmethod": "CHAP",
        "node.session.auth.chap_algs": "SHA256,SHA1,MD5",
        "node.session.auth.username": names.initiator,
        "node.session.auth.password": names.secret,
        "node.session.auth.username_in": target_of(login.wwid),
        "node.session.auth.password_in": names.target_secret,
        "node.conn[0].timeo.noop_out_interval": ping_s,
        "node.conn[0].timeo.noop_out_timeout": answer_s,
        "node.session.timeo.replacement_timeout": queue_s,
        "node.conn[0].timeo.login_timeout": 3,
        "node.conn[0].timeo.logout_timeout": 3,
        "node.session.initial_login_retry_max": 1,
        "node.session.reopen_max": 0,
        "node.session.iscsi.DefaultTime2Wait": 1,
        "node.session.iscsi.InitialR2T": "No",
        "node.session.iscsi.ImmediateData": "Yes",
        "node.session.iscsi.FirstBurstLength": 262144,
        "node.conn[0].iscsi.MaxRecvDataSegmentLength": 262144,
    }


def edited_record(record: str, settings: Mapping[str, object]) -> str:
    kept = [line for line in record.splitlines() if line.partition("=")[0].strip() not in settings]
    ours = [f"{name} = {value}" for name, value in settings.items()]
    return "\n".join([*kept[:1], *ours, *kept[1:], ""])
