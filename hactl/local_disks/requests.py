"""Requests about the nodes' own disks."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedDisk(Payload):
    """The sizes are 0 for a mirror witness."""

    wwid: str
    address: str
    size_bytes: int = 0
    sector_bytes: int = 0
    erased: str = ""
    """What `overwrite` destroys."""
    labelled_as: str | None = None
    """The WWID for which the label on the device was written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimDisk(RootRequest[ClaimedDisk]):
    """Has a node check a device and give it a WWID. Without a device, the node creates a mirror witness. The disk is
    exported only after `ShareDisk`."""

    VERB = "claim-disk"
    RUNS_ON = Place.NODE
    WITHIN_S = 60.0
    IN_HISTORY = False
    node: str = ""
    volume: str
    device: str = ""
    network: str = ""
    avoid: tuple[str, ...] = ()
    """The WWIDs of disks that are being replaced."""
    overwrite: bool = False
    keep: bool = False
    """The device is shared with its contents, for an import."""
    dry_run: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckClosedSessions(RootRequest[None]):
    """The host of a local disk refuses this while commands of a closed session are still at that disk."""

    VERB = "check-closed-sessions"
    RUNS_ON = Place.NODE
    WITHIN_S = 3.0
    IN_HISTORY = False
    node: str = ""
    wwid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskRow(Payload):
    wwid: str
    node: str | None
    device: str | None = None
    kind: str
    address: str
    network: str | None
    volume: str | None
    problems: tuple[str, ...]


class GetDisks(DaemonRequest[tuple[DiskRow, ...]]):
    VERB = "disks"
