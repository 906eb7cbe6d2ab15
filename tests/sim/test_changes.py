"""Which changes of a served volume its primary refuses, and that a refusal leaves the label as it was."""

from __future__ import annotations

import pytest

from hactl.api.drivers.luns import PREPARE_MS, SETTLE_MS
from hactl.config.storage_orders import ordered_moves
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings, to_json
from hactl.protocol.nodes import DrainNode
from hactl.protocol.volumes import RescanDisks, SetVolume
from hactl.snapshots.requests import ManageSnapshots

from .kernel import NoSnapshots, SimVolumeService
from .loop import pause
from .outages import complaints
from .scenario import scenario

OLD, NEW = "10.9.0.1/24", "10.9.0.2/24"
SNAPSHOT = {"volume": "v1", "verb": "create", "name": "", "keep": 0}


def change(cluster, phase, refusal, **settings):
    """Asks for the change when v1 is in that phase. It must be refused with this text, or else reach the label."""
    cluster.start()
    cluster.until(lambda: (report := cluster.reports(cluster.n1).get("v1")) and report.phase == phase)
    before, request = cluster.label(cluster.unit), ChangeSettings(volume="v1", **settings)
    if refusal:
        with pytest.raises(HaError, match=refusal):
            cluster.call(cluster.n1, SetVolume(node="n1", change=to_json(request)))
        assert cluster.label(cluster.unit) == before
    else:
        cluster.call(cluster.n1, SetVolume(node="n1", change=to_json(request)))
        assert {name: getattr(cluster.label(cluster.unit), name) for name in request.settings()} == request.settings()


@pytest.mark.parametrize(
    ("phase", "clients", "force", "refusal"),
    [
        ("serving", ("10.9.0.21",), False, "10.9.0.21 still use"),
        ("reclaiming", (), False, "still reclaiming"),
        ("serving", ("10.9.0.21",), True, None),
        ("serving", (), False, None),
    ],
)
def test_a_floating_ip_is_given_up_only_when_no_client_uses_it(monkeypatch, phase, clients, force, refusal):
    def clients_of(self, addresses):
        return clients if OLD in map(str, addresses) else ("10.9.0.99",)

    monkeypatch.setattr(SimVolumeService, "clients_of", clients_of, raising=False)
    with scenario(nodes=1) as cluster:
        cluster.relabel(cluster.unit, address=f"{NEW},{OLD}")
        change(cluster, phase, refusal, address=NEW, force=force)


@pytest.mark.parametrize(
    ("phase", "times", "refusal"),
    [
        ("serving", {"grace_s": 30}, "an NFS lease of 60 s until the volume moves"),
        ("serving", {"lease_s": 10, "grace_s": 10}, "an NFS lease of 60 s until the volume moves"),
        ("reclaiming", {"grace_s": 70}, "still reclaiming"),
        ("serving", {"grace_s": 70}, None),
        ("serving", {"lease_s": 10}, None),
    ],
)
def test_the_next_grace_period_covers_the_nfs_lease_that_clients_have(monkeypatch, phase, times, refusal):
    """The running nfsd has a lease of 60 s, because the change to 20 s has not moved the volume yet."""
    monkeypatch.setattr(SimVolumeService, "lease_s", lambda self: 60, raising=False)
    with scenario(nodes=1) as cluster:
        cluster.relabel(cluster.unit, lease_s=20, grace_s=80)
        change(cluster, phase, refusal, **times)


@pytest.mark.parametrize("volume", ["v1", "unknown"])
def test_a_node_refuses_to_change_a_volume_that_it_does_not_serve(volume):
    with scenario(nodes=1) as cluster:
        cluster.stand_by()
        with pytest.raises(HaError, match=f"n1 does not serve volume {volume}"):
            cluster.call(cluster.n1, SetVolume(node="n1", change=to_json(ChangeSettings(volume=volume, weight=2))))


