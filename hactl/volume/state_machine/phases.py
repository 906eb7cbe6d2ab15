"""The phases of a volume. Each has only the fields that mean something in it, so a transition resets all others."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import ClassVar

from hactl.protocol.phases import VolumePhase


class SuspendReason(Enum):
    PAUSED = auto()
    """The disk does not answer, but I/O waits for it, so the gate stays open."""
    DISK_SILENT = auto()
    LEASE_LOST = auto()
    """Node watch has closed the gate, and opens it again unless it expires first."""
    GATE_CLOSED = auto()
    """The gate has expired, was closed by hactld, or did not open."""


class LeaveReason(StrEnum):
    WITHDRAWN = "assigned to another node"
    STOPPED = "stopped"
    FAILED = "a step failed"
    REMOUNT = "its file system must be mounted again"


@dataclass(frozen=True, slots=True, kw_only=True)
class PhaseState:
    name: ClassVar[VolumePhase]


@dataclass(frozen=True, slots=True, kw_only=True)
class Standby(PhaseState):
    name = VolumePhase.STANDBY


@dataclass(frozen=True, slots=True, kw_only=True)
class Listening(PhaseState):
    name = VolumePhase.LISTENING
    again_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopting(PhaseState):
    name = VolumePhase.ADOPTING
    doubt_ms: int | None = None
    """When the disk was asked about the handle, if the answer is overdue."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Acquiring(PhaseState):
    name = VolumePhase.ACQUIRING


@dataclass(frozen=True, slots=True, kw_only=True)
class Mounting(PhaseState):
    name = VolumePhase.MOUNTING


@dataclass(frozen=True, slots=True, kw_only=True)
class Exporting(PhaseState):
    name = VolumePhase.EXPORTING


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting(PhaseState):
    name = VolumePhase.WAITING


@dataclass(frozen=True, slots=True, kw_only=True)
class Verifying(PhaseState):
    name = VolumePhase.VERIFYING


@dataclass(frozen=True, slots=True, kw_only=True)
class Opening(PhaseState):
    name = VolumePhase.OPENING


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked(PhaseState):
    """The base of the phases in which the handle is verified periodically."""

    check_ms: int = 0
    """When the next check is due."""
    noticed: bool = False
    """The disk has sent a notice since the last check began."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InGrace(Checked):
    name = VolumePhase.RECLAIMING


@dataclass(frozen=True, slots=True, kw_only=True)
class Serving(Checked):
    name = VolumePhase.SERVING


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspended(Checked):
    name = VolumePhase.SUSPENDED
    reason: SuspendReason
    doubt_ms: int | None = None
    """When the disk was first asked without confirming the handle. Only PAUSED and DISK_SILENT have it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Repairing(PhaseState):
    name = VolumePhase.REPAIRING


@dataclass(frozen=True, slots=True, kw_only=True)
class Leaving(PhaseState):
    name = VolumePhase.LEAVING
    reason: LeaveReason
    lost: bool = False
    """The handle was lost, or was given up by sealing the file system."""
    drained: bool = False
    """No step has been forced so far."""
    repeated: bool = False
    """An earlier attempt failed, so the steps of this one are no progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stuck(PhaseState):
    name = VolumePhase.STUCK
    reason: LeaveReason
    lost: bool = False
    retry_ms: int = 0
