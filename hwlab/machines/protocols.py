"""What a lab offers to drills and tests, whatever its hosts are: emulated kernels, or machines in a rack."""

from __future__ import annotations

import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from hwlab.machines import lab_record
from hwlab.machines.ssh import Completed, SshCommand
from hwlab.machines.topology import HostRole, HostSpec, Topology
from hwlab.paths import LogFunction


class PowerState(StrEnum):
    """Of the host's power, not of its operating system."""

    ON = "on"
    OFF = "off"
    PAUSED = "paused"
    UNKNOWN = "unknown"


class LinkStatus(StrEnum):
    """Of a host's attachment to one network."""

    UP = "up"
    CUT = "cut"
    UNKNOWN = "unknown"


class PowerSwitch(Protocol):
    def on(self) -> None:
        """Start the host; returns before it is reachable. No effect if it is on."""

    def off(self) -> None:
        """Power loss: nothing is flushed. Returns when nothing of the host runs any more."""

    def pause(self) -> None:
        """Freeze the whole host with all it has in memory and in flight."""

    def resume(self) -> None:
        """Thaw a paused host: it continues where it was."""

    def state(self) -> PowerState:
        """As seen from outside."""


class Link(Protocol):
    """A host's attachment to one network."""

    def cut(self) -> None:
        """No frame passes any more, in either direction."""

    def heal(self) -> None:
        """Undo `cut`."""

    def state(self) -> LinkStatus: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """One host and its controls. `addresses`: network -> address; `links` has an entry per network.

    `console` returns the kernel log and journal of all boots as seen from outside; it survives a power loss.
    `interfaces`: network -> name of the interface on the host, where it is not the network's own name.
    `peers`: what other nodes send from on the service network: their addresses, and those of volumes.
    `partner`: the other server's address on each network, if this host has a leg of a mirror on local disks.
    `cpu_s`: of a guest that runs, the processor time that it took of this machine, with its kernel.
    """

    name: str
    role: HostRole
    addresses: Mapping[str, str]
    command: SshCommand
    power: PowerSwitch
    console: Callable[[], str]
    links: Mapping[str, Link]
    interfaces: Mapping[str, str] = field(default_factory=dict)
    peers: tuple[str, ...] = ()
    partner: Mapping[str, str] = field(default_factory=dict)
    cpu_s: Callable[[], float] | None = None

    def sh(self, script: str, *arguments: str, timeout_s: float = 60, check: bool = True) -> str:
        """Run a shell script; returns what it printed."""
        return self.command.run(["sh", "-c", script, "sh", *arguments], timeout_s=timeout_s, check=check).text


class Lab(ABC):
    """A set of hosts, known by name. Opening one changes nothing."""

    def __init__(self, name: str, topology: Topology) -> None:
        self.name = name
        self.topology = topology
        self.disks = topology.luns
        self.hosts = {spec.name: self._host(spec) for spec in topology.hosts.values()}

    def exists(self) -> bool:
        """Was it started, and not taken down since?"""
        return lab_record.read(self.name) is not None

    def with_role(self, role: HostRole) -> list[Host]:
        """The hosts of one kind, in the topology's order."""
        return [host for host in self.hosts.values() if host.role is role]

    @abstractmethod
    def up(self, log: LogFunction) -> None:
        """Start every host that is off and return when all are reachable. What runs already is left alone."""

    @abstractmethod
    def down(self, log: LogFunction) -> None:
        """Remove everything of this lab from this machine, whatever state it is in. Idempotent."""

    @abstractmethod
    def _host(self, spec: HostSpec) -> Host: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """The volume under test and how the client sees it."""

    volume: str
    mount_point: str
    """Where the client has it mounted."""
    source: str
    """ADDRESS:/ as a client mounts it."""
    options: str
    node_mount: str
    """Where the serving node has the file system mounted."""
    client_link: str
    """Interface of the client on which it reaches the floating IP."""
    contender_address: str
    """A free address with prefix length there, for the second client."""
    reader_address: str = ""
    gateway: str = ""
    """The router between `client_link` and the floating IP, if there is one."""
    arp_watch_link: str = ""
    """Interface of the client on the network of the floating IP."""
    arp_watch_address: str = ""
    luns: tuple[str, ...] = ()
    """WWIDs of the volume's LUNs. If there are none, every LUN that the target exports is observed."""
    arrays: tuple[str, ...] = ()
    """The targets with a mirror's legs. The one that is observed has its witness."""
    user: str = ""
    """The user of the client's load; "" = root."""

    @property
    def served(self) -> str:
        """The floating IP."""
        return self.source.rpartition(":/")[0].strip("[]")


class Stage(Protocol):
    """What a drill needs of the place where it is played: emulated kernels, a rack of real hosts, or a fake."""

    driver: str
    transport: str
    target: str
    """The host whose LUNs are observed. For a mirror on local disks, it is the node with the mirror witness."""
    client: str
    nodes: dict[int, str]
    """Node number (as in its registration keys) -> host name."""
    share: Share

    def exec(self, host: str, argv: list[str], *, timeout_s: float = 30.0) -> Completed:
        """Run a command to its end; LabLost if the host does not answer in time."""

    def stream(self, host: str, argv: list[str]) -> subprocess.Popen[bytes]:
        """Start a command with pipes for stdin, stdout and stderr."""

    def console(self, host: str) -> str:
        """Everything that the host wrote to its console since the lab came up; "" where nobody keeps that."""

    def fault(self, kind: str, host: str) -> None:
        """Inject a fault; returns when it has taken effect."""

    def heal(self, log: LogFunction) -> None:
        """Undo all faults and bring everything up: cluster running, volume mounted by the client."""

    def allow_older_releases(self, log: LogFunction) -> None:
        """Prepare the volume for a downgrade. The client mounts it again."""
