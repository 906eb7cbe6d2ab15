"""A volume's file system and address: what they should be, and what was seen of them."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path
from typing import Protocol

from fs.kernel.record import NO_ROOM, Room
from fs.rules.access import NO_DORMANCY, Access
from fs.rules.syntax import rules_of
from fs.stack import Stack

Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
NFS_VERSIONS = ("3", "4.0", "4.1", "4.2")
PROTECT_DAYS_MAX = 3650
DEFAULT_VERSIONS = ("4.1", "4.2")
RESTORING = ".hactl-restoring"
"""This file is in the root of a volume until the restore of a backup has finished."""


def interfaces(address_cidr: str) -> tuple[Interface, ...]:
    """ValueError if it is none."""
    return tuple(map(ipaddress.ip_interface, address_cidr.split(",")))


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeSpec:
    """One served volume, from the label on its disk and the node's configuration.

    `device` is the data partition (`/dev/sda2`), `address_cidr` the served address with its prefix length. While
    clients change from one address to another there are both, of one family, with a comma between them.
    `clients` and `exports`: see `rules/syntax.py`. `lease_s` and `grace_s` are NFSv4's,
    `threads` is the minimum for nfsd.
    The kernel removes the address `gate_lifetime_s` after its last renewal.
    `stack` joins several LUNs to `device`; None where that is a partition.
    `room` is beside the label, for hactl's records of the clients.
    """

    name: str
    device: str
    fstype: str
    address_cidr: str
    clients: tuple[str, ...]
    lease_s: int = 10
    grace_s: int = 10
    threads: int = 8
    gate_lifetime_s: int = 1
    link: str = "macvlan"
    """The kind of link that carries the floating IP on this node: macvlan or ipvlan."""
    parents: tuple[str, ...] = ()
    """The interfaces of this node that may carry the floating IP. Empty means any."""
    keep_dormancy: bool = False
    """Idle clients become dormant despite the export option `insecure`."""
    stack: Stack | None = None
    first_name: str = ""
    """Of a renamed volume: the NFS server's scope is made of it."""
    room: Room = NO_ROOM
    exports: tuple[str, ...] = ()
    versions: tuple[str, ...] = DEFAULT_VERSIONS
    """The NFS versions that are served."""
    mount_options: tuple[str, ...] = ()
    """The administrator's options (`mount/durability/mount_options.py`)."""
    adopted: bool = False
    """Another server made the file system, so hactl changes nothing in it."""
    scope: str = ""
    """The NFS server's scope, if it is that of another server."""
    pool_uuid: str = ""
    """It is set if the snapshot layer lies between `stack` and `device`, which is then a link."""
    snapshot_orders: tuple[str, ...] = ()
    protect_days: int = 0
    handle_generation: int = 0
    """It is part of all file handles (`nfs/exports/handles.py`)."""

    def with_snapshot_layer(
        self, uuid: str, orders: tuple[str, ...] = (), protect_days: int = PROTECT_DAYS_MAX
    ) -> VolumeSpec:
        """A caller that does not know the volume's setting must not remove any snapshot."""
        stack = self.stack or Stack.of("", self.name, "", (self.device,))
        layered = replace(self, device=f"/dev/hactl/{uuid}-volume", stack=stack, pool_uuid=uuid)
        return replace(layered, snapshot_orders=orders, protect_days=protect_days)

    @property
    def interfaces(self) -> tuple[Interface, ...]:
        return interfaces(self.address_cidr)

    @property
    def nfs3(self) -> bool:
        return "3" in self.versions

    @property
    def interface(self) -> Interface:
        """All of them have its family."""
        return self.interfaces[0]

    @property
    def exported(self) -> bool:
        """Whether it is served over NFS."""
        return bool(self.clients or self.exports)

    @property
    def rules(self) -> tuple[str, ...]:
        """The client rules of all exports."""
        return rules_of(self.clients, self.exports)

    @property
    def access(self) -> tuple[Access, ...]:
        return tuple(map(Access.parse, self.rules))

    @property
    def allows_dormancy(self) -> bool:
        if self.keep_dormancy:
            return not self.nfs3 and not any(NO_DORMANCY in rule.options for rule in self.access)
        return not self.nfs3 and all(rule.allows_dormancy for rule in self.access)


class Mounted(Enum):
    """What is mounted on the volume's mount point."""

    NO = "no"
    OURS = "ours"
    # Another device, or the same one under an old number.
    FOREIGN = "foreign"


