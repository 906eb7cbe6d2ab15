"""hactld finishes a change of LUNs without a command, whichever node fails at whichever step."""

import asyncio
import itertools
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import pytest

from fencing.testing.fake import seed_label
from hactl.api import routing
from hactl.api.errands import Errands
from hactl.cluster.messages import Rescan
from hactl.config.storage_orders import storage_of, storage_order
from hactl.protocol.luns import ChangeStorage, EndOrders
from hactl.protocol.nodes import DrainNode
from hactl.protocol.placement import StartVolume, StopVolume
from hactl.protocol.volumes import GetStopState, RescanDisks
from hactl.volume import wiring
from hactl.volume.changes import check, interface, lun_set

from .disk import Path, Unit
from .kernel import SimVolumeService
from .loop import pause
from .outages import complaints
from .scenario import scenario
from .test_inventory import specs, with_second_lun  # noqa: F401

pytestmark = [pytest.mark.sim, pytest.mark.usefixtures("specs")]


def run_from_thread(cluster, coroutine, loop):
    """A simulated thread cannot wait on a real future."""
    task = loop.create_task(coroutine)
    while not task.done():
        pause(cluster.world.current, 1)
    return task


@contextmanager
def replacing(monkeypatch, grows=False):
    """v1 is on two LUNs, and has the order to replace the one without the simulated data, or to grow onto a third."""
    with scenario() as cluster:
        with_second_lun(cluster, monkeypatch)
        cluster.spare = Unit(cluster.world, cluster.checker, "naa.spare", persists=True)
        cluster.checker.add_disk(cluster.spare, "", 0)
        for unit in (cluster.spare, cluster.foreign):  # A released LUN rightly loses its owner.
            cluster.checker._disks[unit.name].void = True
        for host in cluster.hosts.values():
            host.paths["/dev/spare"] = Path(host, cluster.spare)
        for module in (interface, lun_set):
            monkeypatch.setattr(module, "open_lun", lambda device: wiring.open_lun(device, True))
        for module in (check, lun_set):
            monkeypatch.setattr(module, "refuse_misfit", lambda *_: 0)
        monkeypatch.setattr(interface, "refuse_full", lambda *_: None)
        monkeypatch.setattr(interface, "blank", lambda device: cluster.n1.paths[device].unit.blocks.clear())
        monkeypatch.setattr(lun_set, "partition_disk", lambda *_, **__: pause(cluster.world.current, 100))
        monkeypatch.setattr(Errands, "test_luns", lambda *_: asyncio.sleep(0.3))
        monkeypatch.setattr(SimVolumeService, "settle", lambda self: "", raising=False)
        monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", partial(run_from_thread, cluster))
        cluster.serve()
        before = cluster.label(cluster.unit).wwids
        request = ChangeStorage(volume="v1", joins=(cluster.spare.name,), leaves=cluster.foreign.name, before=before)
        cluster.call(cluster.n1, replace(request, leaves="") if grows else request)
        yield cluster


def nodes(cluster):
    return [host.daemon.node for host in cluster.hosts.values() if host.daemon and host.daemon.ready]


def order(cluster):
    return storage_order(nodes(cluster)[0].directives.known, cluster.label(cluster.unit).volume_uuid)


def stage(cluster):
    return cluster.label(cluster.unit).seq, bool(cluster.spare.blocks), cluster.server("v1"), order(cluster)


def finish(cluster):
    for _ in range(120):
        cluster.run(1000)
        if not order(cluster).pending:
            return set(order(cluster).after)
    raise AssertionError("\n".join(cluster.world.story()[-40:]))


@pytest.mark.parametrize("victim", ["primary", "leader", "every hactld"])
@pytest.mark.parametrize("grows", [False, True])
def test_a_change_finishes_after_a_failure_at_any_step(monkeypatch, victim, grows):
    for steps in itertools.count():
        with replacing(monkeypatch, grows) as cluster:
            for _ in range(steps):
                cluster.until(lambda before=stage(cluster), cluster=cluster: stage(cluster) != before)  # noqa: B008
            if not order(cluster).pending:
                break
            name = cluster.label(cluster.unit).owner if victim == "primary" else nodes(cluster)[0].view.leader
            for host in cluster.hosts.values():
                if victim == "every hactld":
                    host.daemon.kill(restart=True, restart_ms=200)
                elif host.name == name:
                    host.crash()
            cluster.run(2000)
            wanted = {cluster.unit.name, cluster.spare.name, *[cluster.foreign.name] * grows}
            assert finish(cluster) == set(cluster.label(cluster.unit).wwids) == wanted
            assert grows or not (cluster.foreign.blocks or cluster.foreign.state().keys)
    assert steps > (5 if grows else 10)


