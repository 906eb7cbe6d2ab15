"""A topology: which hosts a lab has, on which networks, and what they share. Read from TOML.

An unknown key is an error: otherwise a typing mistake would show only as a drill that proves nothing.
"""

from __future__ import annotations

import ipaddress
import itertools
import re
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, Literal

from fs.shared.decode import DecodeError, converter, structure
from hactl.config.notation import as_wwid
from hwlab.errors import TopologyError
from hwlab.paths import PACKAGE_DIR
from hwlab.scripts.seen_disk import lio_wwid
from nodewatch.config.text import BYTES_MAX, BadText, decoded, tables

TOPOLOGY_DIR = PACKAGE_DIR / "topologies"
MGMT = "mgmt"
LAN = "lan"
SAN = "san"
CLIENTS = "clients"
ISCSI: Final = "iscsi"
NVME: Final = "nvme"
UML = "uml"
QEMU: Final = "qemu"
SSH = "ssh"
UML_KERNELS = {"6.1": "bookworm", "6.12": "trixie"}
"""The kernels that a User-Mode Linux host can choose, and the Debian release of each."""
SYSTEMS = {"debian12": "6.1", "debian13": "6.12", "stock": "6.12", "bookworm": "6.1", "trixie": "6.12"}
"""The stock installations, and the kernel of each. Those with a release's code name lack hactl and its dependencies."""
CPUS_MAX = 4

Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network

# A tap device is named HOST-NETWORK and an interface's name may have 15 bytes.
_NAME = re.compile(r"[a-z][a-z0-9]{0,7}")
_HOST_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9.-]{0,62}")


class HostRole(StrEnum):
    """What a host is for."""

    TARGET = "target"
    NODE = "node"
    VOTER = "voter"
    """A node that only votes: it runs node watch alone, and has no access to storage."""
    CLIENT = "client"
    ROUTER = "router"
    """Forwards packets between its networks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSpec:
    """One host. `addresses`: network -> address. `ssh`, `interfaces`, `bmc`: only for hosts that exist already."""

    name: str = ""
    role: HostRole
    addresses: Mapping[str, str]
    driver: str = ""
    """Where it differs from the topology's."""
    system: str = ""
    """One of `SYSTEMS`; "" = the lab's own image."""
    kernel: str = ""
    """One of `UML_KERNELS`; "" = the kernel of its image."""
    memory_mb: int = 384
    disks_mb: tuple[int, ...] = ()
    """The sizes of a node's local disks, which begin at /dev/ubdb, or in QEMU at /dev/vdc or /dev/sda."""
    disk_bus: Literal["virtio-blk", "virtio-scsi"] = "virtio-blk"
    loses_cache: bool = False
    """Whether its first local disk is /dev/nbd0, which discards its unflushed writes at a power loss."""
    network_disk: bool = False
    """Whether its first local disk is /dev/nbd0, so that a delay on the management network applies to it."""
    cpus: int = 1
    routes: Mapping[str, str] = field(default_factory=dict)
    """The gateway for each destination, which is a subnet or `default`."""
    observes: tuple[str, ...] = ()
    """Networks on which it has an interface without an address. Only the drills' observers use that."""
    ssh: str = ""
    interfaces: Mapping[str, str] = field(default_factory=dict)
    bmc: str = ""
    """What stands for `{bmc}` in the commands of `power`."""

    @property
    def networks(self) -> tuple[str, ...]:
        """In the order of its interfaces."""
        return (*self.addresses, *self.observes)

    @property
    def uses_nbd(self) -> bool:
        return self.loses_cache or self.network_disk


