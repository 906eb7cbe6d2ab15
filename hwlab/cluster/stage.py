"""A lab as a stage for drills: hosts over ssh, faults by name, everything healed by `hwlab.cluster.setup`."""

import ipaddress
import subprocess

from hwlab.cluster import faults, setup
from hwlab.cluster.commands import QUERIES, query
from hwlab.errors import LabError, LabLost, TopologyError
from hwlab.image.package import Release, ensure_package
from hwlab.machines.protocols import Lab, Share
from hwlab.machines.ssh import SSH_FAILED, Completed
from hwlab.machines.topology import HostRole, LabVolume, Topology
from hwlab.paths import LogFunction


class LabStage:
    """`Stage` on any lab that has nodes, a client, and a volume on a target or on local disks."""

    def __init__(self, lab: Lab, release: Release = ensure_package) -> None:
        self._lab, self._release = lab, release
        self.driver: str = lab.topology.driver
        self.transport: str = lab.topology.transport
        volume = lab.topology.volume
        self.target = (volume and volume.witness_node) or _first(lab.topology, HostRole.TARGET)
        self.client = _first(lab.topology, HostRole.CLIENT)
        # A node's number is its place in the topology, as in hactl.toml.
        self.nodes = {number: host.name for number, host in enumerate(lab.with_role(HostRole.NODE), start=1)}
        self.share = _share(lab.topology, self.target, self.client)

    def exec(self, host: str, argv: list[str], *, timeout_s: float = 30.0) -> Completed:
        if argv[0] == "hactl" and QUERIES.intersection(argv[1:2]):
            ended = query(self._lab.hosts[host], argv[1:], timeout_s)
        else:
            ended = self._lab.hosts[host].command.run(argv, timeout_s=timeout_s, check=False)
        if ended.status == SSH_FAILED:
            raise LabLost(f"{host} cannot be reached by ssh: {ended.stderr.decode(errors='replace').strip()[-300:]}")
        return ended

    def stream(self, host: str, argv: list[str]) -> "subprocess.Popen[bytes]":
        pipe = subprocess.PIPE
        return self._lab.hosts[host].command.start(argv, stdin=pipe, stdout=pipe, stderr=pipe)

    def console(self, host: str) -> str:
        try:
            return self._lab.hosts[host].console()
        except LabError:
            return ""

    def fault(self, kind: str, host: str) -> None:
        faults.inject(kind, self._lab.hosts[host])

    def heal(self, log: LogFunction) -> None:
        setup.serve(self._lab, log, self._release)

    def allow_older_releases(self, log: LogFunction) -> None:
        setup.allow_older_releases(self._lab, log)


def _first(topology: Topology, role: HostRole) -> str:
    found = topology.with_role(role)
    if not found:
        raise TopologyError(f"topology {topology.name} has no {role}: drills need one")
    return found[0].name


def _share(topology: Topology, target: str, client: str) -> Share:
    volume = topology.volume
    if volume is None:
        raise TopologyError(f"topology {topology.name} has no [volume]: drills need one")
    host, near = topology.hosts[client], topology.client_network
    gateway = "" if near in host.addresses else host.routes.get("default", "")
    if near not in host.networks or not (near in host.addresses or gateway):
        raise TopologyError(f"{client} needs an address on {near}, or a default route and `observes = [{near!r}]`")
    own = _network_of(topology, gateway) if gateway else near
    contender, reader, *_ = _free_addresses(topology, own, volume)
    return Share(
        volume=volume.name,
        luns=tuple(lun.wwid for lun in topology.luns_of(target) if lun.name in volume.luns),
        arrays=tuple(host.name for host in topology.with_role(HostRole.TARGET)[1:]),
        mount_point=volume.mount_point,
        source=volume.source,
        options=f"vers={volume.mount_version}",
        node_mount=f"/srv/{volume.name}",
        client_link=host.interfaces.get(own, own),
        contender_address=contender,
        reader_address=reader,
        gateway=gateway,
        user=volume.user,
        arp_watch_link=host.interfaces.get(near, near),
        arp_watch_address=_free_addresses(topology, near, volume)[2],
    )


def _network_of(topology: Topology, address: str) -> str:
    return next(name for name, subnet in topology.networks.items() if ipaddress.ip_address(address) in subnet)


def _free_addresses(topology: Topology, network: str, volume: LabVolume) -> list[str]:
    """At least three, with their prefix length: those after the highest host's, without the floating IP."""
    taken = [spec.addresses[network] for spec in topology.hosts.values() if network in spec.addresses]
    highest, served = ipaddress.ip_address(max(taken, key=_number)), ipaddress.ip_interface(volume.address).ip
    return [f"{highest + n}/{topology.networks[network].prefixlen}" for n in range(1, 5) if highest + n != served]


def _number(address: str) -> int:
    return int(ipaddress.ip_address(address))
