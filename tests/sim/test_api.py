"""What hactld answers on its socket, asked on the nodes of a whole cluster."""

from __future__ import annotations

import asyncio
import json

import pytest

from hactl.api.handlers import Handlers
from hactl.protocol.codec import encode

from .cluster import Cluster, seams
from .world import World


@pytest.mark.parametrize("verb", ["status", "nodes"])
def test_every_node_answers(verb: str) -> None:
    world = World(1)
    with seams(world):
        cluster = Cluster(world, nodes=3)
        cluster.start()
        world.run_until(8000.0)
        for host in cluster.hosts.values():
            assert host.daemon.node is not None
            answer = asyncio.run(getattr(Handlers(host.daemon.node), verb)({}))
            assert json.dumps(encode(answer))
        cluster.bury()