@dataclass(frozen=True, slots=True, kw_only=True)
class LunSpec:
    """One logical unit that all nodes share, and that drills may write.

    Of an emulated target there are `size_mb` and `serial` (hexadecimal), and the device's identity is made of them; a
    real one is named by its `wwid`, as in sysfs.
    """

    name: str = ""
    size_mb: int = 0
    serial: str = ""
    wwid: str = ""
    target: str = ""
    """The host that has it, if that is not the first target."""

    @property
    def uuid(self) -> uuid.UUID:
        """Of an emulated NVMe namespace: the first 32 digits of the serial."""
        return uuid.UUID(self.serial[:32].ljust(32, "0"))

    @property
    def device(self) -> str:
        """Its path on every node."""
        kind, _, identifier = self.wwid.partition(".")
        return f"/dev/disk/by-id/{f'wwn-0x{identifier}' if kind == 'naa' else f'nvme-{self.wwid}'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LabVolume:
    """The volume that a lab serves, and how the client mounts it. `address`: with prefix length.

    `stack` joins its logical units to one volume, where there are several. `snapshot_percent` of it is for snapshots.
    The last one of a mirror is its witness.
    """

    name: str
    luns: tuple[str, ...]
    fs: str
    address: str
    clients: tuple[str, ...]
    lease_s: int
    grace_s: int
    mount_point: str
    stack: str = ""
    snapshot_percent: int = 0
    snapshots: bool = False
    """It has the snapshot layer."""
    local_disks: tuple[str, ...] = ()
    """The legs of a mirror on the nodes' own disks, as NODE:DEVICE. Such a volume has no `luns`."""
    witness_node: str = ""
    """The node that holds the mirror witness of `local_disks`."""

    @property
    def hosts(self) -> tuple[str, ...]:
        """The nodes that hold its local disks, followed by the one with their mirror witness."""
        return (*(disk.partition(":")[0] for disk in self.local_disks), self.witness_node) if self.local_disks else ()

    @property
    def source(self) -> str:
        """ADDRESS:/ as a client mounts it."""
        return f"{bracketed(self.address.partition('/')[0])}:/"

    versions: str = ""
    """The value of `--nfs-versions`."""
    mount_version: str = "4.2"
    """The NFS version with which clients mount."""
    user: str = ""
    """If it is set, the drills' clients act as this ordinary user instead of root (`hwlab.cluster.users`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BmcSpec:
    """Each node has a management controller (`bmc.py`). `levels`, `distrust`: of hactl's `[fencing]`."""

    levels: tuple[str, ...]
    distrust: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Topology:
    """A whole lab. `networks`: name -> subnet. `power`: templates of commands, for hosts that exist already."""

    name: str
    driver: Literal["uml", "qemu", "ssh"]
    networks: Mapping[str, Subnet]
    hosts: Mapping[str, HostSpec]
    luns: Mapping[str, LunSpec] = field(default_factory=dict)
    volume: LabVolume | None = None
    transport: Literal["iscsi", "nvme"] = ISCSI
    """How nodes reach the target: iscsi or nvme (over TCP)."""
    kernel: str = ""
    """Of QEMU hosts, the beginning of its version. Empty: the newest, which must have an NVMe target that fences."""
    power: Mapping[str, str] = field(default_factory=dict)
    ssh_options: str = ""
    """For hosts that exist already, as on ssh's command line; otherwise the user's own configuration decides."""
    engine: str = ""
    """Of hactl's node watch; empty = its default."""
    link: str = ""
    """The kind of link for floating IPs; empty = what a new cluster gets."""
    token_ms: int = 0
    """Of corosync, where it is the engine; 0 = what hactl recommends."""
    spare: tuple[str, ...] = ()
    """Nodes that have everything installed, and are in no cluster at first."""
    non_voters: tuple[str, ...] = ()
    timing: Mapping[str, int] = field(default_factory=dict)
    """The section `[timing]` of hactl.toml; empty = hactl's own timing."""
    sections: str = ""
    """More of hactl.toml, as it stands there."""
    witness: tuple[str, ...] = ()
    """Names of the LUNs that are the cluster's witness."""
    bmc: BmcSpec | None = None
    slow_stamps_ms: int = 0
    """How long the target takes for each write to the stamps' area; other writes are not slowed."""
    keep_alive_s: int = 5
    """Of NVMe connections: after so long without traffic either end takes the other for lost."""
    multipath: bool = False
    """Whether nodes run multipathd, so that the paths to a LUN become one dm device."""
    tgt: bool = False
    """Whether the iSCSI target is tgt instead of LIO."""
    standby: str = ""
    """The storage network whose port of LIO is in the ALUA state standby."""
    sector_bytes: int = 512
    """Of the LUNs of an iSCSI target."""
    queue_s: int = 0
    """If it is set, I/O waits that long for a lost iSCSI target: `replacement_timeout`, or `no_path_retry`."""
    iscsi_pings: bool = True
    """Whether nodes ping their iSCSI target, and drop the session after 4 s without an answer. If they do not, their
    commands also have a long timeout."""
    one_mac: bool = False
    """Whether each node's switch port on `lan` passes only the MAC address of the node's interface."""
    vlan: int = 0
    """If it is set, `lan` is this VLAN on an active-backup bond of two interfaces, on every host."""

    @property
    def sans(self) -> tuple[str, ...]:
        """The storage networks, those whose names begin with `san`: the target has a portal on each that it is on."""
        return tuple(network for network in self.networks if network.startswith(SAN))

    @property
    def client_network(self) -> str:
        """The network of the floating IP, and of clients that are not behind a router. Without one named `clients`,
        they share the heartbeats'."""
        return CLIENTS if CLIENTS in self.networks else LAN

    def needs_nvme_kernel(self, host: HostSpec) -> bool:
        """Whether the host boots the kernel of `hwlab.image.nvme_kernel`."""
        return self.transport == NVME and host.driver == UML and host.role in (HostRole.TARGET, HostRole.NODE)

    def luns_of(self, host: str) -> tuple[LunSpec, ...]:
        targets = self.with_role(HostRole.TARGET)
        return tuple(lun for lun in self.luns.values() if (lun.target or targets[0].name) == host)

    def portals(self, target: str = "") -> tuple[str, ...]:
        """The addresses of a target, or of all, on the storage networks, ready to be followed by a port."""
        targets = [self.hosts[target]] if target else self.with_role(HostRole.TARGET)
        return tuple(bracketed(host.addresses[san]) for host in targets for san in self.sans if san in host.addresses)

    def with_role(self, role: HostRole) -> tuple[HostSpec, ...]:
        """The hosts of one kind, in the file's order."""
        return tuple(host for host in self.hosts.values() if host.role is role)

    def partner(self, name: str) -> Mapping[str, str]:
        """The addresses of the other server, if the host has a leg of a mirror on local disks."""
        servers = self.volume.hosts[:-1] if self.volume else ()
        return next((self.hosts[other].addresses for other in servers if other != name and name in servers), {})

    def peers(self, name: str) -> tuple[str, ...]:
        """The source addresses of other nodes than `name` on the service network: their own, and the volume's."""
        nodes = [*self.with_role(HostRole.NODE), *self.with_role(HostRole.VOTER)]
        addresses = [host.addresses[LAN] for host in nodes if host.name != name and LAN in host.addresses]
        return (*addresses, *([self.volume.address.partition("/")[0]] if self.volume else []))


