"""Finds out whether the nodes that a majority revoked have stopped: is their power off, has their watchdog reset them?

Runs on the leader, by the rules of `levels.py`. What was proved counts until the node is restored. The next leader does
not learn it: it runs the agent again, and waits for the watchdog from the start. An administrator's confirmation cannot
be repeated in that way, so it is a directive.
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
from hactl.config.directives import Directive, power_off_of
from hactl.config.orders import ConfirmedOff
from hactl.errors import RequestRefused
from nodewatch.config.options import Agent, Fencing
from nodewatch.ipc.view import NodeView

_log = logging.getLogger(__name__)

RETRY_MS = 10_000
"""After which an agent that failed is run again."""
GONE_MS = 5000
"""A node that is still heard so long after its agent reported "off" was not switched off."""
BOOT_MS = 30_000
"""How long after its node watch a node's hactld may start. Another power-off before that would recur at every boot."""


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
    boots_until_ms: int = 0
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
    _switching_on: set[str] = field(default_factory=set)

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
                    lost.power, lost.text, lost.boots_until_ms = Power.UNTRIED, "", seen_ms + BOOT_MS
                    _log.info("fencing: %s has power again", name)

    def _forget(self, name: str) -> None:
        lost = self.revoked.pop(name, None)
        if lost is not None and lost.task is not None:
            lost.task.cancel()

    def close(self) -> None:
        for name in list(self.revoked):
            self._forget(name)

    def require_level(self, name: str, level: str) -> None:
        """Raises RequestRefused unless this level can be used on the node. "" stands for the configured levels."""
        if level == Level.POWER and self.config.agent(name) is None:
            raise RequestRefused(f"{name} has no [[fencing.agent]] in hactl.toml, so its power cannot be switched")
        if level == Level.WATCHDOG and self.reset_after_ms is None:
            raise RequestRefused('"watchdog" is not in [fencing] levels, so nodes do not reset themselves')
        if level not in ("", *Level):
            raise RequestRefused(f"there is no level {level!r}; the levels are {', '.join(Level)}")

    def switch_on(self, name: str, done: Callable[[], object]) -> None:
        """Runs the node's agent, unless it is running or has just failed. Calls `done` when it has confirmed "on"."""
        agent, lost = self.config.agent(name), self.revoked.get(name)
        if agent is not None and name not in self._switching_on and (lost is None or lost.power is not Power.RUNNING):
            self._switching_on.add(name)
            self.background.start(self._switch_on(agent, done))

    async def _switch_on(self, agent: Agent, done: Callable[[], object]) -> None:
        try:
            _log.info("fencing: node=%s %s", agent.node, await _fence_agent.switch(agent, "on"))
            done()
        except Exception as failed:
            _log.warning("fencing: node=%s power-on was not confirmed: %s", agent.node, failed)
            await asyncio.sleep(RETRY_MS / 1000)
        self._switching_on.discard(agent.node)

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
        booting = alive and now_ms < lost.boots_until_ms
        return Proof(power=power, tries=tries, text=text, reset_in_ms=reset_in_ms, booting=booting)

    def add_proofs(self, facts: ClusterFacts) -> ClusterFacts:
        """The facts, with what is configured and proved."""

        def proved(name: str, node: MemberFacts) -> MemberFacts:
            proof, word = self.proof(name, alive=node.alive), facts.orders.about(power_off_of, name)
            if _still_off(word, node, facts.term):
                proof = replace(proof, power=Power.OFF, text=f"confirmed by {word.by}")
            return replace(node, proof=proof)

        return replace(
            facts,
            levels=tuple(map(Level, self.config.levels)),
            distrust=frozenset(self.config.distrust),
            nodes={name: proved(name, node) if name in self.revoked else node for name, node in facts.nodes.items()},
        )

    def status(self, facts: ClusterFacts) -> dict[str, dict[str, str]]:
        """Of each revoked node (`levels.status`)."""
        return {name: levels.status(node.proof) for name, node in facts.nodes.items() if name in self.revoked}


def _still_off(word: Directive, node: MemberFacts, term: int) -> bool:
    """An administrator's word counts like an agent's "off", as long as the node cannot have run since.

    The leader that got the word knows that itself, and withdraws the word when the node returns. A later leader may
    have missed both, so it needs node watch's proof."""
    then = ConfirmedOff.of(word)
    unchanged = then.generation == node.generation if word.term == term else 0 < then.life == node.last_life
    return word.on and unchanged and node.lease_ended and not node.alive
