"""Chooses the `handle_generation` of a label. Another one makes the file handles of all clients stale.

A generation is random rather than counted, because a label that went back in time does not know the later ones.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable
from dataclasses import replace

from fencing.label import Label
from fs.mount.thin.catalog import RESTORE, Catalog

_BYTES = 6
"""Programs that read JSON numbers as doubles get them right."""


def new_generation() -> int:
    return secrets.randbits(8 * _BYTES) or 1


def with_orders(label: Label, orders: tuple[str, ...], catalog: Catalog | None, *, may_renew: bool = False) -> Label:
    """Returns the label with other snapshot orders. A pending restore changes the generation in a reversible way, so
    that clients keep their mounts if it is cancelled. Generation 0 is left only with `may_renew`."""

    def mask(stored: Iterable[str]) -> int:
        restores = [order.stored for order in catalog.pending(stored) if order.verb == RESTORE] if catalog else []
        digest = hashlib.sha256(f"{label.volume_uuid} {restores}".encode()).digest()
        return int.from_bytes(digest[:_BYTES]) if restores else 0

    generation = label.handle_generation and label.handle_generation ^ mask(label.snapshot_orders)
    if label.handle_generation or may_renew:
        generation ^= mask(orders)
    return replace(label, snapshot_orders=orders, handle_generation=generation)
