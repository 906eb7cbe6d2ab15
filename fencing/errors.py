"""What can go wrong at a device, in the three classes that decide what to do next.

`NotDelivered`: nothing happened, try again. `Refused`: the device understood and said no. `OutcomeUnknown`: it may have
happened, so read back before anything else. Every error carries fields and names the next action.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable, Sequence
from enum import Enum

from fencing.foreign import describe_key
from fencing.model import show_key

_SHORTAGES = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS))
NAMES_MAX = 4


def is_shortage(error: BaseException | None) -> bool:
    """Does this node lack descriptors, memory or threads? Then no device was asked, and nothing is known about any."""
    while error is not None:
        if isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno in _SHORTAGES):
            return True
        if isinstance(error, RuntimeError) and "can't start new thread" in str(error):
            return True
        error = error.__cause__
    return False


def some(names: Sequence[str]) -> str:
    """A few names, and how many more there are."""
    more = len(names) - NAMES_MAX
    return ", ".join(names[:NAMES_MAX]) + (f" and {more} more" if more > 0 else "")


class FencingError(Exception):
    """Root of this package's errors: what happened, on which device, what to do next."""

    DEFAULT_ACTION = "check this node's kernel log for messages about the device"

    def __init__(self, what: str, *, device: str, next_action: str = "") -> None:
        super().__init__(what)
        self.what = what
        self.device = device
        self.next_action = next_action or self.DEFAULT_ACTION

    def __str__(self) -> str:
        return f"{self.device}: {self.what}; next: {self.next_action}"


class PortError(FencingError):
    """A command to a device did not simply succeed.

    `sense` is the category in the words of SPC ("reservation conflict", "not ready", ...); `generation` the last one
    read from this device before the command, None if never; `own_key` the key that the command was given.
    """

    def __init__(
        self,
        what: str,
        *,
        device: str,
        operation: str,
        own_key: int | None = None,
        sense: str = "",
        generation: int | None = None,
        next_action: str = "",
    ) -> None:
        super().__init__(what, device=device, next_action=next_action)
        self.operation = operation
        self.own_key = own_key
        self.sense = sense
        self.generation = generation

    def __str__(self) -> str:
        key = "" if self.own_key is None else f" with key {show_key(self.own_key)}"
        seen = "" if self.generation is None else f" (generation was {self.generation})"
        return f"{self.device}: {self.operation}{key}: {self.what}{seen}; next: {self.next_action}"


class NotDelivered(PortError):
    """The command did not reach the device, or the device did not begin it. Nothing changed."""

    DEFAULT_ACTION = "try again; if the error persists, check the path to the device"

    @property
    def unanswered(self) -> bool:
        """The device itself reported no error, so the kernel lets reads and writes wait instead of failing them."""
        return self.sense not in _REPORTED


class Refused(PortError):
    """The device refused it: a conflict, a wrong key, an unknown operation. Nothing changed."""

    DEFAULT_ACTION = "read the reservation again before retrying"

    @property
    def conflict(self) -> bool:
        """Somebody else's reservation or registration prevents it (the operation itself is known)."""
        return self.sense == CONFLICT


CONFLICT = "reservation conflict"
NOT_READY, DEVICE_ERROR = "not ready", "medium or hardware error"
ON_STANDBY = "the target port is in the ALUA state standby"
PORT_UNAVAILABLE = "the target port is in the ALUA state unavailable"
NO_COMMUNICATION = "logical unit communication failure"
_REPORTED = frozenset({NOT_READY, DEVICE_ERROR, ON_STANDBY, PORT_UNAVAILABLE, NO_COMMUNICATION})


class OutcomeUnknown(PortError):
    """The command may have been carried out. Only reading back shows that."""

    DEFAULT_ACTION = "read the reservation back before any other command"


class Garbled(PortError):
    """The device answered with bytes that mean nothing. Nothing may be concluded from them."""

    DEFAULT_ACTION = "do not use this device for shared volumes; report this response to its vendor"


