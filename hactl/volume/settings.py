"""Validates what an administrator chooses for a volume: its name, floating IP, clients and times. Pure."""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Any, TypeVar

from fencing.label import PAYLOAD_BYTES_MAX, Label, VolumeSettings, to_json
from fencing.settings import ServingSettings
from fs.address.links.parents import ambiguity, best_parents, names_on
from fs.model import DEFAULT_VERSIONS, NFS_VERSIONS, Interface, interfaces
from fs.mount.durability import mount_options
from fs.mount.thin.schedule import SnapshotSchedule
from fs.nfs import grace
from fs.rules.access import NO_DORMANCY, READ_ONLY, chosen
from fs.rules.syntax import table_of
from fs.rules.table import ExportTable
from hactl.errors import HaError, RefusalCode, RequestRefused
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.volumes import NodeNetworks

S = TypeVar("S", bound=VolumeSettings)
NAME = re.compile(r"[a-z][a-z0-9-]{0,14}")
_INTERFACE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,14}")
LABEL_RESERVE_BYTES = 1024
"""Exports must leave this much of the label free, because every failover writes the node's name and larger numbers."""
_EXAMPLES = "write networks like 192.0.2.0/24, and the address like 192.0.2.50/24"


class InvalidSetting(HaError):
    """A setting is wrong whatever the state of the cluster. Nothing was changed."""

    code = 2


def check_name(name: str) -> None:
    if not NAME.fullmatch(name):
        raise InvalidSetting(f"{name!r}: use 1 to 15 lower-case letters, digits and dashes, beginning with a letter")


def checked_settings(
    given: ChangeSettings, known_nodes: Collection[str], *, lease_s: int, grace_s: int
) -> ChangeSettings:
    """The settings that were given, in the form that the label stores. The times are the volume's present ones."""
    named = [entry.rpartition("=") for entry in given.interfaces or ()]
    if wrong := [name for _, _, name in named if not _INTERFACE.fullmatch(name)]:
        raise InvalidSetting(f"{wrong[0]!r} is not the name of an interface; write eth1 or NODE=eth1")
    nodes = *(given.nodes or ()), *(node for node, separator, _ in named if separator)
    if unknown := [node for node in nodes if node not in known_nodes]:
        raise InvalidSetting(f"no node {unknown[0]!r}; the nodes are {', '.join(sorted(known_nodes))}")
    try:
        networks = tuple(chosen(each) for each in given.clients or ())
        floating_ip = _parse(given.address) if given.address is not None else None
    except ValueError as error:
        raise InvalidSetting(f"{error}; {_EXAMPLES}") from error
    if floating_ip is not None:
        _refuse_special(floating_ip)
    times = {key: value for key, value in (("lease_s", given.lease_s), ("grace_s", given.grace_s)) if value is not None}
    if times and (wrong_times := grace.violations(**{"lease_s": lease_s, "grace_s": grace_s} | times)):
        raise InvalidSetting("; ".join(wrong_times))
    address = str(floating_ip) if floating_ip else None
    versions = None if given.nfs_versions is None else _checked_versions(given.nfs_versions)
    return replace(given, clients=networks or None, nodes=given.nodes or None, address=address, nfs_versions=versions)


def differences(change: ChangeSettings, present: ServingSettings) -> ChangeSettings:
    """Returns the change without the settings that the volume already has."""
    given: dict[str, Any] = change.settings()
    same: dict[str, Any] = {name: None for name, value in given.items() if getattr(present, name, None) == value}
    if change.nfs_versions == () and present.nfs_versions == DEFAULT_VERSIONS:
        same["nfs_versions"] = None
    if change.address and present.address:
        wanted, first = ipaddress.ip_interface(change.address), interfaces(present.address)[0]
        # A host prefix stands for the nodes' prefix. An earlier release stored it as given, and no node can serve that.
        equal = wanted == first or (wanted.ip == first.ip and wanted.network.num_addresses == 1)
        same["address"] = None if equal and first.network.num_addresses > 1 else change.address
    return replace(change, **same)


