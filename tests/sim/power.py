"""A fence agent that switches the power of simulated hosts. It stands in for the agent's process only, so the shipped
code runs `status`, `off` and `status` as it does with a real one."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

from hactl.cluster._fence_agent import NEEDED, STATUS, AgentRun
from nodewatch.config.options import Agent

if TYPE_CHECKING:
    from .cluster import Cluster

METADATA = "<actions>" + "".join(f'<action name="{name}"/>' for name in sorted(NEEDED)) + "</actions>"


class FenceAgents:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._dice = random.Random(f"agents {cluster.world.seed}")
        self.failure_rate = 0.0
        """The probability that a run fails or hangs. Half of those runs switch the power all the same."""
        self._began_at: dict[tuple[str, str], float] = {}
        """When a node last began to read the power of another. Each attempt to switch it begins so."""

    async def execute(self, agent: Agent, text: str) -> AgentRun:
        action = text.rpartition("action=")[2].strip()
        if action == "metadata":
            return AgentRun(status=0, output=METADATA, error="")
        cluster, dice, caller = self._cluster, self._dice, self._world.current.host
        target = cluster.hosts[cluster.numbers[agent.node]]
        if action == "status":
            self._began_at[caller.name, target.name] = self._world.now
        fails = dice.random() < self.failure_rate
        await asyncio.sleep(dice.uniform(0.02, 0.25))
        if action != "status" and (not fails or dice.random() < 0.5):
            self._world.note("***", f"the fence agent of {caller.name} switches {target.name} {action}")
            if action == "on":
                self._world.after(0, target.switch_on)
            else:
                cluster.observers.switching_off(target, self._began_at[caller.name, target.name])
                self._world.after(0, target.switch_off)
        status = STATUS["off" if target.switched_off else "on"] if action == "status" else 0
        if fails and dice.random() < 0.5:
            await asyncio.sleep(agent.timeout_s)
            return AgentRun(status=None, output="", error=f"no answer in {agent.timeout_s} s, killed")
        await asyncio.sleep(dice.uniform(0.001, 0.05))
        return AgentRun(status=1 if fails else status, output="", error="cannot connect to the BMC" if fails else "")