def test_a_replayed_order_changes_nothing(monkeypatch):
    with replacing(monkeypatch) as cluster:
        first = order(cluster)
        finish(cluster)
        label, node = cluster.label(cluster.unit), nodes(cluster)[0]
        cluster.n1.daemon.run(lambda: node.directives.issue(storage_of(label.volume_uuid), first.stored(""), 0))
        assert order(cluster).pending and finish(cluster) == set(label.wwids)
        assert cluster.label(cluster.unit).seq == label.seq


def test_an_order_that_is_cancelled_during_the_test_of_its_lun_never_begins(monkeypatch):
    with replacing(monkeypatch) as cluster:
        testing = []
        monkeypatch.setattr(Errands, "test_luns", lambda *_: testing.append(True) or asyncio.sleep(3))
        cluster.until(lambda: testing)
        cluster.call(cluster.n1, ChangeStorage(volume="v1"))
        assert finish(cluster) == {cluster.unit.name, cluster.foreign.name} and not cluster.spare.blocks


def test_an_imported_volume_follows_its_label_and_is_missed_again():
    with scenario() as cluster:
        cluster.serve()
        hosts, cluster.outages.may_be_stopped = cluster.hosts.values(), lambda volume: True
        cluster.call(cluster.n1, StopVolume(volume="v1"))
        cluster.until(lambda: nodes(cluster)[0].facts().pending("v1") is None)
        label, blocks = cluster.label(cluster.unit), dict(cluster.unit.blocks)
        cluster.unit.blocks.clear()
        cluster.call(cluster.n1, RescanDisks(removed=label.volume_uuid))
        cluster.until(lambda: not any(map(cluster.reports, hosts)))
        cluster.call(cluster.n1, EndOrders(uuid=label.volume_uuid))
        cluster.unit.blocks.update(blocks)
        seed_label(cluster.unit, replace(label, wanted="started", seq=1))
        cluster.until(lambda: cluster.server("v1"))
        cluster.run(10_000)
        for host in hosts:
            host.crash()
            del host.paths["/dev/sda"]
            host.boot()
        cluster.run(20_000)
        assert "no node reports its disks" in str(complaints(cluster.n1))


def test_a_started_volume_is_missed_although_no_node_was_ever_assigned_to_it():
    with scenario() as cluster:
        n1, n2, n3 = cluster.hosts.values()
        del n2.paths["/dev/sda"], n3.paths["/dev/sda"]
        cluster.stand_by()
        cluster.until(cluster.leader)
        cluster.run(3000)
        cluster.call(n1, DrainNode())
        cluster.run(500)
        cluster.call(n1, StartVolume(volume="v1"))
        cluster.run(3000)
        n1.crash()
        del n1.paths["/dev/sda"]
        n1.boot()
        cluster.until(lambda: "no node reports its disks" in str(complaints(n2)))


def test_a_node_that_missed_the_removal_of_a_volume_forgets_it_too(monkeypatch):
    with scenario() as cluster:
        cluster.serve()
        cluster.outages.may_be_stopped = lambda volume: True
        cluster.call(cluster.n1, StopVolume(volume="v1"))
        cluster.until(lambda: nodes(cluster)[0].facts().pending("v1") is None)
        uuid = cluster.label(cluster.unit).volume_uuid
        cluster.unit.blocks.clear()
        monkeypatch.setattr(routing, "Rescan", lambda removed: Rescan())
        assert not cluster.call(cluster.n1, GetStopState(volume="v1")).removed
        cluster.call(cluster.n1, RescanDisks(volume="v1", removed=uuid))
        cluster.until(lambda: not any(map(cluster.reports, cluster.hosts.values())))
        cluster.run(1000)
        assert [cluster.call(cluster.n1, GetStopState(volume=name)).removed for name in ("v1", "v2")] == [True, False]
