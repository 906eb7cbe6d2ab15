"""Adopting another server's data, on fake disks: what is refused, what is fenced, and interruptions at every step."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner, Result

from fencing import _format
from fencing.acquisition.acquire import acquire
from fencing.acquisition.handle import Handle, verify
from fencing.acquisition.ownership import Lost
from fencing.devices import _discover
from fencing.devices._disk import NoLabels
from fencing.errors import DeviceBusy, FencingError, FormatRefused, LabelError, LabelProblem
from fencing.label import Disk, Label, VolumeSettings
from fencing.model import Identity
from fencing.port import Lun
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, own, seed_label
from fencing.testing.faulty import Crash, Fault, faulty_lun, run_with
from fs.adoption._old_server import OldClients
from fs.adoption.layout import DataLayout, LunPlace, MapSegment
from fs.mount.superblock import SuperBlock
from hactl.cli.disks import overwrite
from hactl.cli.volume import adopt as cli
from hactl.cli.volume import start_stop
from hactl.cluster.messages import ORDER_NONE
from hactl.doctor import _host
from hactl.errors import HaError, RequestRefused
from hactl.protocol import changes
from hactl.protocol.volumes import StopState
from hactl.volume import admin
from hactl.volume.offline import adopt, disks, stopped
from hactl.volume.offline.adopt import Adoption
from hactl.volume.offline.foreign import ForeignData
from hactl.volume.offline.stopped import StoppedVolume
from hactl.volume.storage import interface
from hactl.volume.storage.erasure.rules import DiskContents
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.sets import gather
from hactl.volume.wiring import make_volume
from tests.fencing.conftest import CLUSTER, at_once, counting_clock, label_for
from tests.fs.adoption.surveys import etab, survey
from tests.hactl.cli.examples import run
from tests.hactl.volume.test_lun_change import in_one_thread

NODES = {number: Identity(cluster_uuid=CLUSTER, node=number, node_name=f"n{number}") for number in (1, 2, 3)}
CONFIG: Any = SimpleNamespace(identity=NODES[1], cluster=SimpleNamespace(uuid=CLUSTER))
NEW = VolumeSettings(
    cluster_name="demo", volume="v1", wanted="started", fstype="ext4", address="10.77.1.50/24", lease_s=10, grace_s=10
)
DATA = ("a", "z")
"""The label's LUN sorts between them."""
LAYOUT = DataLayout((MapSegment(2048, (LunPlace("a", 8), LunPlace("z", 8)), 128),))
CONTENT = dict.fromkeys((0, FakeLabels.FIRST_BLOCK, FakeLabels.FIRST_BLOCK + 1), b"their data")
EXT4 = SuperBlock(fstype="ext4", dirty=False, had_errors=False, journal_bytes=0, uuid=bytes(range(16)))
CLIENTS = OldClients(nfs4={b"c1": b""})


