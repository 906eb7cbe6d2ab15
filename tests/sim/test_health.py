"""Faults of the service, one at a time: what is repaired, what moves, and what is only reported."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from fencing.label import Label
from fs.errors import FsError
from fs.health.faults import ServiceFault
from hactl.cluster.history.events import events_of
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.machine import DOUBT_MS
from hactl.volume.steps.executor import SEALED_REST_S
from nodewatch.transport.streams import Inbox

from . import kernel
from .cluster import Cluster, seams
from .host import Host
from .kernel import Kernel, SimVolumeService
from .loop import pause
from .outages import complaints
from .planted import health_check_blind
from .world import Violation, World

RESIZE_MS = 30_000


@pytest.fixture
def idle() -> Iterator[Cluster]:
    world = World(1, trace=True)
    with seams(world):
        cluster = Cluster(world, writers=1)
        yield cluster
        cluster.checker.nothing_unhandled()
        cluster.bury()


@pytest.fixture
def cluster(idle: Cluster) -> Cluster:
    """Three nodes that serve one volume, and report nothing."""
    idle.start()
    run(idle, 4000 + DOUBT_MS)  # A cold start ends an outage of unknown length, which stays named for this long.
    assert [complaints(host) for host in idle.hosts.values()] == [[], [], []]
    return idle


def run(cluster: Cluster, ms: float) -> None:
    cluster.world.run_until(cluster.world.now + ms)


def server(cluster: Cluster) -> Host:
    found = cluster.server("v1")
    assert found is not None
    return found


def clients_are_served(cluster: Cluster) -> bool:
    since = cluster.world.now
    run(cluster, 1200)
    return all(client.answered_at > since for client in cluster.clients.all)


def reported_everywhere(cluster: Cluster, *texts: str) -> bool:
    statuses = [complaints(host) or [] for host in cluster.hosts.values()]
    about_v1 = ["\n".join(line for line in lines if line.startswith("volume v1:")) for lines in statuses]
    return all(text in lines for lines in about_v1 for text in texts)


def test_a_volume_leaves_a_primary_whose_client_network_is_down(cluster: Cluster) -> None:
    old = server(cluster)
    old.kernel.connect(False)
    run(cluster, 2000)
    assert server(cluster) is not old and server(cluster).kernel.takes_writes("v1")
    assert clients_are_served(cluster)
    assert complaints(server(cluster)) == [f"volume v1: {old.name}: the interface to the client network is down"]


def test_nothing_moves_when_the_client_network_is_down_everywhere(cluster: Cluster) -> None:
    primary, takeovers = server(cluster), cluster.checker.takeovers
    for host in cluster.hosts.values():
        host.kernel.connect(False)
    run(cluster, 12_000)
    others = ", ".join(host.name for host in cluster.hosts.values() if host is not primary)
    down = "the interface to the client network is down"
    assert reported_everywhere(cluster, f"v1: {primary.name}: {down}", f"v1: {others}: {down}")
    back_at = cluster.world.now
    for host in cluster.hosts.values():
        host.kernel.connect(True)
    run(cluster, 1000)
    assert clients_are_served(cluster)
    assert primary.kernel.grace_since["v1"] > back_at
    run(cluster, 4000)
    assert (server(cluster), cluster.checker.takeovers, complaints(primary)) == (primary, takeovers, [])


BREAK: dict[ServiceFault, Callable[[Kernel], None]] = {
    ServiceFault.NFSD: lambda kernel: kernel.exported.discard("v1"),
    ServiceFault.LINK: lambda kernel: kernel.delete_link("v1"),
    ServiceFault.ADDRESS: lambda kernel: kernel.without_address.add("v1"),
    ServiceFault.TRACKER: lambda kernel: kernel.tracked.discard("v1"),
}


@pytest.mark.parametrize("fault", BREAK)
def test_a_fault_is_repaired_in_place_logged_and_counted(cluster: Cluster, fault: ServiceFault) -> None:
    primary, takeovers = server(cluster), cluster.checker.takeovers
    assert primary.exact and primary.daemon.node is not None
    BREAK[fault](primary.kernel)
    assert not (primary.kernel.takes_reads("v1") and primary.kernel.takes_writes("v1"))
    run(cluster, 1500)
    assert clients_are_served(cluster)
    assert (server(cluster), cluster.checker.takeovers) == (primary, takeovers)
    assert primary.daemon.node.volumes.seen["v1"].monitor.repairs == {fault: 1}
    assert sum(f"fault={fault}:" in line and "repairing it" in line for line in cluster.world.story()) == 1


@pytest.mark.parametrize("handover", ["possible", "maintenance", "drained"])
def test_a_lost_mount_moves_the_volume_or_else_is_repaired_in_place(cluster, handover):
    primary = server(cluster)
    if handover == "maintenance":
        cluster.command("maintenance", on="yes")
    for host in cluster.hosts.values():
        if handover == "drained" and host is not primary:
            cluster.command("set-drained", node=host.name, on="yes")
    run(cluster, 2500)
    del primary.kernel.mounts["v1"]
    run(cluster, 4000)
    assert clients_are_served(cluster)
    repairs = primary.daemon.node.volumes.seen["v1"].monitor.repairs
    assert (server(cluster) is primary, repairs[ServiceFault.MOUNT]) == (handover != "possible",) * 2


def test_the_fourth_stop_of_nfsd_within_a_minute_moves_the_volume(cluster: Cluster) -> None:
    primary, stayed = server(cluster), []
    for _ in range(4):
        primary.kernel.exported.discard("v1")
        run(cluster, 2000)
        assert clients_are_served(cluster)
        stayed.append(server(cluster) is primary)
    assert stayed == [True, True, True, False]


@pytest.mark.parametrize("condition", ["frozen", "overloaded"])
def test_a_frozen_or_overloaded_server_keeps_its_volume_and_is_reported(cluster: Cluster, condition: str) -> None:
    primary, takeovers = server(cluster), cluster.checker.takeovers
    setattr(primary.kernel.mounts["v1"], condition, True)
    run(cluster, 30_000)
    assert reported_everywhere(cluster, condition)
    assert not clients_are_served(cluster)
    setattr(primary.kernel.mounts["v1"], condition, False)
    assert clients_are_served(cluster)
    run(cluster, DOUBT_MS)
    assert (server(cluster), cluster.checker.takeovers, complaints(primary)) == (primary, takeovers, [])


def test_a_hung_writer_is_reported_and_the_volume_moves_although_reads_continue(cluster: Cluster) -> None:
    old = server(cluster)
    old.kernel.mounts["v1"].hung_at = cluster.world.now
    run(cluster, 15_000)
    assert reported_everywhere(cluster, "hangs") and server(cluster) is old
    run(cluster, 25_000)
    assert server(cluster) is not old and clients_are_served(cluster)
    assert old.kernel.mounts["v1"].hung_at is not None


def test_a_planned_move_completes_if_its_flush_meets_a_hang_while_reads_continue(cluster: Cluster) -> None:
    old = server(cluster)
    old.kernel.mounts["v1"].hung_at = cluster.world.now
    cluster.command("move", volume="v1", node="")
    run(cluster, 40_000)
    assert server(cluster) is not old and clients_are_served(cluster)


def test_a_frozen_file_system_does_not_hold_up_a_planned_move(cluster: Cluster) -> None:
    primary = server(cluster)
    primary.kernel.mounts["v1"].frozen = True
    run(cluster, 3000)
    cluster.command("move", volume="v1", node="")
    run(cluster, 1000)
    assert server(cluster) is not primary
    run(cluster, SEALED_REST_S * 1000)
    assert not primary.kernel.mounts


@pytest.mark.sim
def test_lasting_damage_backs_off_and_the_status_names_the_repair(cluster: Cluster) -> None:
    cluster.damaged.add("v1")
    run(cluster, 20_000)
    takeovers = [cluster.checker.takeovers]
    for _ in range(2):
        for _ in range(50):
            run(cluster, 1000)
            assert reported_everywhere(cluster, "hactl volume check v1 --repair", "shut itself down after an error")
        takeovers.append(cluster.checker.takeovers)
    # Without a back-off, there is a failover every 3 s.
    assert takeovers[2] - takeovers[1] <= 3 < takeovers[1] - takeovers[0] <= 9


@pytest.mark.parametrize(("refused", "attempt_ms"), [("data", 3500), ("all", 20_000)])
def test_a_full_thin_pool_is_named_moves_nothing_and_is_survived(cluster, refused, attempt_ms):
    """An attempt that could not write the label leaves the disk free, so the next one waits for writes in flight."""
    primary, [unit] = server(cluster), cluster.units_of("v1")
    unit.full = refused
    run(cluster, 3000)
    for _ in range(20):
        run(cluster, 1000)
        assert reported_everywhere(cluster, "thin pool")
        assert not any(word in " ".join(complaints(primary)) for word in ("repair", "shut itself down", "failed here"))
    unit.full = ""
    run(cluster, attempt_ms)
    assert clients_are_served(cluster) and server(cluster) is primary
    others = [host for host in cluster.hosts.values() if host is not primary]
    assert [host.daemon.node.volumes.seen["v1"].storage.disk.epoch_meant for host in others] == [0, 0]


def test_damage_long_after_a_refused_write_is_not_blamed_on_the_pool(cluster):
    primary = server(cluster)
    for path in primary.paths.values():
        path.no_space_at = cluster.world.now
    run(cluster, 20_000)
    primary.kernel.mounts["v1"].broken = True
    run(cluster, 3000)
    assert clients_are_served(cluster) and server(cluster) is not primary


def test_a_volume_whose_pool_is_full_can_be_moved_and_stopped(cluster):
    primary, [unit] = server(cluster), cluster.units_of("v1")
    unit.full = "data"
    run(cluster, 3000)
    cluster.command("move", volume="v1", node="")
    run(cluster, 5000)
    assert cluster.leader().daemon.node.facts().holder("v1") not in ("", primary.name)
    cluster.outages.may_be_stopped = lambda volume: True
    cluster.command("stop", volume="v1")
    run(cluster, 5000)
    assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


@pytest.mark.parametrize("known", [True, False])
def test_a_volume_stays_named_after_an_outage_of_unknown_length(cluster, monkeypatch, known):
    assigned, old = VolumeRuntime.assigned, server(cluster)

    def without_length(runtime, assignment, *arguments, **options):
        assigned(runtime, replace(assignment, outage_ms=None), *arguments, **options)

    monkeypatch.setattr(VolumeRuntime, "assigned", assigned if known else without_length)
    old.crash()
    run(cluster, 2000)
    assert server(cluster) is not old
    assert any("only just resumed" in line for line in complaints(server(cluster))) != known


def test_a_blind_health_check_breaks_the_invariant(cluster: Cluster) -> None:
    server(cluster).kernel.exported.discard("v1")
    with health_check_blind(), pytest.raises(Violation, match="does not name it: nothing is wrong"):
        run(cluster, 5200)


def test_a_stopped_volume_is_no_outage(cluster: Cluster) -> None:
    cluster.command("stop", volume="v1")
    run(cluster, 8000)
    assert cluster.server("v1") is None
    assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


def reboot_without_disks(cluster, hosts):
    for host in hosts:
        host.crash()
        host.paths.clear()
        host.boot()
    run(cluster, 8000)


def test_a_volume_is_named_after_all_nodes_rebooted_without_their_storage(cluster):
    reboot_without_disks(cluster, cluster.hosts.values())
    assert reported_everywhere(cluster, "no node reports its disks")


def test_a_stopped_volume_is_not_missed_after_a_reboot(cluster):
    cluster.command("stop", volume="v1")
    run(cluster, 3000)
    reboot_without_disks(cluster, cluster.hosts.values())
    assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


def test_a_node_that_missed_the_removal_of_a_volume_forgets_it(cluster):
    absent, *others = sorted(cluster.hosts.values(), key=lambda host: host is server(cluster))
    absent.crash()
    run(cluster, 4000)
    cluster.command("stop", volume="v1")
    run(cluster, 3000)
    reboot_without_disks(cluster, [*others, absent])
    assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


def test_a_node_that_was_paused_does_not_trust_the_heartbeats_that_waited(cluster):
    backup = next(host for host in cluster.hosts.values() if host is not server(cluster))
    backup.watch.pause()
    run(cluster, 3000)
    backup.watch.resume()
    run(cluster, 2000)
    assert any(line.startswith("volume v1: its state is unknown") for line in complaints(backup))
    run(cluster, 6000)
    assert complaints(backup) == []


def test_a_new_primary_is_not_healthy_before_it_has_checked_its_service(cluster):
    old = server(cluster)
    cluster.command("move", volume="v1", node="")
    while cluster.server("v1") in (old, None):
        run(cluster, 1)
    new = server(cluster)
    new.kernel.mounts["v1"].frozen = True
    for _ in range(40):
        run(cluster, 100)
        assert any(line.startswith("volume v1:") for line in complaints(new))


def test_a_volume_is_named_for_a_moment_after_a_long_interruption(cluster):
    for host in cluster.hosts.values():
        host.kernel.connect(False)
    run(cluster, 6000)
    for host in cluster.hosts.values():
        host.kernel.connect(True)
    run(cluster, 2500)
    assert reported_everywhere(cluster, "only just resumed")
    run(cluster, 6000)
    assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


def test_a_disk_that_falls_silent_as_a_frozen_file_system_thaws_leaves_no_gap_in_the_status(cluster):
    primary = server(cluster)
    primary.kernel.mounts["v1"].frozen = True
    run(cluster, 6000)
    primary.kernel.mounts["v1"].frozen = False
    for path in primary.paths.values():
        path.cut("cut", 60_000)
    for _ in range(30):
        run(cluster, 100)
        assert complaints(primary)


def test_the_report_of_a_primary_that_was_just_unreachable_is_doubted(cluster):
    primary = server(cluster)
    backup = next(host for host in cluster.hosts.values() if host is not primary)
    node = backup.daemon.node
    silent = replace(node.view.nodes[primary.name], state="overdue")
    node.freshness.note(replace(node.view, nodes={**node.view.nodes, primary.name: silent}), node.clock.now_ms())
    run(cluster, 1500)
    assert [line.partition(",")[0] for line in complaints(backup)] == ["volume v1: its state may be outdated"]
    run(cluster, 3000)
    assert complaints(backup) == []


def test_a_primary_whose_report_waits_for_a_lost_segment_is_doubted(cluster, monkeypatch):
    primary, receive = server(cluster), Inbox.receive
    backup = next(host for host in cluster.hosts.values() if host is not primary)
    with monkeypatch.context() as lossy:
        lossy.setattr(Inbox, "receive", lambda box, part: [] if part.place == box.expected else receive(box, part))
        primary.kernel.mounts["v1"].frozen = True
        run(cluster, 5500)
        assert [line.partition(",")[0] for line in complaints(backup)] == ["volume v1: its state may be outdated"]
    primary.kernel.mounts["v1"].frozen = False
    run(cluster, 8000)
    assert complaints(backup) == []


@pytest.fixture
def resize(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A LUN is joining, and grace is long. Returns the node that did each second of the resize."""
    seconds: list[str] = []
    plain = Cluster._label

    def joining(self: Cluster, volume: str, wwid: str, owner: str) -> Label:
        return replace(plain(self, volume, wwid, owner), joining=(wwid,), sizes=(1 << 30,))

    def settle(self: SimVolumeService) -> str:
        path = self._path
        while len(seconds) < RESIZE_MS // 1000:
            pause(path.world.current, 1000)
            if not path.run("read", False, lambda: path.unit.may_write(path.nexus)):
                raise FsError("v1", "resize2fs failed", "")
            seconds.append(path.host.name)
        return ""

    monkeypatch.setattr(kernel, "GRACE_MS", 6700)
    monkeypatch.setattr(SimVolumeService, "settle", settle, raising=False)
    monkeypatch.setattr(Cluster, "_label", joining)
    return seconds


@pytest.mark.parametrize("move", [False, True])
def test_a_long_resize_causes_no_failover(resize: list[str], idle: Cluster, move: bool) -> None:
    idle.start()
    run(idle, 12_000)
    primary = server(idle)
    assert resize
    if move:
        idle.command("move", volume="v1", node="")
    while len(resize) < RESIZE_MS // 1000 - 2:
        assert clients_are_served(idle) and server(idle) is primary and idle.world.now < 2 * RESIZE_MS
    run(idle, 5000)
    assert resize == [primary.name] * (RESIZE_MS // 1000)
    assert clients_are_served(idle)
    assert (server(idle) is not primary, idle.checker.takeovers) == (move, 1 + move)


def test_a_reboot_is_an_event_and_a_restart_of_hactld_is_none(cluster):
    rebooted, restarted = (host for host in cluster.hosts.values() if host is not server(cluster))
    run(cluster, 3000)
    restarted.daemon.kill(restart=True)
    run(cluster, 3000)
    rebooted.crash()
    rebooted.boot()
    run(cluster, 12_000)
    history = server(cluster).daemon.node.history
    found = [event for ident in history.known() for event in events_of(history.entry(ident))]
    assert [event.node for event in found if event.type == "node-rebooted"] == [rebooted.name]
