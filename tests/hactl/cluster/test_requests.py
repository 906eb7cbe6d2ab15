"""Requests between hactlds: each is carried out once, though messages are lost and repeated."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from hactl.background import Background
from hactl.cluster import requests
from hactl.cluster.messages import Message, NodeRequest, Rescan
from hactl.cluster.requests import Messenger
from hactl.errors import HaError, NoAnswer, RefusalCode, RequestRefused
from nodewatch.ipc._client import NodeWatchUnreachable


class Net:
    """Two nodes. A message arrives on the next turn of the loop, unless it is one of the first `lost` of its kind."""

    def __init__(self, lost: int = 0) -> None:
        self.lost = lost
        self.sent: list[str] = []
        self.done: list[str] = []
        self.received: list[tuple[str, Message]] = []
        self.nodes = {name: self._node(name) for name in ("n1", "n2")}

    def _node(self, name: str) -> Messenger:
        nodewatch: Any = SimpleNamespace(view=None, send=lambda to, body: self._send(name, to, body))
        return Messenger(
            me=name,
            nodewatch=nodewatch,
            receive=lambda sender, message: self.received.append((sender, message)),
            carry_out=self._carry_out,
            background=Background(),
        )

    def _send(self, sender: str, to: str, body: dict[str, Any]) -> None:
        self.sent.append(body["kind"])
        if self.sent.count(body["kind"]) > self.lost:
            asyncio.get_running_loop().call_soon(self.nodes[to].take, sender, body)

    async def _carry_out(self, request: NodeRequest) -> dict[str, Any]:
        self.done.append(request.ident)
        if request.ident == "bad":
            raise HaError("because")
        if request.ident == "busy":
            raise RequestRefused("not now", RefusalCode.BUSY)
        if request.ident == "last":
            raise NodeWatchUnreachable("socket", "not connected")
        return {"target": "n3"}

    async def request(self, node: str, ident: str = "i", timeout_s: float = 20) -> dict[str, Any]:
        return await self.nodes["n1"].request(node, NodeRequest(ident=ident, verb="move", args={}), timeout_s)


def play(scene: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(scene(), 60))  # type: ignore[arg-type]


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_a_request_is_answered_by_another_node_and_by_this_one(node: str) -> None:
    async def scene() -> None:
        net = Net()
        assert await net.request(node) == {"target": "n3"}
        with pytest.raises(RequestRefused, match="because"):
            await net.request(node, "bad")
        with pytest.raises(RequestRefused, match="not now") as refused:
            await net.request(node, "busy")
        assert refused.value.refusal is RefusalCode.BUSY

    play(scene)


def test_lost_messages_are_sent_again_and_the_request_is_carried_out_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "RESEND_S", 0.01)

    async def scene() -> None:
        net = Net(lost=2)
        assert await net.request("n2") == {"target": "n3"}
        assert net.sent.count("NodeReply") == 3 and net.done == ["i"]

    play(scene)


def test_a_node_that_does_not_answer_is_an_unknown_outcome() -> None:
    async def scene() -> None:
        with pytest.raises(NoAnswer, match="n2 did not answer"):
            await Net(lost=99).request("n2", timeout_s=0.01)

    play(scene)


def test_a_request_during_which_node_watch_ends_is_an_unknown_outcome_and_raises_nothing_there() -> None:
    async def scene() -> None:
        net, unhandled = Net(), []
        asyncio.get_running_loop().set_exception_handler(lambda _loop, context: unhandled.append(context))
        with pytest.raises(NoAnswer):
            await net.request("n2", "last", timeout_s=0.05)
        gc.collect()
        assert (net.done, unhandled) == (["last"], [])

    play(scene)


def test_other_messages_are_passed_on_and_what_is_not_understood_is_logged(caplog) -> None:
    async def scene() -> None:
        net = Net()
        net.nodes["n1"].send("n2", Rescan())
        net.nodes["n2"].take("n1", {"kind": "Nonsense"})
        await asyncio.sleep(0.01)
        assert net.received == [("n1", Rescan())]
        assert "message from n1 dropped" in caplog.messages[0]

    play(scene)


def test_nobody_waits_long_for_a_node_that_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "RESEND_S", 0.01)
    asking = Net(lost=10**6).nodes["n1"]
    asking.nodewatch.view = SimpleNamespace(nodes={"n2": SimpleNamespace(state="overdue")})
    with pytest.raises(NoAnswer, match="n2 became unreachable"):
        asyncio.run(asking.request("n2", NodeRequest(ident="a", verb="move", args={}), 5))