class Exportable(Protocol):
    """What the NFS server needs of the volume's file system. `export` is the directory that clients see."""

    spec: VolumeSpec
    path: Path
    export: Path

    def mounted(self) -> Mounted: ...
    def open_root(self) -> AbstractContextManager[int]: ...
    def uuid(self) -> bytes: ...
    def io_done(self) -> int: ...


class Tracking(Enum):
    """The process that records which clients may reclaim (`fs/nfs/tracking/_tracker.py`)."""

    ABSENT = "absent"
    # It runs, but does not look for the kernel's pipe yet: nfsd started now would record nothing.
    STARTING = "starting"
    READY = "ready"
    # It has the kernel's pipe open: clients are being recorded.
    ATTACHED = "attached"


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Of a mounted file system. `errors`: ext4's own count, 0 for others. `mirror`: how many of its disks are up to
    date, and how many are not; (0, 0) = it is no mirror."""

    size_bytes: int
    free_bytes: int
    files_free: int
    errors: int
    mirror: tuple[int, int]
    replay_ms: float | None = None
    """How long the replay of the journal would take after a crash at this moment."""
    used_bytes: int = 0
    files: int = 0
    """The number of inodes, used or free."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpaceUse:
    """What a directory or a user occupies. Of a hard and a soft limit, it has the lower one."""

    used_bytes: int = 0
    files: int = 0
    limit_bytes: int | None = None
    limit_files: int | None = None
    complete: bool = True
    """If not, some files are not counted yet, and the limits are not in effect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GateMessages:
    """Netlink messages with which another process opens and closes the served address. Of two addresses `renew` and
    `close` have both: so one lease, renewed or closed by one call, holds for both.

    `fd` is a netlink socket in the volume's namespace. It does not block, and FloatingAddress closes it: pass it on by
    SCM_RIGHTS. The kernel answers each message by one NLMSG_ERROR, whose errno is 0 on success.
    `renew` adds the address for `gate_lifetime_s`, also if it had expired: only the holder of the lease may send it.
    `close` removes it at once; EADDRNOTAVAIL means that it was gone.
    After `refuse` replies still leave, but no new request gets in until `admit` (see `fs/nfs/load/requests.py`).
    Where the kernel takes programs, `renew` and `close` are not used: `attach` puts one that drops packets after a
    deadline on both directions of the link (each message ends with the place for its descriptor), and `stay` then adds
    the address without a lifetime.
    """

    fd: int
    renew: bytes
    close: bytes
    refuse: bytes
    admit: bytes
    attach: bytes
    stay: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkAnswers:
    """One round of questions from the link of a `floating` IP. The host has the address `host` on the link's parent
    `interface`. `macs` has the MAC address that answered for each IP address that was asked, or ""."""

    floating: str
    interface: str
    host: str
    macs: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecovery:
    """The grace period for NFSv3 locks, during which no client of any version gets a new lock. The `silent` hosts have
    not acknowledged that they must reclaim theirs."""

    left_s: int = 0
    silent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GraceStatus:
    """How many clients there are, and how many have reclaimed their state.

    `active`: is the server in grace? None if nfsd is down. `connected` is everybody with a lease. Of the `known`
    clients that may reclaim, `returned` are connected and confirmed again, and `reclaimed` are done (RECLAIM_COMPLETE).
    `states` counts what all clients have open or locked, `states_before` what the known ones had when the previous
    server last looked (0 = not recorded). All other counts are 0 while the tracking database cannot be read. `awaited`
    names those that are not back. `all_done`: nobody is awaited any more, since the others were evicted; the kernel
    does not know that. `delaying` describes the clients for which the next grace period would wait.
    """

    active: bool | None
    known: int
    returned: int
    reclaimed: int
    states: int
    connected: int = 0
    states_before: int = 0
    awaited: tuple[str, ...] = ()
    all_done: bool = False
    delaying: tuple[str, ...] = ()
    locks: LockRecovery = LockRecovery()
    cloned: tuple[str, ...] = ()
    """Names each identity that several hosts use, with their addresses."""
    unfinished: tuple[str, ...] = ()
    """Names the clients that have returned and have yet to send RECLAIM_COMPLETE."""
    sessionless: bool = False
    """An NFSv4.0 client has returned. It has no such request, so it may always be unfinished."""
    record_unreadable: bool = False
    """During a grace period, the tracking database cannot be read, so any client may be unfinished."""
    awaited_ids: frozenset[bytes] = frozenset()
    connected_ids: frozenset[bytes] = frozenset()
    """These two have the identities of the `awaited` and the `connected` clients."""
