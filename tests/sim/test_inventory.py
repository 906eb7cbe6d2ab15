"""What a node reports and serves as its disks appear, get other names, vanish and fall silent."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fencing.acquisition._threads import Threads
from fencing.acquisition.spread import in_turn
from fencing.devices._disk import LABEL_OFFSETS, RECORDS_END, RECORDS_OFFSET
from fencing.model import Key
from fencing.testing.fake import own, seed_label
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings, to_json
from hactl.protocol.phases import VolumePhase
from hactl.protocol.placement import StartVolume, StopVolume
from hactl.protocol.volumes import RescanDisks, SetVolume
from hactl.volume import wiring
from hactl.volume.storage.disks import ANSWER_S

from .host import FOREIGN_DEVICE, WITNESS_DEVICE
from .kernel import SimVolumeService
from .loop import pause
from .outages import status_on
from .scenario import SCAN_MS, scenario
from .test_hangs import server
from .test_storage import run, running

OPEN_MS = 5


@pytest.fixture
def alone():
    """A cluster of one node. It sees v1 on /dev/sda, and a blank disk."""
    with scenario(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def specs(monkeypatch):
    """Collects the settings of every NFS service that is made. Each of them keeps its data on /dev/sda."""
    made, init = [], SimVolumeService.__init__

    def record(self, host, spec):
        made.append(spec)
        init(self, host, replace(spec, device="/dev/sda") if spec.device not in host.paths else spec)

    monkeypatch.setattr(SimVolumeService, "__init__", record)
    return made


class Descriptors:
    """The disks that are open, as (node, device). Opening takes time, which the simulation allows only on a thread."""

    def __init__(self, cluster, monkeypatch):
        self.open = []
        self.refused = set()
        open_lun = wiring.open_lun

        def opened(device, labelled):
            pause(cluster.world.current, OPEN_MS)
            if device in self.refused:
                raise OSError(f"{device} cannot be opened")
            lun, entry = open_lun(device, labelled), (cluster.world.current.host.name, device)
            self.open.append(entry)
            lun.port.close = lambda: self.open.remove(entry)
            return lun

        monkeypatch.setattr(wiring, "open_lun", opened)


def with_second_lun(cluster, monkeypatch):
    """The blank disk becomes a LUN of v1. The simulation has no real threads, so the LUNs are asked in turn."""
    monkeypatch.setattr(Threads, "__call__", lambda self, tasks: in_turn(tasks))
    units = cluster.foreign, cluster.unit
    label = replace(cluster.label(cluster.unit), stack="lvm", wwids=tuple(unit.name for unit in units))
    for unit in units:
        seed_label(unit, label)
    own(cluster.foreign, b"n1", cluster.unit.state().holders[0])


def test_a_label_with_a_grace_period_shorter_than_the_nfs_lease_is_served_with_a_safe_one(specs, alone):
    alone.relabel(alone.unit, lease_s=60, grace_s=10)
    alone.serve()
    assert {(spec.lease_s, spec.grace_s) for spec in specs} == {(60, 60)}
    assert alone.has_logged("grace_s = 10 < lease_s = 60")


def test_client_records_lie_on_each_lun_since_any_may_be_replaced(specs, alone, monkeypatch):
    with_second_lun(alone, monkeypatch)
    alone.serve()
    room = specs[-1].room
    assert room.partitions == (FOREIGN_DEVICE, "/dev/sda")
    assert (LABEL_OFFSETS[0] + room.offset, room.size) == (RECORDS_OFFSET, RECORDS_END - RECORDS_OFFSET)


def test_a_silent_disk_is_reported_and_read_once_and_delays_no_volume(alone):
    path = alone.n1.paths[FOREIGN_DEVICE]
    path.cut("silent", None)
    alone.serve()
    alone.run(2 * SCAN_MS)
    assert len(path.hung) == 1
    assert f"{FOREIGN_DEVICE}: " in alone.problems(alone.n1)
    assert "not known whether it holds a volume" in alone.problems(alone.n1)
    path.heal("silent")
    alone.until(lambda: not alone.problems(alone.n1))


def test_a_disk_that_falls_silent_is_not_taken_for_missing(alone):
    alone.stand_by()
    alone.n1.paths["/dev/sda"].cut("silent", None)
    alone.run(SCAN_MS)
    report = alone.reports(alone.n1)["v1"]
    assert not report.ready and "its disk has not answered" in report.why


def test_a_restarted_hactld_reports_its_volume_without_waiting_for_the_silent_disk(alone):
    alone.serve()
    alone.n1.paths["/dev/sda"].cut("silent", None)
    began_ms = alone.world.now
    alone.n1.daemon.kill(restart=True, restart_ms=10)
    alone.until(lambda: (report := alone.reports(alone.n1).get("v1")) and report.holding)
    assert alone.world.now - began_ms < ANSWER_S * 1000
    alone.run(SCAN_MS)
    assert not alone.has_logged("not known whether it holds a volume")


def test_a_restarted_hactld_does_not_claim_to_hold_a_volume_that_lacks_a_lun(specs, alone, monkeypatch):
    with_second_lun(alone, monkeypatch)
    alone.serve()
    del alone.n1.paths[FOREIGN_DEVICE]
    alone.restart_hactld(alone.n1)
    alone.run(2000)
    assert alone.reports(alone.n1) == {}
    assert "1 of its 2 disks are not seen" in alone.problems(alone.n1)


def test_a_backup_node_takes_a_volume_whose_disk_got_another_device_name(monkeypatch):
    with scenario(nodes=2) as cluster:
        disks = Descriptors(cluster, monkeypatch)
        primary, [backup] = cluster.serve()
        for host in (primary, backup):
            host.paths["/dev/sdq"] = host.paths.pop("/dev/sda")
        cluster.run(SCAN_MS)
        assert [cluster.reports(host)["v1"].device for host in (primary, backup)] == ["/dev/sda", "/dev/sdq"]
        assert disks.open == [(primary.name, "/dev/sda"), (backup.name, "/dev/sdq")]
        assert cluster.server("v1") is primary, "a volume in use keeps its devices"
        cluster.command("move", volume="v1", node=backup.name)
        cluster.until(lambda: cluster.server("v1") is backup)


def test_a_lun_that_cannot_be_opened_is_named_and_the_others_are_closed(specs, monkeypatch):
    with scenario(nodes=1) as cluster:
        disks = Descriptors(cluster, monkeypatch)
        disks.refused = {"/dev/sda"}
        with_second_lun(cluster, monkeypatch)
        cluster.start()
        cluster.run(1500)
        report = cluster.reports(cluster.n1)["v1"]
        assert (report.ready, report.why, disks.open) == (False, "/dev/sda cannot be opened", [])
        disks.refused = set()
        cluster.until(lambda: cluster.server("v1"))


@pytest.mark.parametrize("uuid", ["a-lower-uuid", "z-higher-uuid"])
def test_of_two_volumes_with_one_name_both_are_reported_and_the_served_one_is_kept(alone, uuid):
    alone.serve()
    seed_label(alone.foreign, replace(alone.label(alone.unit), volume_uuid=uuid, wwids=("foreign",), member=0))
    for restart in (False, True):
        if restart:
            alone.restart_hactld(alone.n1)
        alone.run(SCAN_MS)
        report = alone.reports(alone.n1)["v1"]
        assert (report.uuid, report.phase) == ("uuid-v1", "serving")
        assert report.claims == {"uuid-v1": "lun1 = /dev/sda", uuid: f"foreign = {FOREIGN_DEVICE}"}


def test_a_held_volume_whose_disk_returns_together_with_a_rival_is_kept(alone):
    """The restarted hactld saw no disk, so only its record says which of the two is mounted."""
    alone.serve()
    path = alone.n1.paths.pop("/dev/sda")
    alone.restart_hactld(alone.n1)
    alone.run(500)
    assert alone.reports(alone.n1) == {}
    seed_label(alone.foreign, replace(alone.label(alone.unit), volume_uuid="a-lower", wwids=("foreign",), member=0))
    alone.n1.paths["/dev/sda"] = path
    assert alone.until(lambda: alone.reports(alone.n1).get("v1")).uuid == "uuid-v1"


def test_another_volume_with_the_same_name_replaces_one_whose_disk_is_gone(alone):
    alone.stand_by()
    seed_label(alone.foreign, replace(alone.label(alone.unit), volume_uuid="other", wwids=("foreign",), member=0))
    alone.run(SCAN_MS)
    assert alone.reports(alone.n1)["v1"].uuid == "uuid-v1"
    del alone.n1.paths["/dev/sda"]
    alone.run(SCAN_MS)
    assert alone.reports(alone.n1)["v1"].claims == {"other": f"foreign = {FOREIGN_DEVICE}"}


def test_a_node_that_waits_to_serve_removes_a_late_registration(alone):
    """Otherwise that registration could write for as long as the node waits."""
    alone.checker.when_next("takeover", lambda host: setattr(host.kernel, "connected", False))
    alone.start()
    alone.until(lambda: (report := alone.reports(alone.n1).get("v1")) and report.phase == "waiting")
    owner = Key.parse(alone.unit.state().holders[0])
    with alone.checker.late_command():
        alone.unit.connect(b"n2").register(0, replace(owner, node=2, epoch=owner.epoch - 1).value)
        alone.checker.unit_changed(alone.unit, "a late registration")
    alone.run(2500)
    assert alone.reports(alone.n1)["v1"].phase == "waiting"
    assert alone.unit.state().keys == (owner.value,)


@pytest.mark.parametrize(
    ("failing", "problem"),
    [
        ("hactl.volume.storage.disks.disks", "scanning the disks"),
        ("hactl.volume.upkeep.readiness._check_readiness", "checking the readiness for volume v1"),
    ],
)
def test_an_unexpected_error_in_periodic_work_is_reported_and_the_work_is_repeated(alone, failing, problem):
    alone.stand_by()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failing, lambda *args: 1 / 0)
        alone.run(SCAN_MS)
        assert problem in alone.problems(alone.n1) and "v1" in alone.reports(alone.n1)
    alone.until(lambda: alone.is_ready(alone.n1) and not alone.problems(alone.n1))


def test_a_volume_without_labels_is_forgotten_only_if_an_administrator_removed_it(alone):
    alone.stand_by()
    alone.outages.may_be_stopped = lambda volume: True
    alone.unit.blocks.clear()
    alone.run(SCAN_MS)
    assert not alone.reports(alone.n1)["v1"].ready
    alone.call(alone.n1, RescanDisks(removed="uuid-v1"))
    alone.until(lambda: alone.reports(alone.n1) == {})


def test_a_new_volume_is_served_under_the_name_of_one_that_was_stopped_and_removed(alone):
    alone.serve()
    alone.outages.may_be_stopped = lambda volume: True
    alone.call(alone.n1, StopVolume(volume="v1"))
    alone.until(lambda: alone.reports(alone.n1)["v1"].phase == "standby")
    label = alone.label(alone.unit)
    alone.unit.blocks.clear()
    alone.call(alone.n1, RescanDisks(removed="uuid-v1"))
    alone.until(lambda: alone.reports(alone.n1) == {})
    alone.checker._acked.clear()  # A client may read the new volume, which lacks the writes to the erased one.
    seed_label(alone.unit, replace(label, volume_uuid="another", wanted="started"))
    alone.until(lambda: alone.server("v1"))
    assert not alone.has_logged("this node is revoked")


def test_a_volume_that_was_renamed_elsewhere_uses_no_epoch_of_its_old_name_again(monkeypatch):
    with scenario(nodes=1) as cluster:
        disks = Descriptors(cluster, monkeypatch)
        cluster.renamed["w1"] = "v1"
        cluster.stand_by()
        cluster.n1.daemon.node.records.intend("v1", 77)
        cluster.relabel(cluster.unit, volume="w1", seq=2, wanted="started")
        cluster.until(lambda: cluster.server("v1"))
        assert (list(cluster.reports(cluster.n1)), cluster.label(cluster.unit).epoch) == (["w1"], 78)
        assert disks.open == [("n1", "/dev/sda")]


def test_a_served_volume_is_reported_under_its_new_name_and_stays_mounted_when_hactld_restarts(alone):
    alone.renamed["w1"] = "v1"
    alone.serve()
    mount = alone.n1.kernel.mounts["v1"]
    alone.call(alone.n1, SetVolume(node="n1", change=to_json(ChangeSettings(volume="v1", name="w1"))))
    alone.restart_hactld(alone.n1)
    alone.run(SCAN_MS)
    assert {name: report.phase for name, report in alone.reports(alone.n1).items()} == {"w1": "serving"}
    assert alone.n1.kernel.mounts["v1"] is mount


def test_a_served_volume_whose_label_gets_the_name_of_another_one_displaces_neither():
    with scenario(nodes=1, volumes=2) as cluster:
        cluster.serve()
        cluster.until(lambda: cluster.server("v2"))
        cluster.relabel(cluster.unit, volume="v2", seq=99)
        cluster.run(SCAN_MS)
        uuids = {name: report.uuid for name, report in cluster.reports(cluster.n1).items()}
        assert uuids == {"v1": "uuid-v1", "v2": "uuid-v2"}


def test_a_quorum_witness_that_is_attached_after_the_start_is_found():
    with scenario(nodes=2, witness=True) as cluster:
        path = cluster.n1.paths.pop(WITNESS_DEVICE)
        cluster.start()
        cluster.until(lambda: (status := status_on(cluster.n1)) and status.witness)
        assert not status_on(cluster.n1).witness.luns[0].reachable
        cluster.n1.paths[WITNESS_DEVICE] = path
        cluster.until(lambda: status_on(cluster.n1).witness.luns[0].reachable)


def test_an_order_never_goes_to_another_volume_of_the_same_name():
    with scenario() as cluster:
        primary, (confused, _) = cluster.serve()
        cluster.outages.may_be_stopped = lambda volume: True
        cluster.label_foreign("v1")
        cluster.restart_hactld(confused)
        cluster.until(lambda: {each.uuid for each in cluster.reports(confused).values()} == {"of another volume"})
        cluster.run(SCAN_MS)
        cluster.call(primary, StopVolume(volume="v1"))
        cluster.until(lambda: not any(host.kernel.mounts for host in cluster.hosts.values()))
        assert cluster.label(cluster.unit).wanted == "stopped"
        cluster.run(1000)
        with pytest.raises(HaError, match="2 volumes have this name"):
            cluster.call(primary, StartVolume(volume="v1"))


def test_a_node_that_last_read_the_label_of_an_unfinished_volume_does_not_stop_it():
    """`volume add` first writes labels that say "stopped". The node that gets the volume may have read no later one."""

    def acquiring():
        found = (host.daemon.node.volumes.seen["v1"] for host in backups)
        return next((volume for volume in found if volume.runtime.machine.phase is VolumePhase.ACQUIRING), None)

    with running() as cluster:
        old = server(cluster)
        backups = [host for host in cluster.hosts.values() if host is not old]
        old.crash()
        for _ in range(5000):
            if volume := acquiring():
                break
            run(cluster, 1)
        volume.label = replace(volume.label, wanted="stopped", seq=volume.label.seq - 1)
        epoch = volume.label.epoch
        run(cluster, 10_000)
        assert (volume.served, volume.epoch) == (True, epoch + 1)
