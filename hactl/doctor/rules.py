"""The facts of hosts (`_host.py` finds them out), and what is wrong with them, with what to do about each. Pure."""

from __future__ import annotations

import ipaddress
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial

from fencing.preflight.promises import StoragePromise, is_accepted
from fs.model import interfaces
from fs.shared.decode import FromAnyRelease
from fs.shared.text import printable
from hactl.config.local_disks import is_local
from hactl.config.timing_profiles import GUEST_COMMAND, GUEST_RISK
from hactl.doctor import packages
from hactl.protocol.status import CLONES_REMEDY, VolumeStatus, clones_problem
from nodewatch.config.cluster import STORAGE_MARGIN_S, STORAGE_PAUSE_S

STATE_MB_LOW = 64
PARSER_ID = 65533
"""`USER` of fs/nfs/v3/wire/_sandbox.py."""
STALL_S_MAX = 30
SLOW_CLOCKS = ("acpi_pm", "hpet", "jiffies", "pit", "refined-jiffies")
OPTIONAL_MODULES = {
    **dict.fromkeys(("sch_ingress", "cls_bpf", "tcp_diag"), "clients can get false errors in planned moves"),
    "quota_v2": "it cannot mount an ext4 volume that was created on a node with that module",
}
"""A node serves volumes without these, but cannot finish running requests before a planned move."""
_INSTALL_MODULE = "install the kernel's full set of modules, or unblock the module in /etc/modprobe.d"
_RESET_NSM = "set fs.nfs.nsm_use_hostnames to 0, also in /etc/sysctl.d and /etc/modprobe.d"


class Weight(StrEnum):
    ERROR = "error"
    """This node cannot take a volume, or not safely."""
    WARNING = "warning"
    """It works, and will cost time or a takeover one day."""
    NOTE = "note"


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFinding:
    """`nodes`: whom it concerns. `check`: a short name that stays, for scripts."""

    check: str
    weight: Weight
    nodes: tuple[str, ...]
    says: str
    to_do: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFacts:
    """A whole disk. `contents`: "" = empty; `volume NAME`, or what else is on it. `problem`: it could not be read."""

    device: str
    wwid: str
    size_bytes: int
    contents: str = ""
    is_volume: bool = False
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFacts(FromAnyRelease):
    version: str
    """Of hactl."""
    kernel: str
    missing_modules: tuple[str, ...]
    """Neither loaded nor to be had."""
    missing_programs: tuple[str, ...]
    networks: tuple[str, ...]
    """The addresses of its interfaces with their prefixes (CIDR)."""
    clock: str
    """The kernel's clock source."""
    state_mb: int
    """Room for /var/lib/hactl."""
    state_problem: str = ""
    """Why it takes no writes."""
    nfs_threads: int = 0
    """Of the host's own NFS server, beside those of hactl's volumes; 0 if it exports nothing."""
    names: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """How it names itself to storage, by kind of name."""
    iscsi_stall_s: int | None = None
    """How long I/O may wait for a lost iSCSI path although another path or mirror leg works; None if there is none."""
    queueing: tuple[str, ...] = ()
    """Multipath devices that queue I/O for ever when the last path is lost."""
    nvme_policies: tuple[str, ...] = ()
    """How NVMe disks with several paths choose one."""
    silent_links: tuple[tuple[str, str], ...] = ()
    """(node, address) of heartbeat links on which this host hears nothing, though the host there answers a ping."""
    disks: tuple[DiskFacts, ...] = ()
    gate_refusal: str = ""
    """Why its kernel refuses the filter that shuts a served address at a deadline (nodewatch/lease/_filter.py)."""
    nsm_use_hostnames: bool = False
    target_lacks: tuple[str, ...] = ()
    initiator_lacks: tuple[str, ...] = ()
    """What the host lacks to export a local disk, and to log in to one."""
    parser_account: str = ""
    """The user or group that has `PARSER_ID`."""
    watchdog_in_guest: bool = False
    physical_timing_in_guest: bool = False