def _checked_versions(given: tuple[str, ...]) -> tuple[str, ...]:
    """The default is stored as nothing."""
    if wrong := [version for version in given or ("",) if version not in NFS_VERSIONS]:
        raise InvalidSetting(f"{wrong[0]!r} is not an NFS version; choose from {','.join(NFS_VERSIONS)}")
    versions = tuple(version for version in NFS_VERSIONS if version in given)
    return () if versions == DEFAULT_VERSIONS else versions


def with_settings(old: S, change: ChangeSettings) -> S:
    """Raises InvalidSetting if the change does not fit the volume's other settings."""
    given: dict[str, Any] = change.settings()
    new = replace(old, **given)
    if change.replaces and exports_digest(old.clients, old.exports) != change.replaces and new != old:
        what = "another command has changed the exports meanwhile"
        raise RequestRefused(f"{what}. Nothing was changed", RefusalCode.EXPORTS_CHANGED)
    rules = (table := _checked_exports(old, new)).access
    if table.quotas and not mount_options.enforces_projects(new.mount_options):
        command = f"hactl volume set {new.volume} --mount-options {','.join((*new.mount_options, 'prjquota'))}"
        raise RequestRefused(f"the quota of an export needs `{command}`. Nothing was changed")
    if change.snapshot_schedule and checked_schedule(change.snapshot_schedule) and not new.thin:
        raise RequestRefused(f"a schedule needs `hactl volume snapshot enable {new.volume}` first. Nothing was changed")
    if problem := mount_options.problem(new.fstype, change.mount_options or ()):
        raise InvalidSetting(f"{problem}. Nothing was changed")
    if "3" in new.nfs_versions and any(rule.kerberos or rule.tls for rule in rules):
        raise InvalidSetting(
            "NFSv3 cannot be combined with Kerberos or TLS, because its lock protocol bypasses both. "
            "Nothing was changed"
        )
    if not change.accept_risk and not _has_xfs_risk(old):
        refuse_xfs_risk(new)
    return new


def _has_xfs_risk(volume: S) -> bool:
    rules = table_of(volume.clients, volume.exports).access if volume.fstype == "xfs" else ()
    return any(READ_ONLY not in rule.options for rule in rules)


def refuse_xfs_risk(new: S) -> None:
    """Raises RequestRefused if NFS clients may write to XFS (`fs/mount/durability/policy.py`)."""
    if _has_xfs_risk(new):
        raise RequestRefused(
            "on XFS, a crash can bring back old data at the edges of a hole or truncation that an NFS client has just "
            "made (docs/manual/applications.md). Use ext4, or add --accept-risk. Nothing was changed"
        )


def checked_schedule(text: str) -> str:
    try:
        return SnapshotSchedule.parse(text).stored
    except ValueError as error:
        raise InvalidSetting(f"{error}. Nothing was changed") from error


def lacks_project_quotas(old: S, change: ChangeSettings) -> bool:
    """Returns whether the change gives an export a quota that the mount options would not enforce."""
    given: dict[str, Any] = change.settings()
    new = replace(old, **given)
    return bool(_checked_exports(old, new).quotas) and not mount_options.enforces_projects(new.mount_options)


def dormancy_notes(clients: Collection[str], exports: Collection[str], keep_dormancy: bool) -> Iterator[str]:
    """Tells an administrator what the choice between dormancy and the option `insecure` costs."""
    rules = table_of(tuple(clients), tuple(exports)).access
    if any(NO_DORMANCY in rule.options for rule in rules):
        if keep_dormancy:
            yield f"--keep-dormancy has no effect while a rule has the option {NO_DORMANCY}"
    elif any(rule.insecure for rule in rules):
        risk = "a client that changes to another client's address, as behind a NAT pool, can lose a lock in a failover"
        delay = "with the option 'insecure', idle clients of the whole volume can delay a failover by several seconds"
        yield f"with --keep-dormancy, {risk}" if keep_dormancy else f"{delay}. --keep-dormancy avoids that, but {risk}"


def changed_label(change: ChangeSettings, label: Label) -> Label:
    """As `with_settings`. A volume that is renamed keeps the name by which NFS clients know its server."""
    return replace(with_settings(label, change), first_name=label.server_name if change.name else label.first_name)


def exports_digest(clients: Collection[str], exports: Collection[str]) -> str:
    return hashlib.sha256("\n".join((*clients, "", *exports)).encode()).hexdigest()[:16]


