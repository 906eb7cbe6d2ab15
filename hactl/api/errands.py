"""Work that a command on another node needs done on this one, because only this node has the network or the disks."""

from __future__ import annotations

import asyncio
import ipaddress
import subprocess
import sys
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from fs.address._floating_ip import host_interfaces, who_has
from hactl.api.routing import Router
from hactl.errors import HaError
from hactl.protocol.handling import handler
from hactl.protocol.volumes import RECORD_STOP_S, NodeNetworks, ProbeAddress, ProbeFromNode, WriteStop

HACTL = (sys.executable, "-P", "-m", "hactl.cli.main")


@dataclass(slots=True, kw_only=True)
class Errands:
    """All methods run on the event loop, and raise HaError or OSError. `config` is the path of hactl.toml."""

    router: Router
    config: Path
    hactl: Sequence[str] = HACTL
    _probing: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "address-probe"))

    @handler
    async def probe_from_all(self, request: ProbeAddress) -> dict[str, NodeNetworks]:
        nodes = self.router.node.config.cluster.nodes
        found = await asyncio.gather(*(self._networks(node.name, request.address) for node in nodes))
        return {
            node.name: replace(networks, heartbeat_addresses=node.addresses)
            for node, networks in zip(nodes, found, strict=True)
        }

    async def _networks(self, name: str, address: str) -> NodeNetworks:
        seen = self.router.node.view.nodes.get(name)
        if seen is not None and seen.state == "alive" and name not in self.router.node.config.votes_only:
            with suppress(HaError):
                return await self.router.ask(ProbeFromNode(node=name, address=address))
        return NodeNetworks(answered=False)

    @handler
    async def probe(self, request: ProbeFromNode) -> NodeNetworks:
        return await asyncio.get_running_loop().run_in_executor(self._probing, _probe, request.address)

    @handler
    async def record_stop(self, request: WriteStop) -> None:
        await self._run("record-stop", *["--force"] * request.force, "--", request.volume)

    async def test_luns(self, wwids: Sequence[str], accepted_risk: str) -> None:
        """Tests the reservation commands of LUNs that are to join a volume."""
        await self._run("test-luns", f"--accepted={accepted_risk}", "--", *wwids)

    async def _run(self, command: str, *arguments: str) -> None:
        """A disk may block the work indefinitely, and it must not act after its caller has given up."""
        words = ["volume", command, "--config", str(self.config), *arguments]
        process = await asyncio.create_subprocess_exec(*self.hactl, *words, stdin=DEVNULL, stdout=DEVNULL, stderr=PIPE)
        try:
            _, errors = await asyncio.wait_for(process.communicate(), RECORD_STOP_S)
        except TimeoutError:
            process.kill()
            raise HaError(f"the disks did not answer within {RECORD_STOP_S:g} s") from None
        if process.returncode:
            last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise HaError(last_line.removeprefix("hactl: ") or f"hactl ended with status {process.returncode}")


async def systemctl(*words: str) -> None:
    await asyncio.to_thread(subprocess.run, ["systemctl", "--no-block", *words], stdin=DEVNULL, check=True, timeout=60)


def _probe(address: str) -> NodeNetworks:
    try:
        wanted = ipaddress.ip_interface(address)
    except ValueError as error:
        raise HaError(str(error)) from error
    own = host_interfaces()
    usable = {name: each.addresses for name, each in own.items() if each.usable}
    answered_by, probed = None, False
    for link, addresses in usable.items():
        if any(wanted.ip in each.network or each.ip in wanted.network for each in addresses):
            with suppress(OSError):  # The interface is down. The command reports it if no node could probe.
                answered_by, probed = answered_by or who_has(wanted.ip, link), True
    return NodeNetworks(
        addresses=tuple(str(address) for each in own.values() for address in each.addresses),
        usable={name: tuple(map(str, addresses)) for name, addresses in usable.items()},
        probed=probed,
        answered_by=answered_by,
    )