class NoEffect(PortError):
    """The device keeps reporting success, and reading back shows that it did nothing."""

    DEFAULT_ACTION = "do not use this device for shared volumes: its reservations cannot be relied on"


class LabelProblem(Enum):
    """What is wrong with a label; the value is what to do about it."""

    DAMAGED = "if the disk is a volume of this cluster, see `hactl volume import --help`; otherwise leave it alone"
    UNREADABLE = "check the device and the kernel log"
    NEWER_FORMAT = "upgrade hactl on this node"
    BLANK = "add a volume with `hactl volume add`"
    WRONG_CLUSTER = "check the cluster uuid in hactl.toml, and whether this node should have access to this disk"
    WRONG_SET = "make all disks of the volume visible to this node"
    TWO_OWNERS = (
        "repeat an interrupted `hactl volume import`; otherwise find out which cluster owns the disk, and unmap it "
        "from the other"
    )
    COPIED = "unmap the copy from the nodes, restore the LUN's WWID, or see `hactl volume import --help`"
    SHRANK = "restore the LUN's original size; until then the data beyond its end is missing"
    RESTORED = "undo the restore, or see `hactl volume accept-restore --help`"
    UNFINISHED = "repeat `hactl volume adopt`, or give the adoption up with `hactl volume remove`"
    TOO_LONG = "name fewer clients, for example one network instead of its hosts"


class LabelError(FencingError):
    """The label of a volume cannot be used."""

    def __init__(self, what: str, *, device: str, problem: LabelProblem, next_action: str = "") -> None:
        super().__init__(what, device=device, next_action=next_action or problem.value)
        self.problem = problem


class ForeignOwner(FencingError):
    """Keys that this cluster did not make are registered; they are never preempted unasked."""

    def __init__(self, keys: Iterable[int], *, device: str, detail: str = "") -> None:
        names = ", ".join(map(describe_key, keys)) or "an unknown holder"
        super().__init__(
            f"in use outside this cluster: {names}{detail and '; ' + detail}",
            device=device,
            next_action="find out what uses the device; use --force only after that has stopped permanently",
        )


class SharedNexus(FencingError):
    """Another node of this cluster registers as this one (`fencing.acquisition.nexus`): neither can be fenced from the
    other. `key` is registered, `node` made it, `nexuses` describes from where."""

    def __init__(self, key: int, node: int, *, nexuses: Iterable[str], device: str) -> None:
        self.node = node
        super().__init__(
            f"the storage sees this node and node {node} as one initiator: node {node} is registered with "
            f"{show_key(key)} under this node's own identity ({', '.join(nexuses)}), so neither can be fenced",
            device=device,
            next_action="give each node its own identity: InitiatorName in /etc/iscsi/initiatorname.iscsi, "
            "/etc/nvme/hostid (uuidgen), and a separate port (NPIV) or iSCSI session for each virtual machine. "
            f"Then reconnect and restart hactld. If this node had number {node} before, remove the old key: "
            f"sg_persist --out --register --param-rk={show_key(key)} DEVICE, or "
            f"nvme resv-register --rrega=1 --crkey={show_key(key)} DEVICE",
        )


class LostRace(FencingError):
    """Another node got the device, or is getting it, with a newer right."""

    DEFAULT_ACTION = "check the state of the volume before trying again"


class DeviceBusy(FencingError):
    """This node still has the device open from earlier: its stale writes would pass under a new key."""

    DEFAULT_ACTION = "unmount what uses the device, or restart this node"


class FormatRefused(FencingError):
    """A disk was not made a volume, and is as it was."""


class FormatFailed(FencingError):
    """A disk is neither what it was nor a volume that is served: it has no label, or is stopped."""


class InvariantBroken(FencingError):
    """Something that the rules exclude was observed. Stop; the primary fences itself."""

    DEFAULT_ACTION = "stop serving the volume on this node and report this as a bug"
