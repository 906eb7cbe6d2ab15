"""What one check of a volume's service can find (pure)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum


class ServiceFault(StrEnum):
    """The values appear in JSON and in metrics. Of several faults, the earliest in this list is taken for the cause."""

    NETWORK = "network"
    """The host's interface to the client network is missing, is down, or has no carrier."""
    LINK = "link"
    """The volume's link is missing or down."""
    TRACKER = "client-tracking"
    """hactl-recorder, hactl-statd or hactl-mountd is not running."""
    NFSD = "nfsd"
    ADDRESS = "floating-ip"
    ROUTE = "route"
    MOUNT = "mount"
    SPACE = "no-space"
    """The storage has just refused a write for lack of space."""
    UNREACHABLE = "unreachable"
    """The volume's link gets no answers from the client network, while that of another node does."""
    FROZEN = "frozen"
    """A request for write access to the file system is waiting."""
    NO_REPLY = "no-reply"
    """An NFS request to the volume's own server is waiting, or a thread of that server hangs."""
    DISK_WAIT = "disk-wait"
    """A data device has requests in flight, and has completed none since the previous check."""
    GATE = "gate"
    """Node watch blocks the floating IP."""
    UNCHECKED = "unchecked"
    """The check itself failed or has not finished."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceCheck:
    """Each fault comes with a sentence for the administrator."""

    faults: Mapping[ServiceFault, str] = field(default_factory=dict)
    io_done: int = 0
    """Changes while the disks complete I/O. It is read only while an NFS request is waiting."""
    no_free_thread: bool = False
    """Not even a request that needs no disk is answered, so clients cannot renew their NFS leases."""
    hung_ms: int = 0
    """For how long a blocked thread of nfsd has not run, if that is long enough to be a fault."""
    unexplained: bool = False
    """That thread waits at this moment neither for a disk nor for another thread that works."""
    held: bool = False
    """Requests wait for a suspended device, a full pool or an upcall."""
    uses_disks: bool = True
    """The volume may have had I/O since the previous check."""
