"""What the stored directives order at one moment. Pure.

| Order       | Command                    | Ends                                                                    |
|-------------|----------------------------|-------------------------------------------------------------------------|
| maintenance | `maintenance on`           | with `maintenance off`, or at its deadline                              |
| drain       | `node drain NODE`          | with `node resume`                                                      |
| standby     | `node drain`               | with `node resume`, or when that node's hactld restarts                 |
| shutdown    | `reboot` on a host         | when the host has recovered, or at its deadline; it only marks problems |
| fence       | `fence`, also with power   | with `unfence`                                                          |
| power on    | `unfence --power-on`       | when it is done, or at its deadline                                     |
| off         | `node confirm-off`         | when the node returns, or may have returned (`node_fencing.py`)         |
| start, stop | `volume start` and `stop`  | when it is done; the label then keeps the state for a cold start        |
| removal     | `volume remove`            | when the volume is started or imported again                            |
| share       | `volume add NODE:DEVICE`   | with `volume remove`, `volume replace-lun` or `disk remove`             |
| change      | `replace-lun` and the like | when the label shows no change any more (`storage_orders.py`)           |
| settings    | `volume set` and `rename`  | when a node has taken the volume again (`storage_orders.py`)            |
| reboot      | `hactl cluster`            | when all hosts are back, or at its deadline (`reboot_order.py`)         |
| move        | `volume move`, an exercise | when it is done or has failed, or at its deadline                       |
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from hactl.config.directives import (
    MAINTENANCE,
    NO_DIRECTIVE,
    VOLUME_SUBJECT,
    Directive,
    DirectiveValue,
    drain_of,
    fence_of,
    placement_of,
    with_prefix,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence(DirectiveValue):
    power: bool = False
    """A fence also switches the node off, and its withdrawal switches the node on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyOrder(DirectiveValue):
    boot: str = ""
    """It lasts as long as this run of hactld."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfirmedOff(DirectiveValue):
    """`NodeView.generation` and `NodeView.last_life` of a node when it was confirmed to be off."""

    generation: int = 0
    life: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeOrder(DirectiveValue):
    """A start, stop or planned move."""

    wanted: str = ""
    """The state that the volume is to have: "started" or "stopped"."""
    label_seq: int = 0
    """The sequence number of the volume's label when the order was given, or when it was done."""
    source: str = ""
    target: str = ""
    cause: str = ""
    unhurried: bool = False
    """These four describe a planned move. An unhurried one may wait for idle lock holders."""
    removed: str | None = None
    """The last name of a removed volume. It is noted in the last stop, so that starting or importing ends it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Orders:
    """Build it with `orders_in_force`."""

    directives: Mapping[str, Directive] = field(default_factory=dict)
    numbers: Mapping[str, int] = field(default_factory=dict)
    """The number of each node, by its name."""
    now_unix_ms: int = 0
    maintenance: bool = False
    drained: frozenset[str] = frozenset()
    fenced: frozenset[str] = frozenset()

    def __getitem__(self, subject: str) -> Directive:
        return self.directives.get(subject, NO_DIRECTIVE)

    def about(self, subject_of: Callable[[int], str], name: str) -> Directive:
        return self[subject_of(self.numbers[name])] if name in self.numbers else NO_DIRECTIVE

    def to_switch_on(self, name: str) -> bool:
        fence = self.about(fence_of, name)
        return Fence.of(fence).power and not (fence.on or fence.done or fence.expired(self.now_unix_ms))

    def pending(self, uuid: str) -> VolumeOrder | None:
        """Returns the start, stop or move of this volume that has not been carried out yet."""
        order = VolumeOrder.of(directive := self[placement_of(uuid)])
        return order if order.wanted and directive.in_force(self.now_unix_ms) and not directive.done else None

    def wanted(self, uuid: str, label_seq: int) -> str | None:
        """Returns the state that the last order gave the volume, or None if the label decides. A label that is not
        newer than the finished order never does, because a node may have read it before the order."""
        order = VolumeOrder.of(directive := self[placement_of(uuid)])
        outdated = label_seq > order.label_seq and self.pending(uuid) is None
        return order.wanted if directive.on and order.wanted and not outdated else None


def orders_in_force(directives: Mapping[str, Directive], numbers: Mapping[str, int], now_unix_ms: int) -> Orders:
    def nodes(subject_of: Callable[[int], str]) -> frozenset[str]:
        known = numbers.items() if directives else ()
        return frozenset(name for name, number in known if directives.get(subject_of(number), NO_DIRECTIVE).on)

    return Orders(
        directives=directives,
        numbers=numbers,
        now_unix_ms=now_unix_ms,
        maintenance=directives.get(MAINTENANCE, NO_DIRECTIVE).in_force(now_unix_ms),
        drained=nodes(drain_of),
        fenced=nodes(fence_of),
    )


def removal(placement: Directive, name: str) -> Directive:
    return replace(placement, on=True, value=replace(VolumeOrder.of(placement), removed=name).encode())


def removed_volumes(directives: Mapping[str, Directive]) -> dict[str, str]:
    """Returns their last names by UUID."""
    orders = ((uuid, VolumeOrder.of(each)) for uuid, each in with_prefix(directives, VOLUME_SUBJECT).items())
    return {uuid: order.removed for uuid, order in orders if order.removed is not None}