@dataclass
class Site:
    """Every change to a disk asks `choose` what becomes of it."""

    units: dict[str, FakeLogicalUnit]
    choose: Callable[[str, bool], Fault] = lambda operation, changes: Fault.NONE
    file_system: SuperBlock = EXT4
    busy: str = ""
    contents: list[str] = field(default_factory=list)
    recorded: OldClients | None = None

    def open(self, device: str, *, labelled: bool = True, node: int = 1) -> Lun:
        lun = fake_lun(self.units[device], b"n%d" % node, lambda: "" if labelled else self.busy)
        return faulty_lun(replace(lun, labelled=labelled), lambda *step: self.choose(*step))

    def disk(self, wwid: str) -> Disk:
        label: Label | FencingError | None
        try:
            label = found.label if (found := FakeLabels(self.units[wwid], b"").read()) else None
        except LabelError as error:
            label = error
        return Disk(device=wwid, wwid=wwid, size_bytes=self.units[wwid].size_bytes, label=label)

    @property
    def label(self) -> Any:
        return self.disk("m").label

    def step(self, name: str, action: Callable[[], None]) -> None:
        run_with(self.choose(name, True), name, True, "m", action)

    def adopt(self, released: Callable[[], OldClients] = lambda: CLIENTS, name: str = "v1") -> None:
        adoption = Adoption.find(name, "vg/lv", "m", CONFIG, overwrite=False)
        if not adoption.done:
            adoption.carry_out(adoption.label(replace(NEW, volume=name), scope="old", old_lease_s=90), released, print)

    def acquire(self, node: int, wwids: tuple[str, ...] = ("m", *DATA)) -> Handle:
        luns = [self.open(wwid, labelled=wwid == "m", node=node) for wwid in wwids]
        return acquire(luns, NODES[node], floor=0, intent=print, clock=counting_clock(), settle=at_once)

    def remove(self) -> None:
        StoppedVolume.find("v1", CONFIG, lambda: StopState(stopped=True), print).remove(with_data=False)

    def writers(self, wwid: str) -> list[str]:
        return [name for name in ("old", "n1", "n2", "n3") if self.units[wwid].may_write(name.encode())]

    def assert_data_untouched(self) -> None:
        assert [self.units[wwid].blocks for wwid in DATA] == [CONTENT, CONTENT]

    def assert_returned(self) -> None:
        self.assert_data_untouched()
        assert not any(self.units[wwid].registrations for wwid in DATA)

    def clear(self) -> None:
        self.units = {wwid: FakeLogicalUnit(name=wwid, size_bytes=8 << 20) for wwid in ("m", *DATA)}
        self.contents, self.recorded = [], None
        for wwid in DATA:
            self.units[wwid].blocks.update(CONTENT)

    def cut(self, command: Callable[[], None], at: int, fault: Fault) -> bool:
        """Returns whether the command had that many changes to make."""
        numbers = count()
        self.choose = lambda operation, changes: fault if changes and next(numbers) == at else Fault.NONE
        with contextlib.suppress(Crash, FencingError):
            command()
        self.choose = lambda operation, changes: Fault.NONE
        return next(numbers) > at


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    in_one_thread(monkeypatch)
    made = Site({})
    made.clear()
    data = ForeignData(name="vg/lv", layout=LAYOUT, devices={wwid: wwid for wwid in DATA}, neighbours=())
    for module in (adopt, _format):
        monkeypatch.setattr(module, "open_lun", made.open)
        monkeypatch.setattr(module, "contents", lambda device: made.contents)
        monkeypatch.setattr(module, "erase_labels", lambda lun: made.step("erase", made.units[lun.wwid].blocks.clear))
    monkeypatch.setattr(_format, "blank", lambda device: pytest.fail(device) if device[0] != "m" else None)
    for user in (_format, interface):
        monkeypatch.setattr(user, "partition", lambda device, number: f"{device}{number}")
    monkeypatch.setattr(_format, "size_bytes", lambda device: made.units[device].size_bytes)
    monkeypatch.setattr(
        adopt, "partition_disk", lambda *_, **__: made.step("sfdisk", lambda: made.contents.append("gpt"))
    )
    monkeypatch.setattr(
        OldClients, "write", lambda old, *_, nfs3: made.step("records", lambda: setattr(made, "recorded", old))
    )
    monkeypatch.setattr(ForeignData, "find", lambda name: data)
    monkeypatch.setattr(ForeignData, "file_system", lambda _: made.file_system)
    monkeypatch.setattr(stopped, "SETTLE_S", 0)  # Fake disks have no writes in flight.
    monkeypatch.setattr(disks, "STABLE", tmp_path)
    monkeypatch.setattr(disks, "wwid_of", lambda device: device)
    monkeypatch.setattr(_discover, "disks", lambda: map(made.disk, made.units))
    monkeypatch.setattr(_discover, "look_at", made.disk)
    return made


def test_every_owner_fences_the_data_luns_and_writes_nothing_there(site: Site) -> None:
    site.adopt()
    assert (site.label.wanted, site.recorded) == ("started", CLIENTS)
    assert [site.writers(wwid) for wwid in DATA] == [["n1"], ["n1"]]
    second = site.acquire(2)
    site.acquire(3)
    assert [site.writers(wwid) for wwid in site.units] == [["n3"]] * 3
    assert isinstance(verify(second), Lost)
    site.assert_data_untouched()


def test_the_loss_of_one_data_lun_ends_the_right_to_serve(site: Site) -> None:
    site.adopt()
    handle = site.acquire(2)
    site.units["z"].drop(b"n2")
    assert isinstance(verify(handle), Lost)


def test_a_volume_cannot_be_taken_without_all_its_data_luns(site: Site) -> None:
    site.adopt()
    with pytest.raises(LabelError) as refused:
        site.acquire(2, ("m", "a"))
    assert refused.value.problem is LabelProblem.WRONG_SET
    assert site.writers("m") == ["n1"]


