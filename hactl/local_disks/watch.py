"""Repeats the checks of this node's storage paths and devices, and runs the path test for commands.

A session that works proves little, because a firewall that was loaded after the login lets it live.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import logging
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field

from fs.address._floating_ip import address_fault, host_interfaces, probe_tcp_path
from hactl.background import in_pool
from hactl.config.local_disks import PORT, LocalDisk
from hactl.errors import RequestRefused
from hactl.local_disks._devices import DeviceCheck
from hactl.local_disks.paths import OPEN_PORT, TEST_PATHS, PortalFacts, judge_path
from hactl.local_disks.plan import used_disks

_log = logging.getLogger(__name__)

CHECK_DISKS_S = 10.0
LISTEN_S = 45.0
"""A test port closes after this time if the command that opened it was interrupted."""

Portal = tuple[str, str]
"""A node and the address on which it shares disks."""


@dataclass(slots=True, kw_only=True)
class LocalDiskWatch:
    """All methods run on the event loop."""

    me: str
    disks: Callable[[], Collection[LocalDisk]]
    admit: Callable[[Collection[str]], Awaitable[None]]
    """Lets these addresses connect to this host's disks for a while."""
    should_answer: Callable[[LocalDisk], bool]
    """Whether another node's disk should be reachable. If its node is down or reports a fault, that is the cause."""
    data_bytes: Callable[[], Mapping[str, int]]
    """Returns the size of the volume on each disk, by WWID."""
    changed: Callable[[], None]
    _path_troubles: dict[str, str] = field(default_factory=dict)
    _device_troubles: dict[str, str] = field(default_factory=dict)
    _suspects: Collection[str] = ()
    _devices: DeviceCheck = field(default_factory=DeviceCheck)
    _listeners: dict[str, socket.socket] = field(default_factory=dict)

    @property
    def troubles(self) -> dict[str, str]:
        """What is wrong and what to do, by WWID."""
        return self._device_troubles | self._path_troubles

    async def check_paths(self) -> None:
        """A path is reported when it has failed twice in a row, so that a pause or a restart raises no alarm."""
        paths = await self._examine(_portals(self._expected()))
        findings = {(path.node, path.address): judge_path(self.me, path) for path in paths}
        failed = {
            disk.wwid: f"{finding.says}; {finding.to_do}"
            for disk in self._expected()
            if (finding := findings.get((disk.node, disk.address))) and finding.broken
        }
        self._update(self._path_troubles, {wwid: text for wwid, text in failed.items() if wwid in self._suspects})
        self._suspects = failed.keys()

    async def check_devices(self) -> None:
        sizes = self.data_bytes()
        legs = {disk.wwid: sizes.get(disk.wwid, 0) for disk in self.disks() if disk.node == self.me and disk.leg}
        found = await in_pool(self._devices.troubles, legs) if legs else {}
        self._update(self._device_troubles, found)

    def _update(self, troubles: dict[str, str], found: dict[str, str]) -> None:
        if found != troubles:
            for wwid, text in found.items() - troubles.items():
                _log.warning("local disk %s: %s", wwid, text)
            troubles.clear()
            troubles.update(found)
            self.changed()

    def _used(self) -> list[LocalDisk]:
        disks = self.disks()
        used = used_disks(
            disks, self.me, lambda: (own for link in host_interfaces().values() for own in link.addresses)
        )
        return [disk for disk in disks if disk.node == self.me or disk in used]

    def _expected(self) -> list[LocalDisk]:
        return [disk for disk in self._used() if disk.node == self.me or self.should_answer(disk)]

    async def _examine(self, portals: Collection[Portal]) -> list[PortalFacts]:
        def examine(node: str, address: str) -> PortalFacts:
            if node == self.me:
                return PortalFacts(node=node, address=address, own=True, link_fault=address_fault(address))
            return PortalFacts(node=node, address=address, **asdict(probe_tcp_path(address, PORT)))

        tests = [in_pool(examine, *portal) for portal in sorted(portals)]
        return list(await asyncio.gather(*tests)) if tests else []

    async def carry_out(self, action: str, addresses: Mapping[str, str]) -> dict[str, object]:
        """Raises HaError or OSError."""
        try:
            portals = {(node, str(ipaddress.ip_address(address))) for node, address in addresses.items()}
        except ValueError as error:
            raise RequestRefused(str(error)) from error
        if action == TEST_PATHS:
            paths = await self._examine(portals or _portals(self._used()))
            return {"paths": [asdict(path) for path in paths], "devices": self._device_troubles}
        if address := addresses.get(self.me):
            if listener := self._listeners.pop(address, None):
                listener.close()
            if action == OPEN_PORT:
                await self.admit([planned for _, planned in portals])
                self._listen(address)
        return {}

    def _listen(self, address: str) -> None:
        """Stands in for a target that does not exist yet, because a closed port looks like a rejecting firewall."""
        try:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            self._listeners[address] = listener = socket.create_server((address, PORT), family=family)
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):  # LIO listens, or the test will say why not.
                raise
        else:
            asyncio.get_running_loop().call_later(LISTEN_S, listener.close)


def _portals(disks: Collection[LocalDisk]) -> set[Portal]:
    return {(disk.node, disk.address) for disk in disks}