def with_kernels(topology: Topology, kernels: Sequence[str]) -> Topology:
    """The hosts of each role get these kernels in turn, except those that need QEMU or the kernel with NVMe."""
    if not kernels:
        return topology
    turns = {role: itertools.cycle(kernels) for role in HostRole}
    hosts = {
        name: replace(host, kernel=next(turns[host.role]))
        for name, host in topology.hosts.items()
        if _chooses_kernel(topology, host)
    }
    if not hosts:
        raise TopologyError(f"topology {topology.name} has no host that can choose its kernel")
    for kernel in kernels:
        _check_kernel(kernel, f"topology {topology.name}")
    return replace(topology, hosts={**topology.hosts, **hosts})


def _chooses_kernel(topology: Topology, host: HostSpec) -> bool:
    return host.driver == UML and not topology.needs_nvme_kernel(host)


def _check_kernel(kernel: str, where: str) -> None:
    if kernel not in UML_KERNELS:
        raise TopologyError(f"{where}: kernel {kernel!r} is not one of {', '.join(UML_KERNELS)}")


converter().register_structure_hook(Subnet, lambda value, _: ipaddress.ip_network(value))


def bracketed(address: str) -> str:
    """An IP address as it is written before a colon."""
    return f"[{address}]" if ":" in address else address


def available() -> list[str]:
    """Names of the topologies that come with hwlab."""
    return sorted(path.stem for path in TOPOLOGY_DIR.glob("*.toml"))


def load(name_or_path: str) -> Topology:
    """The topology of that name, or in that file. TopologyError if there is none or it is wrong."""
    return parse(_read(name_or_path), name_or_path)


def _read(name_or_path: str) -> str:
    path = Path(name_or_path)
    if path.suffix != ".toml":
        path = TOPOLOGY_DIR / f"{name_or_path}.toml"
    try:
        with path.open("rb") as file:
            return decoded(file.read(BYTES_MAX + 1))
    except BadText as error:
        raise TopologyError(f"{path}: {error}") from error
    except OSError as error:
        raise TopologyError(
            f"no topology {name_or_path!r}: take one of {', '.join(available())}, or a path that ends in .toml"
        ) from error


