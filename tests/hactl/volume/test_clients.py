"""Which clients are evicted, and by what proof."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from fs.nfs.clients import ClientRow
from hactl.background import Background
from hactl.cluster import _fence_agent
from hactl.errors import RequestRefused
from hactl.protocol.phases import VolumePhase
from hactl.protocol.volumes import EvictClient
from hactl.volume.upkeep import clients
from hactl.volume.upkeep.clients import Clients
from nodewatch.config.options import Agent
from nodewatch.config.parser import parse_config
from tests.hactl.volume.fake_service import FakeService
from tests.nodewatch.examples import GOOD

OFF, ON = "192.0.2.31", "192.0.2.32"


def row(address: str, state: str) -> ClientRow:
    return ClientRow(
        id=f"Linux NFSv4.2 {address}",
        name=address,
        address=address,
        nfs="4.2",
        opens=1,
        locks=1,
        silent_s=None,
        state=state,
    )


class Served:
    """A volume with these clients. `alive`: who sent something a moment ago."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *rows: ClientRow, alive: str = "") -> None:
        self.evicted: list[str] = []
        self.asked: list[str] = []
        self.rows, self._alive = rows, alive
        agents = tuple(Agent(node=address, agent="fence_ipmilan") for address in (OFF, ON))
        cluster = SimpleNamespace(nodes=(), fencing=SimpleNamespace(clients=agents))
        runtime = SimpleNamespace(machine=SimpleNamespace(phase=VolumePhase.RECLAIMING), executor=self)
        self.background = Background()
        node = SimpleNamespace(config=SimpleNamespace(cluster=cluster), background=self.background)
        self.volume: Any = SimpleNamespace(node=node, label=SimpleNamespace(volume="v1"), runtime=runtime)
        self._started: list[asyncio.Task[object]] = []
        monkeypatch.setattr(Background, "start", lambda _, work: self._started.append(asyncio.ensure_future(work)))
        self.clients = Clients(volumes={"v1": self.volume}, served=lambda name: self.volume)
        monkeypatch.setattr(_fence_agent, "is_off", self._is_off)

    async def on_service(self, call: Callable[[Any], Any]) -> Any:
        return call(FakeService(clients=SimpleNamespace(rows=lambda: list(self.rows), evict=self.evict)))

    def evict(self, name: bytes, silent_s: float) -> bool:
        if silent_s and name.decode().endswith(self._alive or "-"):
            return False
        self.evicted.append(name.decode())
        return True

    async def _is_off(self, agent: Agent) -> bool:
        self.asked.append(agent.node)
        await asyncio.sleep(0)
        return agent.node == OFF

    async def look(self, times: int = 1) -> None:
        for _ in range(times):
            await self.clients.find_dead()
            await asyncio.gather(*self._started)
            self._started.clear()


def test_only_a_client_whose_power_is_off_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    served = Served(monkeypatch, row(OFF, "awaited"), row(ON, "awaited"), row("192.0.2.33", "expired"))
    asyncio.run(served.look())
    assert (served.asked, served.evicted) == ([OFF, ON], [f"Linux NFSv4.2 {OFF}"])


def test_an_agent_that_reads_another_host_proves_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client was heard while it was "off". Now it is only idle, or slow."""
    served = Served(monkeypatch, row(OFF, "active"), row(ON, "idle"))
    asyncio.run(served.look())
    assert served.asked == [OFF] and "it may read another host" in served.background.problems()[0]
    served.rows = (row(OFF, "awaited"),)
    asyncio.run(served.look())
    assert served.asked == [OFF, OFF] and not served.evicted


def test_a_client_that_booted_since_its_power_was_off_keeps_what_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    served = Served(monkeypatch, row(OFF, "awaited"), alive=OFF)
    asyncio.run(served.look())
    assert served.asked and not served.evicted


def test_the_same_agent_is_not_run_again_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    served = Served(monkeypatch, row(ON, "awaited"))
    asyncio.run(served.look(times=3))
    assert served.asked == [ON]


def test_what_an_administrator_calls_dead_and_is_heard_meanwhile_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    served = Served(monkeypatch, row(ON, "idle"), alive=ON)
    wanted = EvictClient(volume="v1", client=f"Linux NFSv4.2 {ON}", silent_s=5)
    with pytest.raises(RequestRefused, match="it is alive"):
        asyncio.run(served.clients.carry_out(wanted))
    assert not served.evicted


def test_a_node_may_be_a_client_too() -> None:
    config = parse_config(GOOD + '[[fencing.agent]]\nnode = "n1"\nagent = "fence_ipmilan"\n')
    found = clients.agents(config)
    assert set(found) == set(config.nodes[0].addresses) and {agent.node for agent in found.values()} == {"n1"}
