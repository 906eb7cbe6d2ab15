"""A link that has a carrier, but does not reach the clients."""

import pytest

from hactl.cli.show.history import table
from hactl.volume.health.reach import PRIMARY_ROUNDS, ROUND_MS

from .cluster import Cluster, seams
from .kernel import SimNeighbours
from .outages import complaints, status_on
from .test_health import clients_are_served, reported_everywhere, run, server
from .world import World

FOUND_MS = (PRIMARY_ROUNDS + 3) * ROUND_MS


@pytest.fixture
def cluster(request):
    world, nodes = World(1), getattr(request, "param", 3)
    with seams(world):
        made = Cluster(world, nodes=nodes, witness=nodes == 2, writers=1, locks=True)
        made.start()
        run(made, 6000)
        assert not any(map(complaints, made.hosts.values()))
        yield made
        made.checker.nothing_unhandled()
        made.bury()


@pytest.fixture
def without_references(monkeypatch):
    monkeypatch.setattr(SimNeighbours, "candidates", lambda self, clients: [])


def next_node(cluster):
    return cluster.hosts[cluster.numbers[status_on(server(cluster)).volumes[0].next]]


def pauses_ms(cluster):
    history = server(cluster).daemon.node.history
    entries = map(history.entry, history.known())
    return [entry.stall_ms for entry in entries if entry.kind == "takeover" and entry.verdict == "serving"]


def test_a_failover_passes_over_a_backup_node_in_the_wrong_vlan(without_references, cluster):
    astray = next_node(cluster)
    astray.kernel.vlan = 1
    run(cluster, FOUND_MS)
    assert reported_everywhere(cluster, f"{astray.name}: its link on eth0 does not reach the floating IP")
    server(cluster).crash()
    run(cluster, 2500)
    assert server(cluster) is not astray and clients_are_served(cluster)


@pytest.mark.parametrize("cluster", [2, 3], indirect=True)
def test_a_primary_in_the_wrong_vlan_hands_over_and_the_history_has_the_whole_pause(cluster):
    old, cut_at = server(cluster), cluster.world.now
    old.kernel.vlan = 1
    while cluster.server("v1") in (old, None):
        assert cluster.world.now < cut_at + FOUND_MS
        run(cluster, 50)
    waited_ms = cluster.world.now - cut_at
    run(cluster, FOUND_MS)
    assert clients_are_served(cluster) and reported_everywhere(cluster, f"{old.name}: its link on eth0 does not reach")
    assert pauses_ms(cluster)[-1] == pytest.approx(waited_ms, abs=ROUND_MS)
    assert [(lock.grants, lock.reclaims, lock.forfeits) for lock in cluster.locks.values()] == [(1, 1, 0)]
    old.kernel.vlan = 0
    run(cluster, 3 * ROUND_MS)
    assert not complaints(old)


def test_nothing_moves_when_no_node_reaches_the_clients(cluster):
    takeovers = cluster.checker.takeovers
    for host in cluster.hosts.values():
        host.kernel.vlan = host.number
    run(cluster, FOUND_MS)
    assert reported_everywhere(cluster, "no router, client or node answers")
    assert cluster.checker.takeovers == takeovers and len(status_on(server(cluster)).volumes[0].ready) == 2


@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_two_nodes_without_a_reference_report_their_doubt_and_stay_ready(without_references, cluster):
    backup = next_node(cluster)
    backup.kernel.vlan = 1
    run(cluster, FOUND_MS)
    assert reported_everywhere(cluster, "one of the two may be cut off") and next_node(cluster) is backup


@pytest.mark.parametrize("cluster", [2], indirect=True)
def test_the_last_node_takes_over_although_it_was_cut_off_and_the_history_claims_no_short_pause(cluster):
    old, backup = server(cluster), next_node(cluster)
    backup.kernel.vlan = 1
    run(cluster, FOUND_MS)
    assert status_on(old).volumes[0].next is None
    old.crash()
    run(cluster, 40_000)
    assert server(cluster) is backup and pauses_ms(cluster)[-1] is None
    assert any("no awaited client has returned" in problem for problem in status_on(backup).volumes[0].problems)
    history = backup.daemon.node.history
    assert table(list(map(history.entry, history.known()))).count("NO CLIENT RETURNED") == 1
    old.boot()
    run(cluster, 2 * FOUND_MS)
    assert server(cluster) is old and pauses_ms(cluster)[-1] > 40_000