def _checked_exports(old: VolumeSettings, new: VolumeSettings) -> ExportTable:
    try:
        table = table_of(new.clients, new.exports)
    except ValueError as error:
        raise InvalidSetting(f"{error}; see `hactl export list {old.volume}`. Nothing was changed") from error
    if isinstance(old, Label) and isinstance(new, Label) and (old.clients, old.exports) != (new.clients, new.exports):
        before, needed = (len(to_json(label).encode()) for label in (old, new))
        if needed > max(before, room := PAYLOAD_BYTES_MAX - LABEL_RESERVE_BYTES):
            raise RequestRefused(
                f"the label of volume {old.volume} is full: these exports need {needed} of its {room} bytes. Replace "
                "single hosts by networks or netgroups, or remove exports. Nothing was changed"
            )
    return table


def _parse(address: str) -> Interface:
    if "/" not in address or ipaddress.ip_interface(address).network.prefixlen == 0:
        raise ValueError(f"{address!r} has no prefix length")
    if "%" in address:
        raise ValueError(f"{address!r} names an interface")
    return ipaddress.ip_interface(address)


def _refuse_special(address: Interface) -> None:
    ip, network = address.ip, address.network
    has_ends = network.num_addresses > 2  # RFC 3021, RFC 6164
    kinds = {
        "the unspecified address": ip.is_unspecified,
        "a loopback address": ip.is_loopback,
        "a multicast address": ip.is_multicast,
        "a link-local address, which does not identify a network": ip.version == 6 and ip.is_link_local,
        f"the network address of {network}": has_ends and ip == network.network_address,
        f"the broadcast address of {network}": has_ends and ip.version == 4 and ip == network.broadcast_address,
    }
    for kind, applies in kinds.items():
        if applies:
            raise InvalidSetting(f"{ip} is {kind}; choose an unused host address as the floating IP")


def place_address(
    address: str,
    volumes: Mapping[str, str],
    nodes: Mapping[str, NodeNetworks],
    servers: Collection[str],
    named: Collection[str] = (),
) -> tuple[str, list[str]]:
    """Returns the floating IP as the label is to store it, and warnings. Raises HaError if it cannot be used.

    `volumes` has the addresses of all other volumes. `servers` are the nodes that may serve this one, and
    `named` is its setting `interfaces`."""
    wanted = ipaddress.ip_interface(address)
    _refuse_taken(wanted, volumes, nodes)
    answering = [name for name in sorted(servers) if name in nodes and nodes[name].answered]
    own = {name: _usable(nodes[name], names_on(name, named)) for name in answering}
    if wanted.network.num_addresses == 1:
        wanted = _with_prefix_of_nodes(wanted, own)
    for each in (each for found in own.values() for each in found if wanted.ip in each.network):
        _refuse_special(ipaddress.ip_interface((wanted.ip, each.network.prefixlen)))
    warnings = check_interfaces(str(wanted), named, nodes, servers)
    blockers = {name: _cannot_serve(wanted, found) for name, found in own.items()}
    silent = sorted(set(servers) - own.keys())
    if all(blockers.values()):
        reasons = [f"{name} {why}" for name, why in blockers.items()] + [f"{name} did not answer" for name in silent]
        raise RequestRefused(f"no node could serve the floating IP {wanted}: {'; '.join(reasons)}. Nothing was changed")
    warnings += [f"{name} cannot serve the volume: it {why}" for name, why in blockers.items() if why]
    return str(wanted), warnings + [f"{name} did not answer, so its networks were not checked" for name in silent]


def _refuse_taken(wanted: Interface, volumes: Mapping[str, str], nodes: Mapping[str, NodeNetworks]) -> None:
    users = {f"volume {name}": text.split(",") for name, text in volumes.items() if text}
    users |= {f"node {name}": [*node.addresses, *node.heartbeat_addresses] for name, node in nodes.items()}
    for user, addresses in users.items():
        if wanted.ip in (ipaddress.ip_interface(each).ip for each in addresses):
            raise RequestRefused(f"{wanted.ip} is an address of {user}; choose another one. Nothing was changed")