Hosts = Mapping[str, HostFacts]
Blockers = dict[str, tuple[str, ...]]
"""The processes and mounts that keep each volume of one node busy (`_blockers.py`)."""
_TO_DO: Mapping[Weight, Mapping[str, str]] = {
    Weight.ERROR: {
        "answers": "run `systemctl status hactl-nodewatch hactld` and `hactl doctor --local` on that node",
        "module": _INSTALL_MODULE,
        "nsm-hostnames": _RESET_NSM,
        "local-disks": "install that; see docs/manual/local-disks.md",
        "program": "{what}",
        "state-directory": "free up space there, or repair the file system; until then this node cannot take a volume",
        "multipath-queue": "set `no_path_retry 24` (for a mirror, `fail`) in the section `overrides` of "
        "multipath.conf, then run `multipathd reconfigure`: docs/manual/storage.md",
        "twins": "give each host a unique name (/etc/iscsi/initiatorname.iscsi, /etc/nvme/hostid and hostnqn), and "
        "reconnect to the targets",
        "heartbeats": "open hactl's UDP port (`port` in hactl.toml) in both directions between all nodes, and check "
        "that hactl-nodewatch is running",
        "address": "connect the host to that network, or remove it from the volume's list of nodes",
    },
    Weight.WARNING: {
        "module": _INSTALL_MODULE,
        "state-directory": "free up space there",
        "clock": "find out why the kernel does not use the TSC (`journalctl -k | grep -i clocksource`); on a virtual "
        "machine, use kvm-clock or the hypervisor's clock source",
        "gate": "allow bpf(2): check whether the kernel is locked down (`cat /sys/kernel/security/lockdown`) or "
        "older than 5.7. Safety is not affected",
        "nfs-server": "run `systemctl disable --now nfs-server`, unless you need these exports",
        "iscsi-timeouts": "shorten the timeouts of multipath LUNs and mirror legs: docs/manual/storage.md#timeouts",
        "parser-account": "give that account another ID",
        "guest-watchdog": "use the fencing level `power` instead: docs/manual/fencing.md",
        "cloned-client": CLONES_REMEDY,
        "nvme-policy": "choose round-robin or queue-depth: docs/manual/storage.md",
        "versions": "finish the upgrade, one node at a time",
        "disk-not-seen": "check zoning, masking (ACLs) and sessions, then rescan; its volume cannot move here",
        "disk-size": "rescan the resized disk on each node (`echo 1 > /sys/block/DISK/device/rescan`)",
        "volume-busy": "stop or unmount these, or let a service follow the volume: `systemctl add-wants "
        "hactl-volume@{what}.target UNIT`",
    },
    Weight.NOTE: {
        "guest-timing": f"if the hypervisor ever pauses its guests, run `{GUEST_COMMAND}`; "
        "if that is refused, see docs/manual/timing.md#change-a-timing-value",
        "local-disks": "nothing, if you have shared storage; otherwise see docs/manual/local-disks.md",
        "nsm-hostnames": f"before you enable NFSv3, {_RESET_NSM}",
        "idle-client": "install hactl-clerk on that client, or evict it if it is switched off: docs/manual/clients.md",
        "snapshot-protection": "run `hactl volume snapshot protect {what} --adaptive`; writes then fail instead",
        "storage-pause": "if the array pauses for a controller failover, let I/O wait: docs/manual/storage.md#timeouts",
        "disk-in-use": "nothing, if this is intended; `hactl volume add` refuses the disk",
        "volume-busy": "upgrade hactl on that node, or run `fuser -vm /srv/VOLUME` there",
    },
}


def _finding(weight: Weight, check: str, nodes: Iterable[str], says: str, what: str = "") -> HostFinding:
    to_do = _TO_DO[weight][check].format(what=what)
    return HostFinding(check=check, weight=weight, nodes=tuple(nodes), says=says, to_do=to_do)


