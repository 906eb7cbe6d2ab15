"""What hactld answers on its socket, asked on the nodes of a whole cluster."""

from __future__ import annotations

import asyncio
import json

import pytest

from hactl.protocol.codec import encode
from hactl.protocol.node_details import GetNodes
from hactl.protocol.status import GetStatus

from .cluster import Cluster, seams
from .world import World


@pytest.mark.parametrize("kind", [GetStatus, GetNodes])
def test_every_node_answers(kind: type[GetStatus | GetNodes]) -> None:
    world = World(1)
    with seams(world):
        cluster = Cluster(world, nodes=3)
        cluster.start()
        world.run_until(4000.0)
        for host in cluster.hosts.values():
            assert host.daemon.handlers is not None
            answer = asyncio.run(host.daemon.handlers.router.answer(kind()))
            received = kind().parse_reply(json.loads(json.dumps(encode(answer))))
            assert received == (tuple(answer) if kind is GetNodes else answer)
        cluster.bury()
