"""Commands on fake disks: a volume that the cluster holds stopped, and disks that belong to somebody else."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from fencing import _format
from fencing.devices import _discover
from fencing.label import Disk, Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, STALE, WITNESS, MirrorMember
from fencing.model import Identity
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, own, seed_label
from fs.mount._check import Checker
from fs.mount.superblock import CheckOutcome
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import ChangeSettings, LunEdit, LunLayout
from hactl.protocol.volumes import StopState
from hactl.storage_checks import fitness
from hactl.volume.changes.check import check_luns
from hactl.volume.offline import disks, recovery, rules, stopped
from hactl.volume.offline.stopped import StoppedVolume
from hactl.volume.storage import interface
from tests.fencing.conftest import CLUSTER, label_for

CONFIG: Any = SimpleNamespace(
    identity=Identity(cluster_uuid=CLUSTER, node=1, node_name="n1"), cluster=SimpleNamespace(uuid=CLUSTER)
)
STARTED = replace(label_for("a", epoch=4), wanted="started")
SIZE = 1 << 20


@dataclass
class Storage:
    """`state` is what the cluster says of the volume."""

    units: dict[str, FakeLogicalUnit]
    state: StopState

    def add(self, label: Label, *wwids: str) -> None:
        for wwid in wwids or label.wwids:
            self.units[wwid] = unit = FakeLogicalUnit(name=wwid)
            seed_label(unit, label)
            own(unit, b"n2", Identity(cluster_uuid=CLUSTER, node=2, node_name="n2").key(label.epoch).value)

    def label(self, wwid: str) -> Any:
        found = FakeLabels(self.units[wwid], b"x").read()
        return found.label if found else None

    def disk(self, wwid: str) -> Disk:
        return Disk(device=wwid, wwid=wwid, size_bytes=SIZE, label=self.label(wwid))

    def find(self, name: str = "v1") -> StoppedVolume:
        return StoppedVolume.find(name, CONFIG, lambda: self.state, print)


@pytest.fixture
def storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Storage:
    made = Storage({}, StopState())
    for module in (fitness, _format):
        monkeypatch.setattr(module, "open_lun", lambda device: fake_lun(made.units[device], b"n1"))
    monkeypatch.setattr(disks, "STABLE", tmp_path)
    monkeypatch.setattr(_discover, "disks", lambda: map(made.disk, made.units))
    monkeypatch.setattr(stopped, "extend_data", lambda device, at_least: None)
    monkeypatch.setattr(_discover, "look_at", made.disk)
    for module in (stopped, interface):
        monkeypatch.setattr(module, "partition", lambda device, number: f"{device}{number}")
    monkeypatch.setattr(disks, "wwid_of", lambda device: device)
    monkeypatch.setattr(_format, "erase_labels", lambda lun: made.units[lun.wwid].blocks.clear())
    return made


def mirror(a: str, b: str) -> Label:
    states = {"a": a, "b": b, "w": WITNESS}
    return members.with_members(
        STARTED, {wwid: MirrorMember(SIZE, each) for wwid, each in states.items()}, data_bytes=1
    )


def test_the_stop_of_a_volume_that_no_node_holds_reaches_the_label(storage: Storage) -> None:
    storage.add(STARTED)
    storage.find().record_stop()
    assert (storage.label("a").wanted, storage.label("a").epoch) == ("stopped", 5)


def test_quotas_are_enabled_although_the_nodes_report_the_epoch_of_that_step(storage, monkeypatch):
    def enable(*_):
        storage.state = StopState(epoch=storage.label("a").epoch)

    storage.add(replace(STARTED, fstype="ext4"))
    monkeypatch.setattr(stopped.Checker, "enable", enable)
    storage.find().change(ChangeSettings(volume="v1", mount_options=("prjquota",)))
    assert storage.label("a").mount_options == ("prjquota",) and storage.state.epoch == 5


def test_a_leg_stays_if_the_other_leg_has_just_vanished(tmp_path):
    changes = Mock(listed=lambda: {"a": str(tmp_path / "gone")}, layout=lambda: LunLayout(wwids=("a", "b", "w")))
    changes.storage.disk.label = mirror(COMPLETE, COMPLETE)
    with pytest.raises(RequestRefused, match="No such file"):
        asyncio.run(check_luns(changes, LunEdit(leaves="b")))


def test_a_stopped_volume_keeps_its_first_name_for_clients_through_renames(storage: Storage) -> None:
    storage.add(STARTED)
    storage.find().change(ChangeSettings(volume="v1", name="w1"))
    storage.find("w1").change(ChangeSettings(volume="w1", name="x1"))
    assert (storage.label("a").volume, storage.label("a").first_name) == ("x1", "v1")


@pytest.mark.parametrize(
    "state",
    [
        StopState(stopped=False),
        StopState(holders=("n2",)),
        StopState(doubt="there is no leader"),
        StopState(epoch=5),
        StopState(uuid="another"),
    ],
)
def test_the_cluster_is_asked_again_just_before_the_disks_are_taken(storage: Storage, state: StopState) -> None:
    storage.add(STARTED)
    volume, storage.state = storage.find(), state
    with pytest.raises(RequestRefused):
        volume.record_stop()
    assert storage.units["a"].may_write(b"n2") and storage.label("a").wanted == "started"


def test_an_lvm_volume_that_lost_a_lun_is_stopped_and_removed_but_not_checked(storage: Storage) -> None:
    storage.add(replace(STARTED, wwids=("a", "b"), stack="lvm"), "a")
    assert storage.find().lost == ("b",)
    storage.find().record_stop()
    assert storage.label("a").wanted == "stopped"
    with pytest.raises(RequestRefused, match="1 of its 2 disks"):
        storage.find().check(repair=True, discard_log=False)
    storage.find().remove(with_data=False)
    assert storage.label("a") is None and not storage.units["a"].registrations


@pytest.fixture
def written(storage: Storage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Storage:
    """The disks a, b and w are also files, which end with data."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_format, "blank", lambda device: None)
    for name in "abw":
        Path(name).write_bytes(bytes(16 * SIZE - 6) + b"secret")
    return storage