def findings(
    hosts: Hosts,
    silent: Mapping[str, str],
    volumes: Collection[VolumeStatus],
    blockers: Mapping[str, Blockers | str] | None = None,
) -> list[HostFinding]:
    """The worst first. `silent`: nodes without facts, and why. `volumes`: as `hactl status` has them. `blockers` has
    each primary's answer, or the reason why it gave none."""
    found = [_finding(Weight.ERROR, "answers", [name], f"its check failed: {why}") for name, why in silent.items()]
    for name, host in hosts.items():
        found += _host(name, host)
    found += _versions(hosts)
    found += _guest_timing(hosts)
    found += _links(hosts)
    found += _addresses(hosts, volumes)
    found += _lock_monitoring(hosts, volumes)
    found += _parser_accounts(hosts, volumes)
    found += _idle_clients(volumes)
    found += _cloned_clients(volumes)
    found += _unprotected_snapshots(volumes)
    found += _short_timeouts(volumes)
    found += _shared_storage(hosts, volumes)
    found += _local_disks(hosts, volumes)
    found += _busy_volumes(blockers or {})
    return worst_first(found)


def worst_first(found: Iterable[HostFinding]) -> list[HostFinding]:
    return sorted(found, key=lambda each: list(Weight).index(each.weight))


def _host(name: str, host: HostFacts) -> Iterator[HostFinding]:
    """What is wrong with one host by itself."""
    error, warning = partial(_finding, Weight.ERROR), partial(_finding, Weight.WARNING)
    for module in host.missing_modules:
        says = f"its kernel {host.kernel} has no module {module}"
        if module in OPTIONAL_MODULES:
            yield warning("module", [name], f"{says}, so {OPTIONAL_MODULES[module]}")
        else:
            yield error("module", [name], says)
    for program, to_do in map(packages.remedy, host.missing_programs):
        yield error("program", [name], f"{program} is not installed", to_do)
    if host.state_problem:
        yield error("state-directory", [name], f"/var/lib/hactl is not writable: {host.state_problem}")
    elif host.state_mb < STATE_MB_LOW:
        yield warning("state-directory", [name], f"/var/lib/hactl has only {host.state_mb} MB left")
    if host.gate_refusal:
        says = f"its kernel refuses the BPF filter ({host.gate_refusal}), so every failover takes a second longer"
        yield warning("gate", [name], says)
    if host.watchdog_in_guest:
        yield warning(
            "guest-watchdog", [name], "the fencing level `watchdog` proves nothing, because a guest can pause"
        )
    if host.clock in SLOW_CLOCKS:
        yield warning("clock", [name], f"its clock source is {host.clock}, which is slow to read and may jump")
    if host.nfs_threads:
        yield warning("nfs-server", [name], "the host has NFS exports of its own besides hactl's volumes")
    if host.iscsi_stall_s is not None and host.iscsi_stall_s > STALL_S_MAX:
        says = f"when an iSCSI path is lost, client I/O may pause for {host.iscsi_stall_s} s"
        yield warning("iscsi-timeouts", [name], says)
    for device in host.queueing:
        says = f"{device} queues I/O indefinitely when its last path is lost, which prevents unmounting"
        yield error("multipath-queue", [name], says)
    if "numa" in host.nvme_policies:
        says = "a multipath NVMe disk uses the I/O policy numa, so one unresponsive path causes a failover"
        yield warning("nvme-policy", [name], says)


def _busy_volumes(blockers: Mapping[str, Blockers | str]) -> Iterator[HostFinding]:
    for node, answer in blockers.items():
        if isinstance(answer, str):
            says = f"it could not be checked for processes that keep its volumes busy: {answer}"
            yield _finding(Weight.NOTE, "volume-busy", [node], says)
            continue
        for volume, users in answer.items():
            if users:
                yield _finding(Weight.WARNING, "volume-busy", [node], describe_blockers(volume, users), volume)