FAULTS = (Fault.CRASH_BEFORE, Fault.CRASH_AFTER, Fault.LOST, Fault.UNANSWERED)


@pytest.mark.parametrize("fault", FAULTS)
def test_an_adoption_that_is_cut_at_any_step_can_be_repeated(site: Site, fault: Fault) -> None:
    for at in count():
        site.clear()
        if not site.cut(site.adopt, at, fault):
            break
        assert site.label is None or site.recorded == CLIENTS
        site.adopt()
        assert (site.label.wanted, site.recorded) == ("started", CLIENTS)
        site.acquire(2)
        assert [site.writers(wwid) for wwid in site.units] == [["n2"]] * 3
        site.assert_data_untouched()
    assert at > 12


@pytest.mark.parametrize("fault", FAULTS)
def test_an_adoption_that_is_cut_at_any_step_can_be_undone(site: Site, fault: Fault) -> None:
    for at in count():
        site.clear()
        if not site.cut(site.adopt, at, fault):
            break
        if site.label is not None:
            remove_beside_old_server(site)
        site.assert_returned()


def remove_beside_old_server(site: Site) -> None:
    """The old server keeps, at every step of the removal, each LUN that it can write now."""
    in_use = [wwid for wwid in DATA if "old" in site.writers(wwid)]

    def look(operation: str, changes: bool) -> Fault:
        assert all("old" in site.writers(wwid) for wwid in in_use), operation
        return Fault.NONE

    site.choose = look
    site.remove()
    site.choose = lambda operation, changes: Fault.NONE


@pytest.mark.parametrize("fault", FAULTS)
def test_a_removal_that_is_cut_at_any_step_can_be_repeated(site: Site, fault: Fault) -> None:
    for at in count():
        site.clear()
        site.adopt()
        site.acquire(2)
        if not site.cut(site.remove, at, fault):
            break
        free = {wwid: site.units[wwid].generation for wwid in DATA if not site.units[wwid].registrations}
        if site.label is not None:
            site.remove()
        site.assert_returned()
        assert {wwid: site.units[wwid].generation for wwid in free} == free, "the old server may be using it again"
    assert at > 8


def test_a_file_system_that_is_mounted_at_the_last_moment_is_released_again(site: Site) -> None:
    def mounted_again() -> OldClients:
        site.file_system = replace(EXT4, dirty=True)
        return CLIENTS

    with pytest.raises(FormatRefused, match="is mounted on some host"):
        site.adopt(mounted_again)
    assert site.label.wanted == "stopped"
    site.assert_returned()


@pytest.fixture
def backed_off(site: Site) -> Site:
    """The adoption is unfinished, and the old server has the file system mounted again."""

    def mounted_again() -> OldClients:
        site.file_system = replace(EXT4, dirty=True)
        return CLIENTS

    with pytest.raises(FormatRefused):
        site.adopt(mounted_again)
    return site


def stopped_v1(**state: Any) -> StoppedVolume:
    return StoppedVolume.find("v1", CONFIG, lambda: StopState(stopped=True, **state), print)


def take_stopped(whole: bool) -> None:
    with _format.stopped_volume(["m"], NODES[1], floor=0, intent=print, whole=whole, settle=at_once, data=DATA):
        pass


def check_readiness(site: Site) -> None:
    data = [replace(site.open(wwid, labelled=False, node=2), labels=Mock(read=lambda: None)) for wwid in DATA]
    luns = (site.open("m", node=2), *data)
    disk = FencedDisk(volume="v1", find=lambda: luns, identity=NODES[2], records=Mock(), machine=Mock(), clock=Mock())
    with contextlib.closing(disk):
        disk.check()


TAKERS: dict[str, Callable[[Site], object]] = {
    "failover": lambda site: site.acquire(2),
    "readiness": check_readiness,
    "set": lambda site: stopped_v1().change(changes.ChangeSettings(volume="v1", threads=16)),
    "check": lambda site: stopped_v1().check(repair=False, discard_log=False),
    "whole": lambda site: take_stopped(whole=True),
    "partial": lambda site: take_stopped(whole=False),
}


@pytest.mark.parametrize("taker", TAKERS)
def test_an_unfinished_adoption_cannot_be_taken(backed_off: Site, taker: str) -> None:
    label = backed_off.label
    with pytest.raises(LabelError, match=r"not finished.*repeat `hactl volume adopt`"):
        TAKERS[taker](backed_off)
    assert backed_off.label == label
    backed_off.assert_returned()


