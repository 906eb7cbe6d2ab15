"""What a host that starts its daemons anew may leave behind."""

from __future__ import annotations

import pytest

from .cluster import Cluster, seams
from .world import World


@pytest.mark.parametrize("seed", [2, 3, 4])
def test_an_address_that_a_killed_node_watch_left_is_gone_before_another_node_has_it(seed: int) -> None:
    """Its disk cannot be read when hactld starts anew, so that this one does not know the volume. The checker ends the
    run at the first moment with two addresses."""
    world = World(seed)
    with seams(world):
        cluster = Cluster(world)
        cluster.start()
        world.run_until(4000)
        old = cluster.server("v1")
        assert old is not None
        for path in old.paths.values():
            path.cut("failed", 0)
        old.watch.kill(restart_ms=60)
        world.run_until(world.now + 8000)
        assert cluster.server("v1") not in (None, old)
        cluster.bury()
