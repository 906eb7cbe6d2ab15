"""What the state of a node forbids it."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from hactl.cluster.history import ENTRY_BYTES_MAX, History
from hactl.cluster.messages import Assign, Assignment, HistoryQuery, HistoryState, Message, OrderNumber
from hactl.node import Node
from hactl.volume.state_machine import VolumeStep
from tests.hactl.conftest import PromptFiles


def taker(risk: str, distrust: tuple[str, ...] = ()) -> Any:
    """A node that is to take v1, and has no lease."""
    runtime = SimpleNamespace(machine=SimpleNamespace(mine=True))
    return SimpleNamespace(
        config=SimpleNamespace(cluster=SimpleNamespace(fencing=SimpleNamespace(distrust=distrust))),
        volumes=SimpleNamespace(seen={"v1": SimpleNamespace(label=SimpleNamespace(risk=risk), runtime=runtime)}),
        gate=SimpleNamespace(leased=AsyncMock(return_value=False)),
        facts=lambda: SimpleNamespace(contested={}),
        view=SimpleNamespace(revoked=False),
    )


@pytest.mark.parametrize(("step", "why"), [(VolumeStep.ACQUIRE, "a rival"), (VolumeStep.MOUNT, "to another node")])
def test_what_changes_while_a_node_waits_for_its_lease_counts(step: VolumeStep, why: str) -> None:
    node = taker("fence")

    async def leased(clock_ms: object) -> bool:
        node.facts = lambda: SimpleNamespace(contested={"v1": "a rival"})
        node.volumes.seen["v1"].runtime.machine.mine = step is VolumeStep.ACQUIRE
        return True

    node.gate.leased = leased
    assert why in asyncio.run(Node._forbid(node, "v1", step))


@pytest.mark.parametrize(("cause", "refused"), [("", False), ("long" * ENTRY_BYTES_MAX, True)], ids=["good", "bad"])
def test_an_own_entry_that_the_history_refuses_is_logged(tmp_path: Path, cause: str, refused: bool) -> None:
    node = Mock(history=History(tmp_path / "history", PromptFiles(), tmp_path / "former"))
    node.clock.unix_ms, node._keep = lambda: 1, partial(Node._keep, node)
    Node.record(node, "leader", {"cause": cause, "node": "n2", "term": 1})
    assert ("refused" in node.journal.say.call_args.args[0]) is refused


@pytest.mark.parametrize(("risk", "distrust"), [("fence", ()), ("", ("v1",)), ("room", ())])
def test_without_a_lease_nobody_begins_to_write_where_the_disk_refuses_nobody(
    risk: str, distrust: tuple[str, ...]
) -> None:
    """By the label alone: no report of anybody is there."""
    node = taker(risk, distrust)
    told = [asyncio.run(Node._forbid(node, "v1", step)) for step in (VolumeStep.ACQUIRE, VolumeStep.MOUNT)]
    assert ["no lease" in why for why in told] == [True, risk != "room"]


@pytest.mark.parametrize(("node", "uuid", "follows"), [("", "u", True), ("n2", "old", True), ("", "old", False)])
def test_a_volume_is_not_left_for_the_end_of_an_earlier_one_with_its_name(node: str, uuid: str, follows: bool) -> None:
    """But another node that is to serve the name always gets the address."""
    assigned: list[bool] = []
    me = SimpleNamespace(
        config=SimpleNamespace(me="n1"),
        volumes=SimpleNamespace(seen={"v1": SimpleNamespace(label=SimpleNamespace(volume_uuid="u"))}),
    )
    runtime = SimpleNamespace(assigned=lambda assignment, mine: assigned.append(mine))
    order = Assignment(order=OrderNumber(term=1, number=1), node=node, uuid=uuid)
    Node._follow(me, Assign(term=1, volumes={"v1": order}), "v1", runtime)  # type: ignore[arg-type]
    assert assigned == ([False] if follows else [])


def test_a_node_asks_those_that_have_another_history_and_gets_what_it_lacks(tmp_path: Path) -> None:
    known = {
        name: History(tmp_path / name, PromptFiles(), tmp_path / f"{name}.former") for name in ("n1", "n2", "n3", "n4")
    }
    for name in ("n2", "n3"):
        known[name].add({"kind": "leader", "number": 1, "unix_ms": 1, "cause": "", "node": "n2"})
    reported = {name: each.state() for name, each in known.items()} | {"n4": HistoryState()}  # of the release before
    asked: list[str] = []

    def node(name: str) -> Any:
        return SimpleNamespace(
            history=known[name],
            updates=SimpleNamespace(take=lambda sender, message: message),
            messenger=SimpleNamespace(send=lambda to, each: send(name, to, each)),
            _keep=lambda entry, ended_now: known[name].add(entry),
        )

    def send(sender: str, to: str, message: Message) -> None:
        asked.extend([to] if isinstance(message, HistoryQuery) else [])
        Node._handle(node(to), sender, message)

    me = node("n1")
    me.config = SimpleNamespace(me="n1")
    me._asked, me.members = 0, SimpleNamespace(history=reported.__getitem__)
    me.view = SimpleNamespace(nodes={name: SimpleNamespace(state="alive") for name in known})
    for _ in range(3):
        asyncio.run(Node.complete_history(me))
    assert len(asked) == 1 and asked[0] in ("n2", "n3")
    assert known["n1"].state() == known["n2"].state()