def with_data() -> str:
    return "".join(name for name in "abw" if b"secret" in Path(name).read_bytes())


@pytest.mark.parametrize(("seen", "unerased", "kept"), [("abw", [], ""), ("ab", [], "w"), ("aw", ["b"], "b")])
def test_a_wipe_erases_stale_legs_too_and_names_a_leg_that_it_cannot_reach(written, seen, unerased, kept):
    written.add(mirror(COMPLETE, STALE), *seen)
    assert written.find().remove(with_data=True) == unerased and with_data() == kept


def test_a_wipe_names_a_lun_that_has_lost_its_label_and_does_not_write_to_it(written):
    written.add(replace(STARTED, wwids=("a", "b"), stack="lvm"))
    written.units["b"].blocks.clear()
    assert written.find().remove(with_data=True) == ["b"] and with_data() == "bw"


@pytest.mark.parametrize("step", ["data", "labels"])
def test_an_interrupted_wipe_is_finished_by_its_repetition(written, monkeypatch, step):
    def erase_one_label(lun):
        written.units[lun.wwid].blocks.clear()
        raise KeyboardInterrupt

    written.add(mirror(COMPLETE, COMPLETE))
    with monkeypatch.context() as patched, pytest.raises((HaError, KeyboardInterrupt)):
        if step == "data":
            patched.setattr("fencing.devices._zeroing._DirectDisk.is_zero", lambda disk, at: at < 15 * SIZE)
        patched.setattr(_format, "erase_labels", erase_one_label)
        written.find().remove(with_data=True)
    assert [name for name in "abw" if written.label(name)] == list("abw" if step == "data" else "bw")
    assert written.find().remove(with_data=True) == [] and not with_data()
    assert not any(map(written.label, "abw"))


def test_a_minority_of_a_mirror_never_gets_a_newer_label(storage: Storage) -> None:
    storage.add(mirror(COMPLETE, COMPLETE), "a")
    with pytest.raises(RequestRefused, match="no majority"):
        storage.find().record_stop()
    assert storage.label("a").epoch == 4


@pytest.mark.parametrize("replays", [False, True])
def test_a_replay_on_one_leg_is_recorded_first(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, replays: bool
) -> None:
    storage.add(mirror(COMPLETE, COMPLETE), "b", "w")
    seen = []

    def run(checker: Checker, command: object) -> int:
        seen.append((checker.device, members.of(storage.label("w"))["a"].state))
        return 0

    monkeypatch.setattr(Checker, "_needs_replay", lambda checker: replays)
    monkeypatch.setattr(Checker, "_superblock", lambda checker: None)
    monkeypatch.setattr(Checker, "_run", run)
    assert storage.find().check(repair=False, discard_log=False) == (CheckOutcome.CLEAN, 0)
    assert seen == ([("b2", BLANK)] * 2 if replays else [("b2", COMPLETE)])