def refuse_answered(address: str, nodes: Mapping[str, NodeNetworks]) -> list[str]:
    """Raises RequestRefused if another host answered a node's probe. Returns warnings."""
    ip = ipaddress.ip_interface(address).ip
    for name, node in sorted(nodes.items()):
        if node.answered_by is not None:
            raise RequestRefused(
                f"another host uses {ip}: the MAC address {node.answered_by} answered a probe from {name}. Choose "
                "another address, or use --no-probe if that is a router with proxy ARP. Nothing was changed"
            )
    if any(node.probed for node in nodes.values()):
        return []
    return [f"no node could probe {ip}; make sure that no other host uses it"]


def check_interfaces(
    address: str, named: Collection[str], nodes: Mapping[str, NodeNetworks], servers: Collection[str]
) -> list[str]:
    """Raises RequestRefused if the `named` interfaces would keep a node from serving the volume. Returns warnings."""
    warnings = []
    for name, node in sorted(nodes.items()):
        if name not in servers or not node.answered:
            continue
        usable = {link: [ipaddress.ip_interface(each) for each in own] for link, own in node.usable.items()}
        for floating in interfaces(address):
            best = best_parents(floating, usable, names := names_on(name, named))
            if not best and (others := best_parents(floating, usable, ())):
                raise RequestRefused(
                    f"{name} has no address in {floating.network} on {' or '.join(names)}; its interface in that "
                    f"network is {others[0]}, so add --interface {name}={others[0]}. Nothing was changed"
                )
            if len(best) > 1:
                warnings.append(f"on {name}, {ambiguity(floating, best)}; choose one with --interface")
    return warnings


def _usable(node: NodeNetworks, names: Collection[str]) -> list[Interface]:
    """Addresses with a host prefix come last, as in `best_parents`."""
    allowed = (own for link, own in node.usable.items() if link in names or not names)
    found = map(ipaddress.ip_interface, chain.from_iterable(allowed))
    real = [each for each in found if not each.ip.is_loopback and not (each.version == 6 and each.ip.is_link_local)]
    return sorted(real, key=lambda each: each.network.num_addresses == 1)


def _with_prefix_of_nodes(wanted: Interface, own: Mapping[str, list[Interface]]) -> Interface:
    """The longest prefix of a node's network that contains the address; unchanged if there is none."""
    prefixes = [each.network.prefixlen for found in own.values() for each in found if wanted.ip in each.network]
    return ipaddress.ip_interface((wanted.ip, max(prefixes))) if prefixes else wanted


def _cannot_serve(wanted: Interface, own: list[Interface]) -> str | None:
    if any(each.ip in wanted.network for each in own):
        return None
    networks = ", ".join(dict.fromkeys(str(each.network) for each in own if each.version == wanted.version))
    where = f"in {wanted.network}" if wanted.network.num_addresses > 1 else f"in a network with {wanted.ip}"
    return f"has no address {where} (its networks: {networks or 'none'})"


def check_second_address(name: str, present: str, address: str) -> None:
    """A served volume keeps its present address while its clients change to the new one."""
    old, *others = interfaces(present)
    if others:
        again = f"remove one first with `hactl volume set {name} --drop-address`"
        raise InvalidSetting(f"volume {name} already has two addresses, {old} and {others[0]}: {again}")
    new = ipaddress.ip_interface(address)
    if new.ip == old.ip:
        raise InvalidSetting(f"volume {name} already has the address {new.ip}")
    if new.version != old.version:
        what = f"a volume that is served cannot have an IPv4 and an IPv6 address, {new} and {old}"
        raise RequestRefused(f"{what}: run `hactl volume stop {name}` first. Nothing was changed")


def has_address(present: str, address: str) -> bool:
    """Compares addresses, not their spelling: earlier releases stored them as they were typed."""
    try:
        return ipaddress.ip_interface(address).ip in [each.ip for each in interfaces(present)]
    except ValueError as error:
        raise InvalidSetting(str(error)) from error


def without_address(name: str, present: str, address: str) -> str:
    both = present.split(",")
    left = [each for each in both if not has_address(each, address)]
    if len(left) == len(both) or not left:
        raise InvalidSetting(f"{address} is not one of two addresses of volume {name}: it has {' and '.join(both)}")
    return ",".join(left)