def parse(text: str, where: str) -> Topology:
    """Topology from TOML text; TopologyError names `where`, the place in it, and what is wrong."""
    try:
        topology = structure(Topology, _with_base(tables(text), (where,)))
    except (BadText, DecodeError) as error:
        raise TopologyError(f"{where}: {error}") from error
    if topology.kernel and topology.transport == NVME and topology.driver == UML:
        topology = replace(topology, driver=QEMU)  # Only QEMU boots Debian's kernels.
    hosts = {
        name: replace(host, name=name, driver=host.driver or topology.driver) for name, host in topology.hosts.items()
    }
    luns = {name: _identified(topology, replace(lun, name=name), where) for name, lun in topology.luns.items()}
    topology = replace(topology, hosts=hosts, luns=luns)
    _check(topology, where)
    return topology


def _identified(topology: Topology, lun: LunSpec, where: str) -> LunSpec:
    """With the WWID that an emulated unit gets."""
    if topology.driver == SSH:
        lun = replace(lun, wwid=as_wwid(lun.wwid) or lun.wwid)
        if not re.fullmatch(r"(naa|eui|uuid)\.[0-9a-f-]{16,}", lun.wwid):
            raise TopologyError(f"{where}: lun {lun.name}: wwid must be as `hactl doctor` shows it, such as naa.6001…")
        return lun
    if not (lun.size_mb and re.fullmatch(r"[0-9a-fA-F]{12,}", lun.serial)):
        raise TopologyError(f"{where}: lun {lun.name} needs size_mb, and a serial of 12 or more hexadecimal digits")
    # tgt is given the same identifier as LIO makes.
    return replace(lun, wwid=f"uuid.{lun.uuid}" if topology.transport == NVME else lio_wwid(lun.serial))


def _with_base(table: dict[str, Any], above: tuple[str, ...]) -> dict[str, Any]:
    """The table, merged into that of the topology named as its `base`; `without` names what of that is left out."""
    base, without = table.pop("base", None), table.pop("without", ())
    if base is None:
        return table
    if not isinstance(base, str) or not isinstance(without, list | tuple):
        raise DecodeError(("base",), "must be the name of a topology, and `without` a list")
    beside = Path(above[-1]).parent / base
    base = str(beside.resolve()) if beside.suffix == ".toml" and beside.is_file() else base
    if base in above[1:]:
        raise DecodeError(("base",), f"{base} is its own base; name another topology, or remove `base`")
    below = _with_base(tables(_read(base)), (*above, base))
    for owner in (below, *(value for value in below.values() if isinstance(value, dict))):
        for name in without:
            owner.pop(name, None)
    return _merged(below, table)


def _merged(below: dict[str, Any], above: dict[str, Any], depth: int = 3) -> dict[str, Any]:
    """Key by key, down to the keys of a host: of those each is replaced as a whole."""
    both = {
        key: _merged(below[key], value, depth - 1)
        for key, value in above.items()
        if depth > 1 and isinstance(value, dict) and isinstance(below.get(key), dict)
    }
    return below | above | both


def _check(topology: Topology, where: str) -> None:
    """What the types do not say."""
    _unique(where, "lun identity", [lun.wwid for lun in topology.luns.values()])
    _unique(where, "address", [address for host in topology.hosts.values() for address in host.addresses.values()])
    for name in (*topology.networks, *topology.hosts):
        existing = topology.driver == SSH and name in topology.hosts and _HOST_NAME.fullmatch(name)
        if not existing and not _NAME.fullmatch(name):
            raise TopologyError(f"{where}: name {name!r} must be 1 to 8 of a-z and 0-9, a letter first")
    _check_values(topology, where)
    for host in topology.hosts.values():
        if MGMT not in host.addresses:
            raise TopologyError(f"{where}: host {host.name} has no address on `{MGMT}`: ssh needs it")
        for network in host.networks:
            if network not in topology.networks:
                raise TopologyError(f"{where}: host {host.name} is on network {network!r}, which is not listed")
        for network, address in host.addresses.items():
            if _address(where, host.name, address) not in topology.networks[network]:
                raise TopologyError(f"{where}: {host.name}'s {address} is not in {topology.networks[network]}")
    nodes = [host.name for host in topology.with_role(HostRole.NODE)]
    for name in (*topology.spare, *topology.non_voters, *(topology.volume.hosts if topology.volume else ())):
        if name not in nodes:
            raise TopologyError(f"{where}: {name!r} is no host with role node")
    _check_drivers(topology, where)
    _check_wiring(topology, where)
    targets = [host.name for host in topology.with_role(HostRole.TARGET)]
    if any(not targets or lun.target not in ("", *targets) for lun in topology.luns.values()):
        raise TopologyError(f"{where}: each logical unit needs exactly one host with role target")
    if topology.timing and topology.engine:
        raise TopologyError(f"{where}: [timing] with an engine: `hactl init --engine` writes that section itself")
    used = [*(topology.volume.luns if topology.volume else ()), *topology.witness]
    for name in used:
        if name not in topology.luns:
            raise TopologyError(f"{where}: there is no lun {name!r}")
    _unique(where, "lun", used)


