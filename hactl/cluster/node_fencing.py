"""Finds out whether the nodes that a majority revoked have stopped: is their power off, has their watchdog reset them?

Runs on the leader, by the rules of `levels.py`. What was proved counts until the node is restored. The next leader does
not learn it: it runs the agent again, and waits for the watchdog from the start.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from hactl.background import Background
from hactl.cluster import _fence_agent, levels
from hactl.cluster.levels import NO_PROOF, Level, Power, Proof
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.errors import RequestRefused
from nodewatch.config.options import Agent, Fencing
from nodewatch.ipc.view import NodeView

_log = logging.getLogger(__name__)

RETRY_MS = 10_000
"""After which an agent that failed is run again."""
GONE_MS = 5000
"""A node that is still heard so long after its agent reported "off" was not switched off."""


@dataclass(slots=True)
class RevokedNode:
    lease_over_ms: int
    """When its last lease must have ended, by this node's clock: each view gives a safe time, so the earliest
    counts."""
    power: Power = Power.UNTRIED
    tries: int = 0
    ended_ms: int = 0
    """When its agent last ended."""
    text: str = ""
    generation: int = 0
    """The newest life of the node that was heard."""
    generation_off: int = 0
    """The life that the agent was run against."""
    task: asyncio.Task[None] | None = None


@dataclass(slots=True)
class Fencer:
    """`reset_after_ms`: None = the watchdog is no level."""

    config: Fencing
    reset_after_ms: int | None
    now_ms: Callable[[], int]
    background: Background
    changed: Callable[[], None]
    revoked: dict[str, RevokedNode] = field(default_factory=dict)
    _requested: set[str] = field(default_factory=set)
    """Nodes that an administrator wants switched off."""

    def observe(self, nodes: Mapping[str, NodeView], seen_ms: int) -> None:
        """A view of node watch that came at `seen_ms`."""
        for name, node in nodes.items():
            if not node.revoked:
                self._forget(name)
            elif node.confirmed and node.safe_in_ms is not None:
                over_ms = seen_ms + node.safe_in_ms
                lost = self.revoked.setdefault(name, RevokedNode(lease_over_ms=over_ms))
                lost.lease_over_ms = min(lost.lease_over_ms, over_ms)
                lost.generation = max(lost.generation, node.generation)
                if lost.power is Power.OFF and lost.generation > lost.generation_off:
                    lost.power, lost.text = Power.UNTRIED, ""
                    _log.info("fencing: %s has power again", name)
                if name in self._requested:
                    self.switch_off([name])

    def _forget(self, name: str) -> None:
        lost = self.revoked.pop(name, None)
        if lost is not None and lost.task is not None:
            lost.task.cancel()

    def close(self) -> None:
        for name in list(self.revoked):
            self._forget(name)

    def fence(self, name: str, level: str) -> None:
        """An administrator wants the node fenced by this level ("": by the configured ones, as needed). Its agent is
        run as soon as a majority has revoked it. Raises RequestRefused."""
        if level == Level.POWER:
            self._agent(name)
            self._requested.add(name)
        elif level == Level.WATCHDOG and self.reset_after_ms is None:
            raise RequestRefused('"watchdog" is not in [fencing] levels, so nodes do not reset themselves')
        elif level not in ("", *Level):
            raise RequestRefused(f"there is no level {level!r}; the levels are {', '.join(Level)}")

    def confirm_off(self, name: str, node: MemberFacts, by: str) -> bool:
        """An administrator's word counts like an agent's "off". Returns False if that was known. Raises RequestRefused
        before the node lease has ended, so that a mistake cannot shorten the wait for it."""
        lost = self.revoked.get(name)
        if node.alive:
            raise RequestRefused(f"{name} is not off: it still sends heartbeats. Nothing was changed")
        if lost is None or self.now_ms() < lost.lease_over_ms:
            raise RequestRefused(f"the node lease of {name} may not have ended yet; try again in a few seconds")
        if lost.power is Power.OFF:
            return False
        if lost.task is not None:
            lost.task.cancel()
        lost.power, lost.generation_off, lost.text = Power.OFF, lost.generation, f"confirmed by {by}"
        _log.warning("fencing: node=%s level=power off, %s", name, lost.text)
        self.changed()
        return True

    def unfence(self, name: str, *, power_on: bool = False) -> None:
        """The node need not be off any longer; with `power_on`, its agent switches it on. Raises RequestRefused."""
        agent = self._agent(name) if power_on else None
        self._requested.discard(name)
        if agent is not None:
            self.background.start(self._switch_on(agent))

    async def _switch_on(self, agent: Agent) -> None:
        try:
            result = await _fence_agent.switch(agent, "on")
        except Exception as failed:
            result = f"power-on was not confirmed: {failed}"
        _log.info("fencing: node=%s %s", agent.node, result)

    def _agent(self, name: str) -> Agent:
        agent = self.config.agent(name)
        if agent is None:
            raise RequestRefused(f"{name} has no [[fencing.agent]] in hactl.toml, so its power cannot be switched")
        return agent

    def switch_off(self, names: Iterable[str]) -> None:
        """Run the agents of these nodes, unless they ran. Does nothing to a node that no majority revoked (L5)."""
        for name in names:
            lost, agent = self.revoked.get(name), self.config.agent(name)
            if lost is None or agent is None:
                continue
            again = lost.power is Power.FAILED and self.now_ms() - lost.ended_ms >= RETRY_MS
            if lost.power is Power.UNTRIED or again:
                _log.info("fencing: node=%s level=power agent=%s started", name, agent.agent)
                lost.power, lost.generation_off = Power.RUNNING, lost.generation
                lost.task = asyncio.get_running_loop().create_task(self._switch_off(lost, agent))

    async def _switch_off(self, lost: RevokedNode, agent: Agent) -> None:
        began_ms = self.now_ms()
        try:
            lost.text = await _fence_agent.switch(agent, "off")
            lost.power = Power.OFF
        except Exception as failed:  # whatever it was: nothing is proved
            lost.text, lost.power = str(failed) or repr(failed), Power.FAILED
            lost.tries += 1
        lost.ended_ms = self.now_ms()
        took_ms = lost.ended_ms - began_ms
        _log.info("fencing: node=%s level=power %s after %s ms: %s", agent.node, lost.power, took_ms, lost.text)
        self.changed()

    async def check_agents(self) -> None:
        """Before they are needed."""
        for agent in (*self.config.agents, *self.config.clients):
            with self.background.attempt(f"checking the fence agent of {agent.node}"):
                await _fence_agent.check(agent)

    def proof(self, name: str, *, alive: bool) -> Proof:
        """A node that is still heard (`alive`) is not off, whatever its agent reported."""
        lost, now_ms = self.revoked.get(name), self.now_ms()
        if lost is None:
            return NO_PROOF
        power, tries, text = lost.power, lost.tries, lost.text
        if power is Power.OFF and alive:
            wrong_host = now_ms - lost.ended_ms >= GONE_MS
            power, tries = (Power.FAILED, tries + 1) if wrong_host else (Power.RUNNING, tries)
            text = "its agent reports off, but it still sends heartbeats; the agent may control another host"
        after_ms = self.reset_after_ms
        reset_in_ms = None if after_ms is None else max(0, lost.lease_over_ms + after_ms - now_ms)
        return Proof(power=power, tries=tries, text=text, reset_in_ms=reset_in_ms)

    def add_proofs(self, facts: ClusterFacts) -> ClusterFacts:
        """The facts, with what is configured and proved."""
        return replace(
            facts,
            levels=tuple(map(Level, self.config.levels)),
            distrust=frozenset(self.config.distrust),
            nodes={
                name: replace(node, proof=self.proof(name, alive=node.alive)) if name in self.revoked else node
                for name, node in facts.nodes.items()
            },
        )

    def status(self, facts: ClusterFacts) -> dict[str, dict[str, str]]:
        """Of each revoked node (`levels.status`)."""
        return {name: levels.status(node.proof) for name, node in facts.nodes.items() if name in self.revoked}
