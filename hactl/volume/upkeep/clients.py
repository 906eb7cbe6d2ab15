"""The NFS clients of the volumes that this node serves: lists them, and evicts those that died.

A client that is silent may be cut off and alive. Its applications then go on under the locks that it holds, and another
client that gets these locks writes at the same time. That a host answers neither ping, ARP nor TCP does not show that
it is dead. Two things do: the word of an administrator (`hactl client evict`), and its power, read back as off
(`[[fencing.client]]`).

Rules:
- What is shown dead at some moment is only what the client had before that. It may have booted since, and be back under
  its old name: so nothing is evicted that was heard after that moment (`silent_s`).
- An agent that reports a client as off while that is heard reads another host. It proves nothing until it was right
  about this one. (Only the node that serves the client can find that out.)
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from fs.nfs.clients import ClientRow, ClientState
from hactl.cluster import _fence_agent
from hactl.errors import HaError, RequestRefused
from hactl.protocol.handling import handler
from hactl.protocol.phases import VolumePhase
from hactl.protocol.volumes import EvictClient, GetClients
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine.state import SERVED
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.options import Agent

_log = logging.getLogger(__name__)

LOOK_EVERY_S = 0.3
ASK_AGAIN_S = 10.0
"""After the power of a suspect was found on, or not known."""
CHECK_S = 600.0
"""How often the agents of clients that are heard are tried."""
_WITH_CLIENTS = SERVED | {VolumePhase.WAITING, VolumePhase.VERIFYING, VolumePhase.OPENING}
_SUSPECT = (ClientState.AWAITED, ClientState.EXPIRED)


@dataclass(slots=True, kw_only=True)
class Clients:
    volumes: Mapping[str, LocalVolume]
    served: Callable[[str], LocalVolume]
    """Raises RequestRefused unless this node serves the volume."""
    _ask_again_s: dict[tuple[str, bool], float] = field(default_factory=dict)
    """By address, and whether it was a suspect."""
    _wrong: set[str] = field(default_factory=set)
    """Clients whose agent reads another host."""

    @handler
    async def carry_out(self, request: GetClients | EvictClient) -> dict[str, list[ClientRow]]:
        volume = self.served(request.volume)
        if isinstance(request, EvictClient) and not await self._evict(
            volume, request.client, request.silent_s, "evicted by command"
        ):
            raise RequestRefused("that client has just sent a request, so it is alive. Nothing was changed")
        return {"clients": await self._list(volume)}

    async def _list(self, volume: LocalVolume) -> list[ClientRow]:
        return await volume.runtime.executor.on_service(lambda service: service.nfs.clients.rows())

    async def _evict(self, volume: LocalVolume, client: str, silent_s: float, why: str) -> bool:
        name = client.encode("latin-1")
        done = await volume.runtime.executor.on_service(lambda service: service.nfs.clients.evict(name, silent_s))
        if done:
            _log.info("volume=%s client %r is dead, %s: its locks were released", volume.label.volume, client, why)
        return done

    async def find_dead(self) -> None:
        """Evicts clients that are awaited or have expired, if their power is off, and tries the agents of others."""
        for volume in list(self.volumes.values()):
            if volume.runtime.machine.phase in _WITH_CLIENTS:
                for row in await self._list(volume):
                    if row.address is not None and row.state in (*_SUSPECT, ClientState.ACTIVE):
                        self._ask_for_power(volume, row, row.address)

    def _ask_for_power(self, volume: LocalVolume, row: ClientRow, address: str) -> None:
        """Its agent may take long, and others must not wait for that."""
        agent, now_s = agents(volume.node.config.cluster).get(address), time.monotonic()
        asked = address, row.state in _SUSPECT
        if agent is not None and now_s >= self._ask_again_s.get(asked, 0.0):
            self._ask_again_s[asked] = now_s + agent.timeout_s + (ASK_AGAIN_S if row.state in _SUSPECT else CHECK_S)
            volume.node.background.start(self._look_at_power(volume, row, address, agent))

    async def _look_at_power(self, volume: LocalVolume, row: ClientRow, address: str, agent: Agent) -> None:
        began_s = time.monotonic()
        with volume.node.background.attempt(f"reading the power state of client {address}"):
            off = await _fence_agent.is_off(agent)
            if row.state not in _SUSPECT:
                (self._wrong.add if off else self._wrong.discard)(address)
            if off and address in self._wrong:
                raise HaError(f"{agent.agent} reports off, but the client is active; it may read another host")
            if off:
                silent_s = time.monotonic() - began_s
                await self._evict(volume, row.id, silent_s, f"because {agent.agent} reports that its power is off")


def agents(cluster: ClusterConfig) -> dict[str, Agent]:
    """By the address of the host whose power they switch: those of clients, and of nodes, which may be clients."""
    of_nodes = {
        address: agent
        for node in cluster.nodes
        if (agent := cluster.fencing.agent(node.name)) is not None
        for address in node.addresses
    }
    return {**of_nodes, **{agent.node: agent for agent in cluster.fencing.clients}}
