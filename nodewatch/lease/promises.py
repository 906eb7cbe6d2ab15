"""What revokes a node's right to serve: promises to acknowledge it no more, and the leader's orders about them.

The leader orders REVOKE; every node that has the node overdue (every node at all, when the order is forced) promises,
puts the promise on stable storage, and reports it in its heartbeats. The revocation is confirmed by a majority of
promises that name the present order's mark; then it is forced, so that the others promise too. Marks grow with the
leader's term and never repeat.

    none --REVOKE--> promised --RESTORE (mark >= mine)--> none        hactld asked for it, the node shut its gates
                              --WITHDRAW (mark = my first)--> none    by the leader itself, while never confirmed

A promise outlives its leader. A new leader that sees one orders the revocation again under a mark of its own, forced,
because the old leader may have acted on it: only hactld may end it then. A promise under an older mark is not counted:
a recording of an earlier promise cannot confirm anything.

A later leader can prove that a node has held no lease since an earlier leader saw it revoked. Each promiser reports the
mark since which it has held its promise without a break. `unbroken` names a majority, and a mark v since which all its
members have. If both are the same on two occasions, no lease began between them. Such a lease needs the acknowledgement
of a member of that majority, which held a promise under a mark >= v on the first occasion. It acknowledges only after
a leader has restored that mark and the promise is gone from its disk. Every order that it obeys afterwards has a mark
> v, so it cannot report v on the second occasion. The mark alone would not suffice, because a member of another
majority may have obeyed a delayed order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from nodewatch.wire.heartbeat import OrderKind, RevocationOrder

_COUNT_BITS = 16


def make_mark(term: int, count: int) -> int:
    return term << _COUNT_BITS | count


@dataclass(frozen=True, slots=True, kw_only=True)
class Promise:
    """I acknowledge this node no more."""

    first: int
    """The mark under which I promised."""
    mark: int
    """The newest mark of the same revocation."""
    ref_ms: int
    """My clock when I last received a heartbeat that I may have acknowledged."""
    free: bool
    """That heartbeat said `gave up`: no lease rests on me."""


class Promises:
    """What this node promised, and which revocations it knows to be restored."""

    def __init__(self, stored: Iterable[tuple[int, int, int]], start_ms: int) -> None:
        """`stored`: (node, first, mark) from stable storage. When the process before this one last acknowledged the
        node is not known, so the promise counts from the start of this one: R5."""
        self.held = {node: Promise(first=first, mark=mark, ref_ms=start_ms, free=False) for node, first, mark in stored}
        self.restored: dict[int, int] = {}

    def obey(self, order: RevocationOrder, *, overdue: bool, ref_ms: int, free: bool) -> bool:
        """Follow the present leader's order about another node. True if what I hold changed."""
        node, held = order.number, self.held.get(order.number)
        match order.kind:
            case OrderKind.REVOKE if held is not None:
                if order.mark <= held.mark:
                    return False
                self.held[node] = replace(held, mark=order.mark)
                return True
            case OrderKind.REVOKE if overdue or order.forced:
                self.held[node] = Promise(first=order.mark, mark=order.mark, ref_ms=ref_ms, free=free)
                return True
            case OrderKind.RESTORE:
                self.learn_restored(node, order.mark)
                if held is not None and held.mark <= order.mark:
                    del self.held[node]
                    return True
            case OrderKind.WITHDRAW if held is not None and held.mark == order.mark:
                if held.first == order.mark:
                    del self.held[node]
                else:
                    self.held[node] = replace(held, mark=held.first)
                return True
        return False

    def learn_restored(self, node: int, mark: int) -> None:
        """Somebody knows that `mark` was restored. Ends nothing by itself: only a leader's order does."""
        if mark > self.restored.get(node, 0):
            self.restored[node] = mark


@dataclass(slots=True, kw_only=True, eq=False)
class StandingOrder:
    order: RevocationOrder
    """REVOKE or WITHDRAW."""
    ends: dict[int, int] = field(default_factory=dict)
    """Who promised -> my clock when no lease rests on that promiser any more."""
    firsts: dict[int, int] = field(default_factory=dict)
    """Who promised -> the mark since which it has held that promise, if that is older than this order."""
    accepted_ms: int | None = None
    """My clock when the node had accepted the revocation itself (R8)."""