def test_the_complete_leg_is_named_before_a_mirror_is_removed(storage: Storage) -> None:
    storage.add(mirror(STALE, COMPLETE), "a", "b")
    assert storage.find().where_data_stays() == [
        "the leg a (a2) is stale: DO NOT USE its data",
        "the leg b (b2) has the complete data",
    ]


@pytest.mark.parametrize(
    ("found", "overwrite", "reserved"), [([], False, True), (["xfs"], False, False), (["xfs"], True, True)]
)
def test_a_disk_with_contents_is_reserved_only_if_it_is_to_be_overwritten(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, found: list[str], overwrite: bool, reserved: bool
) -> None:
    storage.units["a"] = FakeLogicalUnit(name="a")
    monkeypatch.setattr(fitness, "contents", lambda device: found)
    results = fitness.check_disk("a", CONFIG, overwrite=overwrite)
    assert all(each.ok for each in results)
    assert (storage.units["a"].generation > 0) is reserved


def md(*wwids: str, **changes: Any) -> Label:
    return replace(STARTED, wwids=wwids, stack="md", **changes)


def test_a_lost_lun_is_replaced_only_if_it_is_the_one_that_is_missing(storage: Storage, monkeypatch) -> None:
    checked = []
    monkeypatch.setattr(recovery, "refuse_misfit", lambda new, label, devices, lost: checked.append(new))
    storage.add(md("a", "b"), "a")
    with pytest.raises(RequestRefused, match="not a mirror that lacks only a"):
        recovery.LostLunReplacement.find("v1", CONFIG, "a", "c")
    found = recovery.LostLunReplacement.find("v1", CONFIG, "b", "c")
    assert (found.sources, found.begun, checked) == (("a",), False, ["c"])
    assert storage.units["a"].may_write(b"n2")


@pytest.mark.parametrize(
    ("label", "seen", "why"),
    [
        (md("a", "c", joining=("c",)), "a", "is replacing a lost LUN"),
        (md("a", "b", "c", joining=("c",), leaving=("b",)), "ac", "does not see b"),
    ],
)
def test_a_change_is_not_cancelled_without_the_old_luns(storage: Storage, label: Label, seen: str, why: str) -> None:
    storage.add(label, *seen)
    with pytest.raises(RequestRefused, match=why):
        recovery.Cancellation.find("v1", CONFIG)


def test_a_cancellation_takes_only_the_luns_that_stay(storage: Storage, monkeypatch) -> None:
    dropped = []
    monkeypatch.setattr(recovery, "partition", lambda device, number: f"{device}{number}")
    monkeypatch.setattr(recovery.Assembly, "drop_absent", lambda assembly: dropped.append(assembly))
    storage.add(replace(STARTED, wwids=("a", "c"), sizes=(SIZE, SIZE), stack="lvm", joining=("c",)))
    cancellation = recovery.Cancellation.find("v1", CONFIG)
    assert not cancellation.may_lose_writes()
    cancellation.carry_out(CONFIG, generation=7)
    assert (storage.label("a").wwids, storage.label("a").handle_generation) == (("a",), 7) and len(dropped) == 1
    assert storage.units["c"].may_write(b"n2") and not storage.units["a"].may_write(b"n2")


@pytest.mark.parametrize(
    ("staying", "new", "doubt"), [([9, 9], [10], False), ([8, 9], [], False), ([7, 9], [9], False), ([7, 9], [], True)]
)
def test_writes_are_in_doubt_if_md_gave_up_an_old_lun_and_the_new_one_is_gone(staying, new, doubt) -> None:
    assert rules.md_may_lose_writes("v1", staying, new) is doubt


@pytest.mark.parametrize(("staying", "new"), [([0], []), ([9, 9], [11])])
def test_a_new_lun_with_the_newest_data_is_not_dropped(staying, new) -> None:
    with pytest.raises(RequestRefused, match="only the new LUN has the newest data"):
        rules.md_may_lose_writes("v1", staying, new)


def test_only_a_leg_can_be_forced_and_its_loss_is_named(storage: Storage) -> None:
    storage.add(mirror(STALE, COMPLETE), "a", "w")
    assert "ALL WRITES SINCE IT FAILED" in recovery.ForcedLeg.find("v1", CONFIG, "a").loss
    with pytest.raises(RequestRefused, match="not a readable leg"):
        recovery.ForcedLeg.find("v1", CONFIG, "w")
