"""Admits only the cluster's nodes to this host's port for local disks.

Routing decides from which of its addresses a node connects, so each node reports all of them.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address

from hactl.background import in_pool
from hactl.config.local_disks import PORT, LocalDisk
from hactl.config.settings import Config
from hactl.local_disks import _port_filter
from hactl.local_disks.plan import LOOPBACK, Interface

_log = logging.getLogger(__name__)

REPORTED_MAX = 64
EXPECTED_S = 60.0
"""A command has this long to share disks at the addresses that it has tested."""


def reported(own: Iterable[Interface]) -> tuple[str, ...]:
    """A host with very many addresses is still admitted at those of its heartbeats and its disks."""
    usable = (str(each.ip) for each in own if not (each.ip.is_loopback or each.ip.is_link_local))
    return tuple(sorted(set(usable))[:REPORTED_MAX])


@dataclass(slots=True)
class PortAdmission:
    """All methods run on the event loop."""

    _reported: dict[str, Collection[str] | None] = field(default_factory=dict)
    _expected_until_s: dict[str, float] = field(default_factory=dict)
    _applied: object = "unknown"
    _failure: str = ""
    _applying: asyncio.Lock = field(default_factory=asyncio.Lock)

    def on_report(self, node: str, addresses: Collection[str] | None) -> bool:
        """Returns whether they are new. A release that reports none may connect from any address."""
        before, self._reported[node] = self._reported.get(node, ()), addresses
        return before != addresses

    def expect(self, addresses: Iterable[str]) -> None:
        """A node reports a new address only after some seconds."""
        self._expected_until_s |= dict.fromkeys(addresses, time.monotonic() + EXPECTED_S)

    def admitted(self, config: Config, disks: Collection[LocalDisk]) -> set[IPv4Address | IPv6Address] | None:
        """Returns None if the port is to have no filter."""
        reports = [self._reported.get(node, ()) for node in config.numbers]
        if None in reports or all(disk.node != config.me for disk in disks):
            return None
        now_s = time.monotonic()
        texts = {LOOPBACK, *(address for address, until_s in self._expected_until_s.items() if now_s < until_s)}
        texts |= {address for node in config.cluster.nodes for address in node.addresses}
        texts |= {disk.address for disk in disks if disk.node}
        admitted = set[IPv4Address | IPv6Address]()
        for text in texts.union(*filter(None, reports)):
            with suppress(ValueError):
                admitted.add(ip_address(text))
        return admitted

    async def apply(self, config: Config, disks: Collection[LocalDisk]) -> None:
        """A failure is only logged, because the targets still demand CHAP."""
        async with self._applying:
            if (admitted := self.admitted(config, disks)) == self._applied:
                return
            try:
                await (in_pool(_port_filter.admit_only, admitted) if admitted else in_pool(_port_filter.admit_all))
            except OSError as error:
                if self._failure != str(error):
                    _log.warning("port %s cannot be limited to the nodes, so it needs a firewall: %s", PORT, error)
                self._failure = str(error)
            else:
                self._applied, self._failure = admitted, ""
