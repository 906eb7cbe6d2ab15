"""Asks a node whose hactld is silent to stop serving, when `cluster/placement/succession.py` says so."""

from __future__ import annotations

import asyncio
import logging

from hactl.cluster.members import serves_unattended
from hactl.cluster.placement.succession import Reliever
from hactl.node import Node
from nodewatch.liveness.daemon import RELIEF

_log = logging.getLogger(__name__)

AGAIN_S = 0.5


class ReliefDriver:
    def __init__(self, node: Node) -> None:
        self._node, self._reliever, self._is_asking = node, Reliever(), False

    def consider(self) -> None:
        """Must be called after each reaction of the node."""
        if self._due() and not self._is_asking:
            self._is_asking = True
            self._node.background.start(self._ask())

    def _due(self) -> list[str]:
        node = self._node
        others = (view for name, view in node.view.nodes.items() if name not in node.config.votes_only)
        is_any_silent = any(serves_unattended(view) and view.state == "alive" for view in others)
        return self._reliever.due(node.facts() if is_any_silent else None, node.responsiveness.worked_ms)

    async def _ask(self) -> None:
        """A stalled system disk may be what silenced the other hactld, and this node could then record no epoch."""
        node = self._node
        with node.background.attempt("relieving a node whose hactld is silent"):
            await node.state_check.check()
            node.report_now()
            for name in self._due():
                _log.info("node=%s has a silent hactld, and is asked to stop serving", name)
                node.nodewatch.send(name, RELIEF)
        await asyncio.sleep(AGAIN_S)
        self._is_asking = False