@dataclass(slots=True, eq=False)
class RevocationTable:
    """The leader's orders of its present term, and who promised. A new term starts with an empty one."""

    term: int
    needed: int
    """Promises that make a majority."""
    _count: int = 0
    _orders: dict[int, StandingOrder] = field(default_factory=dict)
    _restored: dict[int, int] = field(default_factory=dict)
    """Node -> mark; these orders stand beside a later revocation for those who missed them."""

    def configure(self, needed: int, members: Collection[int]) -> None:
        """The configured nodes changed. Confirmed revocations may lack a promise now; they stay forced."""
        self.needed = needed
        self._orders = {node: order for node, order in self._orders.items() if node in members}
        self._restored = {node: mark for node, mark in self._restored.items() if node in members}
        for standing in self._orders.values():
            standing.ends = {by: end_ms for by, end_ms in standing.ends.items() if by in members}

    def settled(self) -> bool:
        """Is every revocation that stands confirmed?"""
        return all(self.revoked(node) is None or self.confirmed(node) for node in self._orders)

    def orders(self) -> tuple[RevocationOrder, ...]:
        """What the heartbeats carry. RESTORE comes first: a revocation that stands beside one is newer."""
        restored = tuple(RevocationOrder(node, OrderKind.RESTORE, 0, mark) for node, mark in self._restored.items())
        return restored + tuple(standing.order for standing in self._orders.values())

    def revoked(self, node: int) -> StandingOrder | None:
        standing = self._orders.get(node)
        return standing if standing is not None and standing.order.kind == OrderKind.REVOKE else None

    def revoke(self, node: int, *, forced: bool) -> None:
        """Order the revocation; when it stands already, only make it stronger."""
        standing = self.revoked(node)
        if standing is None:
            self._count += 1
            order = RevocationOrder(node, OrderKind.REVOKE, int(forced), make_mark(self.term, self._count))
            self._orders[node] = StandingOrder(order=order)
        elif forced and not standing.order.forced:
            standing.order = standing.order._replace(forced=1)

    def restore(self, node: int) -> None:
        """End the revocation. The caller made sure that the node shut its gates for it (R6)."""
        standing = self.revoked(node)
        if standing is not None:
            self._restored[node] = standing.order.mark
            del self._orders[node]

    def withdraw(self, node: int) -> bool:
        """End a revocation of this term that was never confirmed nor forced. False if it may not be withdrawn."""
        standing = self.revoked(node)
        if standing is None or standing.order.forced or self.confirmed(node):
            return False
        standing.order = standing.order._replace(kind=OrderKind.WITHDRAW)
        return True

    def promised(self, node: int, by: int, mark: int, end_ms: int) -> bool:
        """`by` promised under `mark`: no lease rests on it after `end_ms` of my clock. True if that confirmed the
        revocation."""
        standing = self.revoked(node)
        if standing is None or standing.order.mark != mark:
            return False
        before = self.confirmed(node)
        standing.ends[by] = min(end_ms, standing.ends.get(by, end_ms))
        if before or not self.confirmed(node):
            return False
        standing.order = standing.order._replace(forced=1)
        return True

    def note_first(self, node: int, by: int, mark: int, first: int) -> bool:
        """`by` has held its promise under `mark` since the mark `first`. Returns whether that is news."""
        standing = self.revoked(node)
        if standing is None or standing.order.mark != mark or first >= standing.firsts.get(by, mark):
            return False
        standing.firsts[by] = first
        return True

    def unbroken(self, node: int, *, without: int | None = None) -> tuple[int, frozenset[int]] | None:
        """Returns the majority with the oldest promises, after the mark since which all of them have been held."""
        standing = self.revoked(node)
        if standing is None:
            return None
        firsts = sorted((standing.firsts.get(by, standing.order.mark), by) for by in standing.ends if by != without)
        if len(firsts) < self.needed:
            return None
        return firsts[self.needed - 1][0], frozenset(by for _, by in firsts[: self.needed])

    def forget(self, by: int) -> None:
        """`by` lost its state (J1 of `rejoin.py`): its promises count only where they already confirmed a revocation,
        which it is ordered to promise again."""
        for node, standing in self._orders.items():
            if not self.confirmed(node):
                standing.ends.pop(by, None)
                standing.firsts.pop(by, None)

    def accepted(self, node: int, mark: int, now_ms: int) -> bool:
        """The node itself reports that it keeps its gates shut for the revocation `mark`. True if that confirmed it."""
        standing = self.revoked(node)
        if standing is None or mark < standing.order.mark or standing.accepted_ms is not None:
            return False
        before = self.confirmed(node)
        standing.accepted_ms = now_ms
        return not before

    def confirmed(self, node: int) -> bool:
        standing = self.revoked(node)
        return standing is not None and (standing.accepted_ms is not None or len(standing.ends) >= self.needed)

    def safe_at_ms(self, node: int) -> int | None:
        """My clock when the node's last lease must have ended: by the node's own report, or by the majority that gives
        the earliest proof."""
        standing = self.revoked(node)
        if standing is None or not self.confirmed(node):
            return None
        ends = sorted(standing.ends.values())
        promised = ends[self.needed - 1] if len(ends) >= self.needed else None
        return min(at_ms for at_ms in (promised, standing.accepted_ms) if at_ms is not None)

    def promisers(self, node: int) -> list[int]:
        """Who confirmed the revocation, or will: the node itself among them, if it accepted it."""
        standing = self.revoked(node)
        if standing is None:
            return []
        return sorted({*standing.ends, *([node] if standing.accepted_ms is not None else [])})

    def inherit(self, node: int, mark: int, restored: int) -> bool:
        """Somebody holds a promise under `mark`; `restored` = the highest mark of that node known to be restored.

        True if this leader must revoke the node: no order speaks of that promise, so an earlier leader's revocation
        still stands. What was restored is ordered once more, for those who missed it."""
        if mark <= restored:
            if mark > self._restored.get(node, 0):
                self._restored[node] = restored
            return False
        standing = self._orders.get(node)
        if standing is None:
            return mark > self._restored.get(node, 0)
        return standing.order.kind == OrderKind.WITHDRAW and mark < standing.order.mark