def test_the_label_shows_that_a_volume_has_classic_snapshots(monkeypatch):
    monkeypatch.setattr(NoSnapshots, "flush", lambda self: None, raising=False)
    monkeypatch.setattr(NoSnapshots, "make", lambda self, name, keep, spare: (name, ()), raising=False)
    with scenario(nodes=3) as cluster:
        cluster.start()
        primary = cluster.until(lambda: cluster.server("v1"))
        cluster.run(1500)
        # hactld records the new label with its epoch, which the checker would take for a second acquisition.
        monkeypatch.setattr(cluster.checker, "acquired", lambda *args: None)
        cluster.call(primary, ManageSnapshots(node=primary.name, **SNAPSHOT))
        assert cluster.label(cluster.unit).snapshots


def test_the_node_that_asked_for_a_change_knows_its_effect_when_the_reply_arrives():
    async def change(host, weight):
        request = SetVolume(node=primary.name, change=to_json(ChangeSettings(volume="v1", weight=weight)))
        await host.daemon.handlers.router.answer(request)
        return host.daemon.node.facts().reports_of("v1")[primary.name].weight

    with scenario() as cluster:
        primary, backups = cluster.serve()
        for weight, host in enumerate([*backups, primary], start=2):
            task = host.daemon.loop.create_task(change(host, weight))
            cluster.until(task.done)
            assert task.result() == weight


@pytest.mark.parametrize("settings", [{"threads": 16}, {"name": "home"}])
def test_hactld_moves_a_volume_for_its_settings_although_all_daemons_restart(settings):
    with scenario() as cluster:
        primary, backups = cluster.serve()
        cluster.renamed["home"], epoch, name = "v1", cluster.label(cluster.unit).epoch, settings.get("name", "v1")
        for host in backups:
            cluster.call(host, DrainNode())  # This drain ends with the restart.
        request = SetVolume(node=primary.name, change=to_json(ChangeSettings(volume="v1", **settings)), then_move=True)
        assert cluster.call(backups[0], request) == {"move_ordered": True}
        cluster.run(1000)
        assert "its settings changed; no node is ready" in str(complaints(primary))
        for host in cluster.hosts.values():
            host.daemon.kill(restart=True, restart_ms=200)
        cluster.until(lambda: cluster.server("v1") in backups)
        cluster.run(10_000)
        assert cluster.label(cluster.unit).epoch == epoch + 1 and not cluster.reports(primary)[name].move_due
        assert not ordered_moves(primary.daemon.node.directives.known)


@pytest.mark.parametrize("scans", [False, True])
@pytest.mark.parametrize("after_ms", range(0, 2000, 500))
def test_clients_are_served_until_the_next_primary_has_prepared_the_new_settings(monkeypatch, after_ms, scans):
    prepare, prepared = SimVolumeService.prepare, set()

    def prepare_slowly(service):
        if service.spec.threads == 16 and service._host not in prepared:
            pause(service._host.world.current, 2900)
            prepared.add(service._host)
        prepare(service)

    monkeypatch.setattr(SimVolumeService, "prepare", prepare_slowly)
    with scenario() as cluster:
        primary, backups = cluster.serve()
        cluster.run(after_ms)
        wanted = to_json(ChangeSettings(volume="v1", threads=16))
        cluster.call(primary, SetVolume(node=primary.name, change=wanted, then_move=True))
        if scans:
            cluster.call(primary, RescanDisks(volume="v1", after="volume set"))
        cluster.until(lambda: cluster.reports(primary)["v1"].phase != "serving")
        in_time = prepared.copy()
        cluster.until(lambda: cluster.server("v1") in backups)
        assert cluster.server("v1") in in_time


def test_an_earlier_change_of_settings_neither_hastens_nor_delays_the_move_for_the_next():
    with scenario() as cluster:
        cluster.serve()
        for threads in range(9, 15):
            primary, began_ms = cluster.server("v1"), cluster.world.now
            wanted = to_json(ChangeSettings(volume="v1", threads=threads))
            cluster.call(primary, SetVolume(node=primary.name, change=wanted, then_move=True))
            cluster.until(lambda primary=primary: cluster.reports(primary)["v1"].phase != "serving")
            assert SETTLE_MS <= cluster.world.now - began_ms < PREPARE_MS
            cluster.run(3000)