def test_stopping_an_unfinished_adoption_reserves_nothing(backed_off: Site) -> None:
    stopped_v1(epoch_meant=9).record_stop()
    backed_off.assert_returned()


def test_an_unfinished_adoption_is_not_started(backed_off: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    sent = Mock()
    monkeypatch.setattr(start_stop, "call", sent)
    monkeypatch.setattr(start_stop, "look", lambda name: (None, Mock(owner=None, uuid=backed_off.label.volume_uuid)))
    monkeypatch.setattr(start_stop, "wait_for_volume", Mock())
    done = run("volume", "start", "v1")
    assert (done.exit_code, sent.called) == (1, False)
    assert "the adoption of volume v1 is not finished" in done.output


def test_a_finished_adoption_that_is_stopped_before_any_node_took_it_can_be_started(site: Site) -> None:
    site.adopt()
    stopped_v1().record_stop()
    assert site.label.wanted == "stopped"
    site.acquire(2)
    assert site.writers("a") == ["n2"]


def test_a_file_system_that_this_node_uses_is_not_reserved(site: Site) -> None:
    site.busy = "mounted on /mnt"
    with pytest.raises(DeviceBusy):
        site.adopt()
    assert site.label is None
    site.assert_returned()


def test_disks_of_somebody_else_are_refused(site: Site) -> None:
    own(site.units["z"], b"old", 0xABCD0001)
    with pytest.raises(RequestRefused, match="fence_scsi"):
        site.adopt()
    site.clear()
    seed_label(site.units["a"], replace(label_for("a"), volume="other"))
    with pytest.raises(RequestRefused, match="a belongs to volume other"):
        site.adopt()
    site.clear()
    site.contents = ["gpt"]
    with pytest.raises(FormatRefused, match="not empty"):
        site.adopt()
    assert not site.units["m"].registrations


def test_adopted_luns_cannot_be_used_for_anything_else(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.adopt()
    with pytest.raises(RequestRefused, match="belongs to volume v1"):
        site.adopt(name="v2")
    monkeypatch.setattr(CONFIG.cluster, "witness", (), raising=False)
    found = DiskContents(device="a", wwids={"a": "a"}, labels={"a": None}, signatures=["ext4"])
    monkeypatch.setattr(overwrite, "read_contents", lambda device: found)
    with pytest.raises(RequestRefused, match="holds the data of the adopted volume v1"):
        overwrite.checked_erasures(["a"], CONFIG, None)


def test_a_needed_lun_that_looks_empty_is_refused_without_force(site, monkeypatch):
    monkeypatch.setattr("hactl.volume.offline.disks.open_lun", lambda name: site.open(name, labelled=False))
    overwrite.require_unneeded(["a"], CONFIG)
    site.adopt()
    site.units["a"].blocks.clear()
    with pytest.raises(RequestRefused, match="has no label, but it is a disk of volume v1"):
        overwrite.require_unneeded(["a"], CONFIG)


def test_the_label_store_of_a_data_lun_cannot_write(tmp_path: Path) -> None:
    with pytest.raises(FencingError, match="adopted volume"):
        NoLabels(str(tmp_path / "disk"), "a").erase()


@pytest.mark.parametrize(
    ("found", "given", "advice"),
    [
        (EXT4, ("usrquota",), "tune2fs"),
        (replace(EXT4, fstype="xfs", quotas=frozenset({"pqnoenforce"})), (), "prjquota"),
    ],
)
def test_quotas_must_stay_as_they_are(site: Site, found: SuperBlock, given: tuple[str, ...], advice: str) -> None:
    site.file_system = found
    adoption = Adoption.find("v1", "vg/lv", "m", CONFIG, overwrite=False)
    with pytest.raises(HaError, match=advice):
        adoption.label(replace(NEW, mount_options=given), scope="old", old_lease_s=90)


def test_a_node_needs_the_data_luns_and_ignores_what_looks_like_a_label_there(site: Site) -> None:
    site.adopt()
    seed_label(site.units["z"], replace(label_for("z"), volume="forged"))
    found, unused = gather(map(site.disk, site.units), CLUSTER)
    [luns] = found.values()
    assert (list(luns.devices), luns.gone, unused) == (["a", "m", "z"], "", {})
    [luns] = gather(map(site.disk, "am"), CLUSTER)[0].values()
    assert luns.gone.endswith(": z")


def test_the_label_of_another_cluster_cannot_hide_a_volume(site: Site) -> None:
    site.adopt()
    theirs = replace(site.label, cluster_uuid="other", wwids=("x",), data_wwids=("m",))
    disks = [*map(site.disk, site.units), Disk(device="x", wwid="x", size_bytes=1, label=theirs)]
    assert [luns.gone for luns in gather(disks, CLUSTER)[0].values()] == [""]


def test_doctor_never_lists_a_data_lun_as_empty(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_host, "disks", lambda: list(map(site.disk, site.units)))
    monkeypatch.setattr(_host, "look_at", site.disk)
    monkeypatch.setattr(_host, "_foreign", lambda device: "")
    assert [disk.contents for disk in _host._disks(_host._read_disks())] == ["", "unknown data", "unknown data"]
    site.adopt()
    assert {(disk.contents, disk.problem) for disk in _host._disks(_host._read_disks())} == {("volume v1", "")}


def command(site: Site, monkeypatch: pytest.MonkeyPatch, *words: str) -> Result:
    """Runs `hactl volume adopt` in a cluster that has no objection."""
    config = SimpleNamespace(identity=NODES[1], cluster=SimpleNamespace(uuid=CLUSTER, name="demo"), numbers={"n1": 1})
    monkeypatch.setattr(cli, "load", lambda path: config)
    monkeypatch.setattr(cli, "_checked_in_cluster", lambda new, adoption: new)
    monkeypatch.setattr(cli, "accepted_risk", lambda *_, **__: "")
    for name in ("refuse_known", "call", "wait_until_served"):
        monkeypatch.setattr(cli, name, lambda *_: None)
    monkeypatch.setattr(adopt, "in_use", lambda device: "")
    monkeypatch.setattr("hactl.volume.offline.disks.visible_disks", lambda: [("m", "m")])
    fixed = ("v1", "vg/lv", "--label-disk", "m", "--address", "10.77.1.50/24", "--no-probe")
    return CliRunner().invoke(cli.volume_adopt, [*fixed, *["--scope", "old"] * ("--survey" not in words), *words])


@pytest.mark.parametrize(
    ("words", "mounted", "why"),
    [
        ("--clients 10.77.1.0/24", True, "is mounted on some host"),
        ("--clients 10.77.1.0/24 --plan", True, "cannot be adopted yet"),
        ("--clients 10.77.1.0/24 --wait 9 --state {tmp}", True, "is outdated"),
        ("--clients 10.77.1.0/24 --state {tmp}/absent", False, "does not exist"),
        ("--exports {tmp}/exports", False, "give either"),
        ("--exports {tmp}/exports --mount-point /srv/data", False, "/other is not below /srv/data"),
        ("--clients 10.77.1.0/24 --scope \x1b", False, "not a host name"),
        ("--survey {tmp}/exports", False, "not the complete output"),
        ("--survey {tmp}/survey --clients 10.77.1.0/24", False, "give either"),
        ("--survey {tmp}/survey", False, "add --accept-change exports --accept-change transports."),
        ("--survey {tmp}/survey --accept-change exports", False, "add --accept-change transports."),
        ("--survey {tmp}/kerberos", False, "give --nfs-versions without 3"),
    ],
)
def test_a_refused_command_changes_nothing(
    site: Site, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, words: str, mounted: bool, why: str
) -> None:
    (tmp_path / "exports").write_text("/srv/data/a *(ro)\n/other *(ro)\n")
    (tmp_path / "survey").write_text(survey(etab("/srv/data"), etab("/other"), portlist="udp 2049"))
    (tmp_path / "kerberos").write_text(survey("/srv/data *(rw,sec=krb5)"))
    site.file_system = replace(EXT4, dirty=mounted)
    assert why in str(command(site, monkeypatch, *words.format(tmp=tmp_path).split()).exception)
    assert not any(unit.generation for unit in site.units.values())


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", (("3", "4.0", "4.1", "4.2"), ("relatime",), 24, 45)),
        ("--nfs-versions 4.1,4.2 --mount-options defaults --threads 9 --old-lease-s 90", ((), (), 9, 90)),
    ],
)
def test_the_survey_supplies_what_the_command_leaves_open(site, monkeypatch, tmp_path, words, expected) -> None:
    (tmp_path / "survey").write_text(survey(etab("/srv/data"), etab("/other\\040disk")))
    given = "--survey", str(tmp_path / "survey"), "--accept-change", "exports", *words.split()
    assert "changes access (exports): /other disk is left out" in command(site, monkeypatch, *given, "--plan").output
    assert command(site, monkeypatch, *given).exit_code == 0
    label = site.label
    assert (label.nfs_versions, label.mount_options, label.threads, label.old_lease_s) == expected
    assert (label.scope, len(label.exports), "manage_gids" in label.exports[0]) == ("old", 1, True)