def describe_blockers(volume: str, users: Iterable[str]) -> str:
    """Local users choose the names of processes and files, so control characters are escaped."""
    listed = printable(", ".join(users))
    effect = "ends processes that have a file or directory open, and any other use pauses clients for several seconds"
    return f"volume {volume} is in use locally; a planned move {effect}: {listed}"


def _versions(hosts: Hosts) -> Iterator[HostFinding]:
    by_version = _grouped((host.version, name) for name, host in hosts.items())
    if len(by_version) > 1:
        each = "; ".join(f"{version} on {', '.join(names)}" for version, names in sorted(by_version.items()))
        yield _finding(Weight.WARNING, "versions", hosts, f"the nodes have different versions of hactl: {each}")


def _shared_storage(hosts: Hosts, volumes: Collection[VolumeStatus]) -> Iterator[HostFinding]:
    """Cloned virtual machines often have the same initiator name, and separate disks with the same WWID. Local disks
    use neither of these names."""
    only_local = all(volume.hosts for volume in volumes) if volumes else not shared_disks(hosts)
    for finding in (*_twins(hosts), *_disks(hosts)):
        if only_local and finding.weight is not Weight.NOTE:
            yield replace(finding, weight=Weight.NOTE, to_do=f"nothing for local disks; for a SAN, {finding.to_do}")
        else:
            yield finding


def _twins(hosts: Hosts) -> Iterator[HostFinding]:
    """The disk knows initiators by these names: to it, two hosts with one are one, and it can fence neither."""
    groups = _grouped(
        (f"{kind} {value}", name)
        for name, host in hosts.items()
        for kind, values in host.names.items()
        for value in values
    )
    for what, names in groups.items():
        if len(names) > 1:
            says = f"they have the same {what}, so a disk cannot fence one without the other"
            yield _finding(Weight.ERROR, "twins", names, says)


def _links(hosts: Hosts) -> Iterator[HostFinding]:
    for name, host in hosts.items():
        for other, address in host.silent_links:
            says = f"{name} receives no heartbeats from {other} at {address}, although that address answers a ping"
            yield _finding(Weight.ERROR, "heartbeats", [name, other], says)