def _check_values(topology: Topology, where: str) -> None:
    """These mistakes would otherwise show only when the lab runs."""
    volume = topology.volume
    choices = [
        ("power", topology.power, ("on", "off", "state", "console")),
        ("volume: fs", [volume.fs] if volume else [], ("ext4", "xfs")),
        *((f"{host.name}: interfaces", host.interfaces, tuple(topology.networks)) for host in topology.hosts.values()),
    ]
    for place, given, known in choices:
        if wrong := sorted(set(given) - set(known)):
            raise TopologyError(f"{where}: {place}: {wrong[0]!r} is not one of {', '.join(known)}")
    if volume and "/" not in volume.address:
        raise TopologyError(f"{where}: volume: address {volume.address!r} needs a prefix length, such as /24")


def _check_drivers(topology: Topology, where: str) -> None:
    if topology.kernel and not re.fullmatch(r"[0-9]+(\.[0-9]+)*", topology.kernel):
        raise TopologyError(f"{where}: kernel {topology.kernel!r} is not the beginning of a version such as 7.3")
    drivers = {topology.driver, *(host.driver for host in topology.hosts.values())}
    if topology.kernel and QEMU not in drivers:
        raise TopologyError(f"{where}: `kernel` is for hosts with driver {QEMU!r}; set it for a single host")
    if len(drivers) > 1 and not drivers <= {UML, QEMU}:
        raise TopologyError(f"{where}: drivers {', '.join(sorted(drivers))}: only {UML} and {QEMU} can be mixed")
    for host in topology.hosts.values():
        if (host.system or host.disks_mb) and (host.driver == SSH or host.role is not HostRole.NODE):
            raise TopologyError(f"{where}: host {host.name}: `system` and `disks_mb` are for emulated nodes")
        if host.system and host.system not in SYSTEMS:
            raise TopologyError(f"{where}: host {host.name}: `system` must be one of {', '.join(SYSTEMS)}")
        if not 1 <= host.cpus <= (CPUS_MAX if host.driver == QEMU else 1):
            raise TopologyError(f"{where}: host {host.name}: `cpus` is for driver {QEMU!r}, from 1 to {CPUS_MAX}")
        for key in ("loses_cache", "network_disk"):
            if getattr(host, key) and (host.driver != UML or host.system or not host.disks_mb):
                raise TopologyError(f"{where}: host {host.name}: `{key}` needs {UML!r}, `disks_mb` and no `system`")
        if host.disk_bus != "virtio-blk" and host.driver != QEMU:
            raise TopologyError(f"{where}: host {host.name}: `disk_bus` is for driver {QEMU!r}")
        if host.kernel:
            _check_kernel(host.kernel, f"{where}: host {host.name}")
            if not _chooses_kernel(topology, host):
                raise TopologyError(f"{where}: host {host.name}: `kernel` is for driver {UML!r} without NVMe")


def _check_wiring(topology: Topology, where: str) -> None:
    hosts = topology.hosts.values()
    if topology.driver == SSH and (topology.one_mac or topology.vlan or any(host.observes for host in hosts)):
        raise TopologyError(f"{where}: `one_mac`, `vlan` and `observes` are for emulated hosts")
    if not 0 <= topology.vlan < 4095 or (topology.vlan and topology.one_mac):
        raise TopologyError(f"{where}: `vlan` must be from 1 to 4094, and cannot be combined with `one_mac`")
    if topology.standby and (topology.standby not in topology.sans or topology.tgt or not topology.multipath):
        raise TopologyError(f"{where}: `standby` must name a storage network, and needs LIO and `multipath`")
    for host in hosts:
        _unique(where, f"{host.name}'s network", host.networks)
        for gateway in host.routes.values():
            if not any(_address(where, host.name, gateway) in topology.networks[name] for name in host.addresses):
                raise TopologyError(f"{where}: {host.name}'s gateway {gateway} is in none of its networks")


def _address(where: str, host: str, address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    try:
        return ipaddress.ip_address(address)
    except ValueError as error:
        raise TopologyError(f"{where}: {host}: {error}") from error


def _unique(where: str, what: str, values: Sequence[str]) -> None:
    for value in values:
        if values.count(value) > 1:
            raise TopologyError(f"{where}: {what} {value!r} is used twice")