def test_what_is_not_checked_or_not_kept_is_not_passed_over_in_silence(site, monkeypatch) -> None:
    site.file_system = replace(EXT4, stored_options=("nobarrier",))
    done = command(site, monkeypatch, "--clients", "10.77.1.0/24")
    assert (done.exit_code, "manage-gids=y" in done.output, "option nobarrier" in done.output) == (0, True, True)


def test_a_superblock_whose_options_cannot_be_overridden_is_refused(monkeypatch) -> None:
    stored = replace(EXT4, stored_options=("data=writeback", "journal_async_commit"))
    monkeypatch.setattr(ForeignData, "_read", lambda *_: b"")
    monkeypatch.setattr("fs.mount.superblock.parse", lambda head: stored)
    with pytest.raises(HaError, match=r"journal_async_commit.*tune2fs"):
        ForeignData(name="vg/lv", layout=LAYOUT, devices={}, neighbours=()).file_system()


def test_other_data_on_the_luns_needs_consent(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = replace(ForeignData.find("vg/lv"), neighbours=("partition 2 of a",))
    monkeypatch.setattr(ForeignData, "find", lambda name: shared)
    words = "--clients", "10.77.1.0/24"
    assert "partition 2 of a" in str(command(site, monkeypatch, *words).exception)
    assert "no host can use partition 2 of a" in command(site, monkeypatch, *words, "--whole-luns", "--plan").output
    assert not any(unit.generation for unit in site.units.values())
    assert command(site, monkeypatch, *words, "--whole-luns").exit_code == 0
    assert site.label.wanted == "started"


def served(site: Site, in_grace: bool) -> Any:
    site.adopt()
    node: Any = Mock(config=SimpleNamespace(identity=NODES[2], me="n2", domains={}, cluster=Mock()))
    [luns] = gather(map(site.disk, site.units), CLUSTER)[0].values()
    volume = make_volume(node, luns, ORDER_NONE, renamed=print)
    volume.storage.disk.handle = site.acquire(2)
    volume.runtime.executor.on_service = AsyncMock(return_value=in_grace)  # type: ignore[method-assign]
    return volume


@pytest.mark.parametrize(("in_grace", "grace_s"), [(True, 90), (False, 10)])
def test_the_grace_period_covers_the_old_lease_until_one_has_ended(site: Site, in_grace: bool, grace_s: int) -> None:
    volume = served(site, in_grace)
    asyncio.run(volume.changes.start_next_step())
    spec = volume.storage.service_spec(site.label, 1)
    assert (spec.grace_s, spec.lease_s, spec.scope, spec.adopted) == (grace_s, 10, "old", True)
    assert spec.room.partitions == ("m1",)


@pytest.mark.parametrize(
    "change",
    [
        changes.Grow(volume="v1"),
        changes.ChangeLuns(volume="v1", joins=("b",), leaves="a"),
        changes.ChangeLuns(volume="v1", joins=("b",), witness="w"),
        changes.ChangeLuns(volume="v1", leaves="a"),
    ],
)
def test_the_luns_of_an_adopted_volume_cannot_change(site: Site, change: changes.ChangeRequest) -> None:
    with pytest.raises(RequestRefused, match="was adopted"):
        asyncio.run(admin.change(served(site, False), change))
    site.assert_data_untouched()


@pytest.mark.parametrize(
    ("stored", "named"), [(("noload",), "noload"), (("data=writeback", "journal_async_commit"), "journal_async_commit")]
)
def test_a_superblock_option_that_no_mount_can_make_safe_is_refused(monkeypatch, stored, named):
    monkeypatch.setattr(ForeignData, "_read", lambda *_: b"")
    monkeypatch.setattr("fs.mount.superblock.parse", lambda _: replace(EXT4, stored_options=stored))
    with pytest.raises(HaError, match=f"/dev/old: .* mount option {named},.*tune2fs"):
        ForeignData(name="/dev/old", layout=LAYOUT, devices={}, neighbours=()).file_system()