def _addresses(hosts: Hosts, volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        address = interfaces(volume.address)[0].ip  # of two it has the same network
        lacking = [
            name
            for name, host in hosts.items()
            if volume.is_meant_for(name)
            and not any(address in ipaddress.ip_interface(each).network for each in host.networks)
        ]
        if lacking:
            says = f"no interface is in the network of {volume.address}, the floating IP of volume {volume.name}"
            yield _finding(Weight.ERROR, "address", lacking, says)


def _lock_monitoring(hosts: Hosts, volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    if names := [name for name, host in hosts.items() if host.nsm_use_hostnames]:
        weight = Weight.ERROR if any("3" in volume.nfs_versions for volume in volumes) else Weight.NOTE
        yield _finding(weight, "nsm-hostnames", names, "fs.nfs.nsm_use_hostnames is set, so NFSv3 locks are refused")


def _guest_timing(hosts: Hosts) -> Iterator[HostFinding]:
    if names := [name for name, host in hosts.items() if host.physical_timing_in_guest]:
        yield _finding(Weight.NOTE, "guest-timing", names, f"the timing is that of physical hosts, so {GUEST_RISK}")


def _parser_accounts(hosts: Hosts, volumes: Collection[VolumeStatus]) -> Iterator[HostFinding]:
    for name, host in hosts.items():
        if host.parser_account and any("3" in volume.nfs_versions for volume in volumes):
            says = f"{host.parser_account!r} has the ID {PARSER_ID}, under which hactl parses NFSv3's packets"
            yield _finding(Weight.WARNING, "parser-account", [name], says)


def _idle_clients(volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        for reason in volume.nfs.delaying if volume.nfs else ():
            says = f"after a failover of {volume.name}, all clients may wait several seconds, because {reason}"
            yield _finding(Weight.NOTE, "idle-client", [volume.server or ""], says)


def _cloned_clients(volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        for client in volume.nfs.cloned if volume.nfs else ():
            says = f"on volume {volume.name}, {clones_problem(client)}"
            yield _finding(Weight.WARNING, "cloned-client", [volume.server or ""], says)


def _unprotected_snapshots(volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        if volume.snapshot_schedule is not None and not (volume.protect_days or volume.adaptive_protection):
            says = f"a client that overwrites volume {volume.name} can displace its snapshots"
            yield _finding(Weight.NOTE, "snapshot-protection", filter(None, [volume.server]), says, volume.name)


def _short_timeouts(volumes: Iterable[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        pause_s, exempt = volume.storage_pause_s, volume.mirror or is_accepted(StoragePromise.PERSISTENCE, volume.risk)
        if pause_s is not None and pause_s < STORAGE_PAUSE_S - STORAGE_MARGIN_S and not exempt:
            says = f"a storage pause of over {pause_s or STORAGE_MARGIN_S} s disconnects the clients of {volume.name}"
            yield _finding(Weight.NOTE, "storage-pause", [volume.server or ""], says)


def _disks(hosts: Hosts) -> Iterator[HostFinding]:
    """Disks that at least two nodes see are meant to be shared."""
    for wwid, seen in shared_disks(hosts).items():
        if not is_local(wwid) and (lacking := [name for name in hosts if name not in seen]):
            says = f"{wwid} ({contents(seen) or 'empty'}) is seen by {', '.join(seen)}, but not by this node"
            yield _finding(Weight.WARNING, "disk-not-seen", lacking, says)
        if len(sizes := {disk.size_bytes for disk in seen.values()}) > 1:
            says = f"{wwid} has different sizes on these nodes: {', '.join(str(size) for size in sorted(sizes))} bytes"
            yield _finding(Weight.WARNING, "disk-size", seen, says)
        found = contents(seen)
        if found and not any(disk.is_volume for disk in seen.values()):
            says = f"{wwid} contains data that is not a hactl volume: {found}"
            yield _finding(Weight.NOTE, "disk-in-use", seen, says)


def _local_disks(hosts: Hosts, volumes: Collection[VolumeStatus]) -> Iterator[HostFinding]:
    """Local disks matter to the nodes that have one, and to a cluster that has no shared disk."""
    for name, host in hosts.items():
        used = [volume for volume in volumes if name in volume.hosts.values()]
        witness_only = used and not any(name in volume.devices for volume in used)
        lacks = (*host.target_lacks, *(() if witness_only else host.initiator_lacks))
        if lacks and (used or not shared_disks(hosts)):
            says = f"it cannot share local disks without {', '.join(lacks)}"
            yield _finding(Weight.ERROR if used else Weight.NOTE, "local-disks", [name], says)


def shared_disks(hosts: Hosts) -> dict[str, dict[str, DiskFacts]]:
    """WWID -> node -> disk, of those that more than one node sees, or that carry a volume."""
    seen: dict[str, dict[str, DiskFacts]] = defaultdict(dict)
    for name, host in hosts.items():
        for disk in host.disks:
            if disk.wwid:
                seen[disk.wwid].setdefault(name, disk)
    return {
        wwid: disks
        for wwid, disks in sorted(seen.items())
        if len(disks) > 1 or any(disk.is_volume for disk in disks.values())
    }


def contents(seen: Mapping[str, DiskFacts]) -> str:
    """Of one disk; "" = it is empty. A node that cannot read it knows nothing of them."""
    return next((disk.contents for disk in seen.values() if disk.contents), "")


def _grouped(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = defaultdict(list)
    for value, name in pairs:
        groups[value].append(name)
    return dict(groups)
