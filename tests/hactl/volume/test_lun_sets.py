"""From the labels that a node sees to the volumes that it may use."""

from dataclasses import replace

import pytest

from fencing.devices import _discover
from fencing.errors import FencingError, LabelError, LabelProblem, some
from fencing.label import MAGIC, Disk, FoundLabel, Label
from hactl.volume.storage.sets import LunSet, by_name, gather

CLUSTER = "5d0c9a52-0000-4000-8000-000000000001"
SIZE = 1 << 30


def seen(device: str, wwid: str, label: Label | FencingError | None, size_bytes: int = SIZE, problem: str = "") -> Disk:
    return Disk(device=device, wwid=wwid, size_bytes=size_bytes, label=label, problem=problem)


def label(*wwids: str, **changes: object) -> Label:
    whole = Label(
        cluster_uuid=CLUSTER, cluster_name="demo", volume="v1", volume_uuid="u1", epoch=4, wwids=wwids, fstype="ext4",
        address="10.77.1.50/24", lease_s=10, grace_s=10, seq=1, member=0, sizes=(SIZE,) * len(wwids),
        stack="lvm" if len(wwids) > 1 else "",
    )  # fmt: skip
    return replace(whole, **changes)  # type: ignore[arg-type]


def disks(*wwids: str, **changes: object) -> list[Disk]:
    """sdz first: devices come in any order."""
    whole = label(*wwids, **changes)
    names = [f"/dev/sd{chr(ord('z') - index)}" for index in range(len(wwids))]
    return [seen(name, wwid, whole.on(wwid)) for name, wwid in zip(names, wwids, strict=True)]


def test_a_whole_set_is_its_devices_in_the_order_of_their_wwids() -> None:
    sets, unused = gather(reversed(disks("naa.1", "naa.2", "naa.3")), CLUSTER)
    assert unused == {} and sets["u1"].gone == ""
    assert list(sets["u1"].devices.items()) == [("naa.1", "/dev/sdz"), ("naa.2", "/dev/sdy"), ("naa.3", "/dev/sdx")]


def test_the_newest_label_of_the_set_counts() -> None:
    first, second = disks("naa.1", "naa.2")
    newer = replace(second.label, epoch=9, wanted="started")
    sets, unused = gather([first, replace(second, label=newer)], CLUSTER)
    assert unused == {} and (sets["u1"].label.epoch, sets["u1"].label.wanted) == (9, "started")


def test_a_set_of_which_a_disk_is_not_seen_is_known_and_says_which() -> None:
    sets, _ = gather(disks("naa.1", "naa.2", "naa.3")[:2], CLUSTER)
    assert "1 of its 3 disks" in sets["u1"].gone and "naa.3" in sets["u1"].gone
    assert LunSet(label=label("naa.1"), devices={}).gone == "its disk is not seen on this node"


@pytest.mark.parametrize(
    ("odd", "words"),
    [
        (seen("/dev/sdb", "naa.2", label("naa.1", "naa.2").on("naa.1")), "a copy"),
        (seen("/dev/sdb", "naa.9", label("naa.1", "naa.2").on("naa.2")), "written for naa.2, but its WWID is naa.9"),
        (seen("/dev/sdb", "naa.2", label("naa.1", "naa.2").on("naa.2"), SIZE - 1), "shrank"),
        (seen("/dev/sdb", "naa.2", label("naa.2", "naa.3").on("naa.2")), "of /dev/sdb and /dev/sda disagree"),
        (
            seen("/dev/sdb", "naa.2", label("naa.1", "naa.2", stack="md").on("naa.2")),
            "of /dev/sdb and /dev/sda disagree",
        ),
        (seen("/dev/sdb", "naa.1", label("naa.1", "naa.2")), "are the same LUN"),
        (seen("/dev/sdb", "naa.2", LabelError("damaged", device="x", problem=LabelProblem.DAMAGED)), "damaged"),
    ],
)
def test_a_disk_that_does_not_fit_is_reported_and_its_volume_is_incomplete(odd: Disk, words: str) -> None:
    sets, unused = gather([seen("/dev/sda", "naa.1", label("naa.1", "naa.2")), odd], CLUSTER)
    assert words in unused["/dev/sdb"]
    assert sets["u1"].gone and sets["u1"].devices == {"naa.1": "/dev/sda"}


def test_a_disk_without_a_unique_name_is_no_problem() -> None:
    sets, unused = gather([*disks("naa.1"), seen("/dev/sdz", "", None, problem="no unique name")], CLUSTER)
    assert not unused and not sets["u1"].gone


@pytest.mark.parametrize(
    ("wwid", "data", "reported"), [("naa.9", b"mkfs.fat", False), ("naa.2", b"mkfs.fat", True), ("naa.9", MAGIC, True)]
)
def test_other_data_in_place_of_a_label_is_reported_only_on_a_lun_of_a_volume(monkeypatch, wwid, data, reported):
    monkeypatch.setattr(_discover, "_listed", lambda device: seen(device, wwid, None))
    monkeypatch.setattr(_discover.DiskLabels, "read_at", lambda self, offset, length: data.ljust(length, b"\0"))
    _, unused = gather([seen("/dev/sda", "naa.1", label("naa.1", "naa.2")), _discover.look_at("system")], CLUSTER)
    assert ("system" in unused) is reported


def test_two_volumes_of_one_name_are_two_volumes() -> None:
    listed = [*disks("naa.1"), seen("/dev/sda", "naa.2", label("naa.2", volume_uuid="u2"))]
    sets, unused = gather(listed, CLUSTER)
    assert unused == {} and by_name(sets.values()) == {"v1": [sets["u1"], sets["u2"]]}
    assert sets["u2"].identify() == "naa.2 = /dev/sda"


def test_disks_of_others_are_neither_ours_nor_unused() -> None:
    listed = [
        seen("/dev/sda", "naa.1", label("naa.1", cluster_uuid="theirs")),
        seen("/dev/sdb", "naa.2", None),
        seen("/dev/sdc", "naa.3", label("naa.3", fstype="witness", volume="witness")),
    ]
    assert gather(listed, CLUSTER) == ({}, {})


def test_many_names_are_shortened() -> None:
    assert some(("a", "b")) == "a, b"
    assert some(tuple("abcdefg")) == "a, b, c, d and 3 more"


def test_a_routine_scan_examines_a_disk_whose_label_has_changed_or_is_damaged(monkeypatch):
    known = seen("/dev/sda", "naa.1", old := label("naa.1"))
    monkeypatch.setattr(_discover, "look_at", lambda device: "examined")

    def again(found, damage=""):
        answer = found and FoundLabel(label=found, slot=0, copies=(found, found), damage=damage)
        monkeypatch.setattr(_discover.DiskLabels, "read", lambda self: answer)
        return _discover.look_again(known)

    assert again(newer := replace(old, seq=old.seq + 1)) == replace(known, label=newer)
    assert again(None) == again(old, "a copy is damaged") == again(replace(old, epoch=old.epoch + 1)) == "examined"
