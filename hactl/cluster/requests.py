"""Messages between the hactlds of the cluster, and requests to one of them with their replies."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from hactl.background import Background
from hactl.cluster import fragments, messages
from hactl.cluster.fragments import Reassembly
from hactl.cluster.messages import Message, MessageError, NodeReply, NodeRequest
from hactl.errors import HaError, NoAnswer, RefusalCode, RequestRefused
from hactl.protocol.codec import decode_refusal, encode
from nodewatch.ipc._client import NodeWatchClient, NodeWatchUnreachable

_log = logging.getLogger(__name__)

RESEND_S = 3.0
REPLIES_KEPT = 64


@dataclass(slots=True, kw_only=True)
class Messenger:
    """Node watch carries the messages, and may lose some. A request is repeated until its reply comes; whoever needs
    another message sends it again."""

    me: str
    nodewatch: NodeWatchClient
    receive: Callable[[str, Message], None]
    """Gets what is neither request nor reply."""
    carry_out: Callable[[NodeRequest], Awaitable[object]]
    """Called once for each request. Returns its result, or raises HaError or OSError."""
    background: Background
    is_upgraded: Callable[[str], bool] = lambda node: False
    """Returns whether a node is known to have this release."""
    _sent: int = 0
    _reassembly: Reassembly = field(default_factory=Reassembly)
    _waiting: dict[str, asyncio.Future[NodeReply]] = field(default_factory=dict)
    _replies: dict[str, NodeReply | None] = field(default_factory=dict)
    """To requests of others, by their ident; None = under way."""

    def send(self, to: str, message: Message) -> None:
        """To the hactld of one node, or to those of all others ("*")."""
        if to == self.me:
            asyncio.get_running_loop().call_soon(self._deliver, to, message)
            return
        self._sent += 1
        try:
            parts = fragments.split(messages.encode(message, is_upgraded=self.is_upgraded(to)), ident=self._sent)
        except MessageError as wrong:
            _log.info("%s not sent: %s", type(message).__name__, wrong)
            return
        for part in parts:
            self.nodewatch.send(to, part)

    def take(self, sender: str, body: object) -> None:
        """What node watch received."""
        try:
            whole = self._reassembly.take(sender, body)
            if whole is not None:
                self._deliver(sender, messages.decode(whole))
        except MessageError as wrong:
            _log.info("message from %s dropped: %s", sender, wrong)

    def _deliver(self, sender: str, message: Message) -> None:
        if isinstance(message, NodeReply):
            waiting = self._waiting.get(message.ident)
            if waiting is not None and not waiting.done():
                waiting.set_result(message)
        elif isinstance(message, NodeRequest):
            self.background.start(self._reply(sender, message))
        else:
            self.receive(sender, message)

    async def request(self, node: str, request: NodeRequest, timeout_s: float) -> dict[str, Any]:
        """Returns the JSON of the node's result. Raises RequestRefused with the node's reason, or NoAnswer."""
        waiting: asyncio.Future[NodeReply] = asyncio.get_running_loop().create_future()
        self._waiting[request.ident] = waiting
        try:
            async with asyncio.timeout(timeout_s):
                while not waiting.done():
                    self.send(node, request)
                    await asyncio.wait({waiting}, timeout=RESEND_S)
                    if not waiting.done() and self._lost(node):
                        raise NoAnswer(f"{node} became unreachable before it answered; the outcome is unknown")
        except TimeoutError:
            raise NoAnswer(f"hactld of {node} did not answer within {timeout_s:g} s; the outcome is unknown") from None
        finally:
            del self._waiting[request.ident]
        reply = waiting.result()
        if reply.error:
            raise decode_refusal(reply.error, reply.code)
        return reply.result

    def _lost(self, node: str) -> bool:
        view = self.nodewatch.view
        return view is not None and node in view.nodes and view.nodes[node].state != "alive"

    async def _reply(self, sender: str, request: NodeRequest) -> None:
        if request.ident not in self._replies:
            for ident in [ident for ident, reply in self._replies.items() if reply is not None][:-REPLIES_KEPT]:
                del self._replies[ident]
            self._replies[request.ident] = None
            try:
                reply = NodeReply(ident=request.ident, error="", result=encode(await self.carry_out(request)) or {})
            except (HaError, OSError) as error:
                code = error.refusal if isinstance(error, RequestRefused) else RefusalCode.OTHER
                reply = NodeReply(ident=request.ident, error=str(error) or repr(error), result={}, code=code.value)
            except NodeWatchUnreachable:
                return  # hactld is about to end. The outcome is unknown, so a refusal would be wrong.
            self._replies[request.ident] = reply
        known = self._replies[request.ident]
        if known is not None:
            with suppress(NodeWatchUnreachable):  # hactld is about to end, and the sender will ask again.
                self.send(sender, known)
