"""What a node does with an assignment, and what keeps it from writing a volume."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from hactl.cluster.messages import Assign, Assignment, OrderNumber
from hactl.volume.state_machine import VolumeStep
from nodewatch.config.parser import parse_config
from tests.hactl.api.examples import VIEW, unstarted_hactld
from tests.hactl.config.examples import TEXT


@pytest.fixture
def taker(tmp_path):
    """Makes a node that is to take v1, and has no lease."""

    def make(risk="", distrust=()):
        cluster = parse_config(TEXT)
        cluster = replace(cluster, fencing=replace(cluster.fencing, distrust=distrust))
        node = unstarted_hactld(tmp_path, cluster).node
        node.gate = Mock(leased=AsyncMock(return_value=False))
        label = SimpleNamespace(risk=risk, volume_uuid="u")
        node.volumes.seen["v1"] = SimpleNamespace(label=label, runtime=Mock(machine=SimpleNamespace(mine=True)))
        return node

    return make


@pytest.mark.parametrize(("step", "why"), [(VolumeStep.ACQUIRE, "a rival"), (VolumeStep.MOUNT, "to another node")])
def test_what_changes_while_a_node_waits_for_its_lease_counts(taker, step, why):
    node = taker("fence")

    async def leased(clock_ms):
        node.facts = lambda: SimpleNamespace(contested={"v1": "a rival"})
        node.volumes.seen["v1"].runtime.machine.mine = step is VolumeStep.ACQUIRE
        return True

    node.gate.leased = leased
    assert why in asyncio.run(node.veto_reason("v1", step))


@pytest.mark.parametrize(("risk", "distrust"), [("fence", ()), ("", ("v1",)), ("room", ())])
def test_without_a_lease_nobody_begins_to_write_where_the_disk_refuses_nobody(taker, risk, distrust):
    """By the label alone: no report of anybody is there."""
    node = taker(risk, distrust)
    told = [asyncio.run(node.veto_reason("v1", step)) for step in (VolumeStep.ACQUIRE, VolumeStep.MOUNT)]
    assert ["no lease" in why for why in told] == [True, risk != "room"]


@pytest.mark.parametrize(("to", "uuid", "follows"), [("", "u", True), ("n2", "old", True), ("", "old", False)])
def test_a_volume_is_not_left_for_the_end_of_an_earlier_one_with_its_name(taker, to, uuid, follows):
    """But another node that is to serve the name always gets the address."""
    node = taker()
    order = Assignment(order=OrderNumber(term=VIEW.term, number=1), node=to, uuid=uuid)
    node.on_message("n2", Assign(term=VIEW.term, volumes={"v1": order}))
    assigned = node.volumes.seen["v1"].runtime.assigned
    assert [call.args for call in assigned.call_args_list] == [(order, False)] * follows
