"""Takes each request to the node that its class names, and to its handler there.

A command may run on any node. Its hactld records the command in the history, and passes the reply back as JSON.
"""

from __future__ import annotations

import uuid
from dataclasses import dataclass, field
from typing import Any, TypeVar

from hactl.api.directives import await_stored
from hactl.cluster.history.store import COMMAND
from hactl.cluster.messages import NodeRequest, Rescan
from hactl.cluster.requests import Messenger
from hactl.errors import HaError, RequestRefused
from hactl.node import Node
from hactl.protocol.codec import DaemonRequest, Place, RootRequest
from hactl.protocol.handling import Handler, handlers_of
from hactl.protocol.nodes import DirectiveIssued
from hactl.protocol.placement import PlacementReply

R = TypeVar("R")


@dataclass(frozen=True, slots=True, kw_only=True)
class Router:
    """All methods run on the event loop. They raise RequestRefused if nothing was changed, or another HaError."""

    node: Node
    messenger: Messenger
    kinds: dict[str, type[DaemonRequest[object]]] = field(default_factory=dict)
    """The requests that have a handler, by their verbs."""
    _handlers: dict[type[DaemonRequest[object]], Handler] = field(default_factory=dict)

    def register(self, *parts: object) -> None:
        self._handlers.update(handlers_of(*parts))
        self.kinds.update({kind.VERB: kind for kind in self._handlers})

    async def answer(self, request: DaemonRequest[Any]) -> object:
        """Answers a command. The history gets it, unless it was refused and so changed nothing."""
        try:
            reply = await (self._handlers[type(request)] if request.RUNS_ON is Place.HERE else self.ask)(request)
            # A leader issues the orders, and they hold once the nodes have stored them.
            issued = reply if request.RUNS_ON is Place.LEADER else None
            if isinstance(issued, DirectiveIssued | PlacementReply) and issued.subject:
                await await_stored(self.node, issued)
        except HaError as error:
            if not isinstance(error, RequestRefused):
                self._record(request, str(error))
            raise
        if getattr(reply, "changed", True):
            self._record(request, "")
        return reply

    def _record(self, request: DaemonRequest[Any], outcome: str) -> None:
        if isinstance(request, RootRequest) and request.IN_HISTORY and (command := request.history_text()):
            volume, by = request.to_args().get("volume", ""), f"{request.by} on {self.node.config.me}"
            self.node.replica.record(COMMAND, {"command": command, "volume": volume, "by": by, "cause": outcome})

    async def ask(self, request: DaemonRequest[R]) -> R:
        """Sends a request to its node, which may be this one."""
        message = NodeRequest(ident=uuid.uuid4().hex, verb=request.VERB, args=request.to_args())
        node = self._node_for(request.RUNS_ON, message.args.get("node", ""), message.args.get("volume", ""))
        result = await self.messenger.request(node, message, request.time_limit_s())
        return request.parse_reply(request.reply_in(result))

    def _node_for(self, place: Place, named: str, volume: str) -> str:
        if place is Place.NODE:
            if named not in self.node.config.numbers:
                raise HaError(f"there is no node {named!r}")
            return named
        if place is Place.PRIMARY:
            if not (primary := self.node.facts().holder(volume)):
                raise RequestRefused(f"volume {volume} is not served now; nothing was changed")
            return primary
        if place is Place.LEADER and not self.node.view.leader:
            raise HaError("there is no leader now, so nothing can be changed; see `hactl status`")
        return self.node.view.leader or self.node.config.me

    async def carry_out(self, message: NodeRequest) -> object:
        """Returns the result for the node that sent the request, which may be this one."""
        kind = self.kinds.get(message.verb)
        if kind is None or kind.RUNS_ON is Place.HERE:
            raise RequestRefused(f"{self.node.config.me} has no command {message.verb!r}; the versions may differ")
        if kind.RUNS_ON is Place.LEADER or (kind.RUNS_ON is Place.LEADER_OR_HERE and self.node.view.leader):
            self.node.require_leadership()
        return await self._handlers[kind](kind.from_args(message.args))

    def rescan(self, removed: str = "", name: str = "") -> None:
        """Has all nodes read the labels again."""
        self.node.rescan(removed, name)
        self.messenger.send("*", Rescan(removed=removed))
