"""The orders to change the LUNs of a volume, and to apply its new settings. Pure.

Each volume has at most one of each. `hactl/volume/changes/next_step.py` says how they are carried out.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from hactl.config.directives import NO_DIRECTIVE, Directive, DirectiveValue, with_prefix
from hactl.protocol.changes import LunEdit

STORAGE_SUBJECT = "luns "
SETTINGS_SUBJECT = "settings "


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageOrder(DirectiveValue):
    """An order without an `edit` only finishes what the label shows."""

    edit: LunEdit = field(default_factory=LunEdit)
    before: tuple[str, ...] = ()
    """The LUNs that the label must name for the change to begin."""
    begin_by_unix_ms: int = 0
    """It is 0 once the change has begun, was cancelled or has failed, so that it begins at most once."""
    local: tuple[str, ...] = ()
    """These local disks are withdrawn if the volume ends up without them."""
    readdressed: tuple[str, ...] = ()
    """These nodes have a new address. Their connections may still originate from the old one, so the volume ends up on
    another server if it has one."""
    maintenance: tuple[int, int] = (0, 0)
    """The serial of maintenance mode when the order was given. A later mode holds the order's moves."""
    failure: str = ""
    """Why the change did not begin."""
    after: tuple[str, ...] = ()
    """The LUNs that the volume had when the order ended."""

    @property
    def pending(self) -> bool:
        return not self.after

    def closed(self, failure: str = "") -> StorageOrder:
        return replace(self, begin_by_unix_ms=0, failure=failure)

    @property
    def has_ended(self) -> bool:
        return not self.pending


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsOrder(DirectiveValue):
    """The primary of this epoch has written settings that take effect when a node next takes the volume."""

    epoch: int = 0
    maintenance: tuple[int, int] = (0, 0)
    wanted: str = ""
    """It is "started" if the leader is to move the volume. Otherwise the order only records that a move is due."""


def settings_of(uuid: str) -> str:
    return SETTINGS_SUBJECT + uuid


def is_move_due(directives: Mapping[str, Directive], uuid: str, epoch: int) -> bool:
    directive = directives.get(settings_of(uuid), NO_DIRECTIVE)
    return directive.on and not directive.done and SettingsOrder.of(directive).epoch == epoch


def ordered_moves(directives: Mapping[str, Directive]) -> dict[str, SettingsOrder]:
    found = with_prefix(directives, SETTINGS_SUBJECT).items()
    return {uuid: order for uuid, each in found if not each.done and (order := SettingsOrder.of(each)).wanted}


def storage_of(uuid: str) -> str:
    return STORAGE_SUBJECT + uuid


def storage_order(directives: Mapping[str, Directive], uuid: str) -> StorageOrder | None:
    """Returns the last order for this volume."""
    directive = directives.get(storage_of(uuid), NO_DIRECTIVE)
    return StorageOrder.of(directive) if directive.on else None


def pending_orders(directives: Mapping[str, Directive]) -> dict[str, StorageOrder]:
    """Returns the orders that have not ended, by the UUIDs of their volumes."""
    found = with_prefix(directives, STORAGE_SUBJECT).items()
    return {uuid: StorageOrder.of(each) for uuid, each in found if each.on and not each.done}


def ordered_luns(directives: Mapping[str, Directive]) -> list[str]:
    return sorted({wwid for order in pending_orders(directives).values() for wwid in (*order.edit.new, *order.local)})
