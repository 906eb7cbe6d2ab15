"""A volume gets another name while it is served, and nodes fail meanwhile: it is always served by one node, and in the
end all nodes know it by one name."""

from __future__ import annotations

import pytest

from hactl.protocol.changes import ChangeSettings
from hactl.volume import admin

from .cluster import Cluster, seams
from .host import Host
from .world import World

pytestmark = pytest.mark.sim

SETTLED_MS = 8000


def rename(cluster: Cluster, server: Host, old: str = "v1", new: str = "w1") -> None:
    node = server.daemon.node
    assert node is not None
    server.daemon.spawn(admin.change(node.volumes.served(old), ChangeSettings(volume=old, name=new)))


def started(world: World) -> Cluster:
    """Of which the simulation knows that v1 may be called w1."""
    cluster = Cluster(world)
    cluster.renamed["w1"] = "v1"
    cluster.start()
    world.run_until(SETTLED_MS)
    return cluster


def names(cluster: Cluster) -> set[str]:
    return {name for host in cluster.hosts.values() if host.daemon.node for name in host.daemon.node.volumes.seen}


def served(cluster: Cluster, for_ms: float) -> list[str]:
    """Who served at each moment, each once in a row; "" = nobody."""
    found: list[str] = []
    until = cluster.world.now + for_ms
    while cluster.world.now < until:
        cluster.world.run_until(cluster.world.now + 20)
        server = cluster.server("v1")
        if found[-1:] != [server.name if server else ""]:
            found.append(server.name if server else "")
    return found


@pytest.mark.parametrize(("seed", "crash_ms"), list(enumerate([None, 1, 2, 3, 6, 20, 200, 3000], start=1)))
def test_a_renamed_volume_stays_where_it_is_until_it_is_moved_or_its_node_fails(
    seed: int, crash_ms: int | None
) -> None:
    """The new label reaches the disk after about 2 ms."""
    world = World(seed)
    with seams(world):
        cluster = started(world)
        old = cluster.server("v1")
        assert old is not None
        rename(cluster, old)
        if crash_ms is None:
            assert served(cluster, SETTLED_MS) == [old.name]
            cluster.command("move", volume="w1", node="")
        else:
            world.run_until(world.now + crash_ms)
            old.crash()
        after = served(cluster, SETTLED_MS)
        assert len(after) <= 3 and after[-1] not in ("", old.name), after
        old.boot()
        assert served(cluster, SETTLED_MS) == after[-1:]
        assert names(cluster) == {"w1"} or (names(cluster) == {"v1"} and crash_ms is not None and crash_ms <= 20)
        assert cluster.unsettled(world.now - 2000) is None
        cluster.checker.nothing_unhandled()
        cluster.bury()


@pytest.mark.parametrize("seed", range(1, 4))
def test_a_volume_that_gets_its_first_name_back_stays_where_it_is(seed: int) -> None:
    """Found in the lab: the node that had served it under that name followed its old order, and fenced the server."""
    world = World(seed)
    with seams(world):
        cluster = started(world)
        for old, new in (("v1", "w1"), ("w1", "v1")):
            server = cluster.server("v1")
            assert server is not None
            rename(cluster, server, old, new)
            assert served(cluster, SETTLED_MS) == [server.name]
            cluster.command("move", volume=new, node="")
            assert served(cluster, SETTLED_MS)[-1] not in ("", server.name)
        assert names(cluster) == {"v1"}
        nodes = [host.daemon.node for host in cluster.hosts.values() if host.daemon.node]
        # NFS clients know the server by it.
        assert {each.label.first_name for node in nodes for each in node.volumes.seen.values()} == {"v1"}
        cluster.bury()
