"""Finds hosts that use the same NFSv4 client identity, as cloned machines do (pure).

nfsd keeps one confirmed client per identity. It takes a second host for the first one after a reboot, and discards the
first one's state (RFC 8881, 18.35.4, case 5). That host then introduces itself again, so the two keep replacing each
other. nfsd shows the address from which a client introduced itself, so the identity alternates between addresses.

A client that reboots keeps its address or gets a new one once. One that changes its address while it runs, or that uses
several (trunking), does not introduce itself again. Only a repeated return to an earlier address counts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

RETURNS = 2
_CHANGES_MAX = 32


class _AddressChange(NamedTuple):
    at_s: float
    old: str
    new: str


class CloneWatch:
    """Lives as long as one nfsd. `window_s` must span several NFS leases, because idle hosts take turns only when they
    renew theirs."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._addresses: Mapping[bytes, str] = {}
        self._changes: dict[bytes, list[_AddressChange]] = {}

    def observe(self, addresses: Mapping[bytes, str], now_s: float) -> None:
        """Takes the address of each confirmed client."""
        self._changes = {
            name: recent
            for name, changes in self._changes.items()
            if (recent := [change for change in changes[-_CHANGES_MAX:] if now_s - change.at_s < self._window_s])
        }
        for name, address in addresses.items():
            # An identity can be missing from one list, if it was replaced while the list was read.
            changes = self._changes.get(name)
            if (before := changes[-1].new if changes else self._addresses.get(name, address)) != address:
                self._changes.setdefault(name, []).append(_AddressChange(now_s, before, address))
        self._addresses = addresses

    def cloned(self) -> dict[bytes, tuple[str, ...]]:
        """Returns the addresses of each identity that several hosts use."""
        found = {}
        for name, changes in self._changes.items():
            visits = [changes[0].old, *(change.new for change in changes)]
            if len(visits) - len(set(visits)) >= RETURNS:
                found[name] = tuple(sorted(set(visits)))
        return found
