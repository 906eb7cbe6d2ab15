"""Requests that change the LUNs of a served volume through a stored order."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from hactl.protocol.changes import LunEdit, LunLayout
from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest
from hactl.protocol.nodes import DirectiveIssued


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedLuns(Payload):
    layout: LunLayout
    leg_bytes: int = 0
    sector_bytes: int = 0
    """The least size and the sector size of a new local leg."""
    incomplete: tuple[str, ...] = ()
    """The legs with a vote that a cancellation would remove."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckLuns(RootRequest[CheckedLuns]):
    """Asks the primary for the volume's LUNs. It refuses if it could not make the `LunEdit` in the other fields."""

    VERB = "check-luns"
    RUNS_ON = Place.PRIMARY
    WITHIN_S = 15.0
    IN_HISTORY = False
    volume: str
    joins: tuple[str, ...] = ()
    witness: str = ""
    leaves: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeStorage(RootRequest[DirectiveIssued]):
    """Stores a `LunEdit` for a volume that is on the LUNs `before`, and shares its new local disks.

    With an empty edit, no earlier one begins any more, and hactld finishes what the label shows."""

    VERB = "change-storage"
    RUNS_ON = Place.LEADER
    volume: str
    joins: tuple[str, ...] = ()
    witness: str = ""
    leaves: str = ""
    before: tuple[str, ...] = field(default=(), repr=False)
    hosts: Mapping[str, str] = field(default_factory=dict, repr=False)
    addresses: Mapping[str, str] = field(default_factory=dict)
    """The node and the address of each new local disk, by WWID."""
    network: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeProgress(Payload):
    """`StorageOrder` explains the fields. `step` is None unless an order is pending."""

    edit: LunEdit = field(default_factory=LunEdit)
    step: str | None = None
    failure: str = ""
    after: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GetChange(DaemonRequest[ChangeProgress]):
    VERB = "change"
    uuid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EndOrders(RootRequest[None]):
    """Withdraws all orders for the volume with this UUID, because its disks are about to be imported."""

    VERB = "end-orders"
    IN_HISTORY = False
    uuid: str
