"""An import on fake LUNs: what it makes of them, what it refuses, and what an interruption at any command leaves."""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count

import pytest

from fencing.acquisition.acquire import acquire
from fencing.acquisition.timing import Stopwatch
from fencing.acquisition.transfer import read_any, transfer
from fencing.errors import FencingError, LabelError
from fencing.label import ADOPTED, encode
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, STALE, WITNESS, MirrorMember
from fencing.mirror.quorum import read_label
from fencing.model import Identity
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, own, seed_label
from fencing.testing.faulty import Crash, Fault, faulty_lun
from fs.adoption.signature import Signature
from fs.mount.superblock import SuperBlock
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.volume.offline.import_rules import ImportRequest, NamedDisk, finished_import, plan_import
from tests.fencing.conftest import CLUSTER, at_once, counting_clock, label_for

OLD = Identity(cluster_uuid=CLUSTER, node=1, node_name="old1")
NEW = Identity(cluster_uuid="0e0c9a52-0000-4000-8000-000000000002", node=1, node_name="n1")
SIZE, EPOCH = 64 << 20, 7
EXT4 = SuperBlock(fstype="ext4", dirty=True, had_errors=False, journal_bytes=0, size_bytes=32 << 20)
EXPORTS = ("/a 10.77.1.0/24(rw,fsid=7)",)


def served(*wwids, **more):
    label = replace(label_for(*wwids, epoch=EPOCH, seq=40), wanted="started", owner="old1", member=0, exports=EXPORTS)
    return replace(label, **{"sizes": (SIZE,) * len(wwids), "nodes": ("old1",), **more})


def mirror(a=COMPLETE, b=COMPLETE, **more):
    all_of = {wwid: MirrorMember(SIZE, state, 39, "old") for wwid, state in {"a": a, "b": b, "w": WITNESS}.items()}
    return members.with_members(served("a", **more), all_of, data_bytes=32 << 20)


@dataclass
class Site:
    """The disks that the new cluster was given. `was` names the LUN that each is, or is a copy of; None is empty."""

    label: object
    was: dict
    damaged: tuple = ()
    given: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)
    floor: int = 0

    def __post_init__(self):
        self.units = {wwid: FakeLogicalUnit(name=wwid, size_bytes=SIZE) for wwid in self.was}
        self.has_data = {wwid for wwid, was in self.was.items() if was and was != "w"}
        self.partitioned = {wwid for wwid, was in self.was.items() if was}
        for wwid, was in self.was.items():
            if was:
                self.put(wwid, self.label.on(was))
            if was == wwid:
                own(self.units[wwid], b"old", OLD.key(EPOCH).value)
            if wwid in self.damaged:
                self.units[wwid].blocks = dict.fromkeys(self.units[wwid].blocks, b"garbage")

    def put(self, wwid, label):
        self.units[wwid].blocks |= {FakeLabels.FIRST_BLOCK + slot: encode(label) for slot in (0, 1)}

    def read(self):
        stack = self.label.stack if self.label.stack.startswith(("lvm", "md")) else ""
        joined = {"volume_uuid": self.label.volume_uuid, "members": len(self.label.wwids)} if stack else {}
        return [
            NamedDisk(
                device=f"/dev/{wwid}",
                wwid=wwid,
                size_bytes=unit.size_bytes,
                room_bytes=unit.size_bytes - (5 << 20),
                found=read_any(fake_lun(unit, b"new")),
                signature=Signature(stack=stack, file_system=EXT4, **joined) if wwid in self.has_data else None,
                empty=wwid not in self.partitioned,
                keys=tuple(unit.registrations.values()),
            )
            for wwid, unit in self.units.items()
        ]

    def plan(self):
        given = ChangeSettings(**{"volume": "v1", **self.given})
        request = ImportRequest(given=given, identity=NEW, cluster_name="new", new_uuid=CLUSTER, **self.options)
        return plan_import(self.read(), request)

    def take(self, choose=lambda operation, changes: Fault.NONE):
        plan = self.plan()

        def prepare(lun):
            if lun.wwid in plan.empty:
                self.has_data.discard(lun.wwid)
                self.partitioned.add(lun.wwid)

        return transfer(
            [faulty_lun(fake_lun(self.units[wwid], b"new"), choose) for wwid in plan.label.wwids],
            NEW,
            floor=max(self.floor, plan.label.epoch),
            intent=lambda epoch: setattr(self, "floor", epoch),
            stopwatch=Stopwatch(counting_clock()),
            settle=at_once,
            decide=lambda: ((final := self.plan()).label, final.empty),
            prepare=prepare,
        )


SETTINGS = {"address": "10.77.1.50/24", "exports": EXPORTS}
LVM = served("a", "b", stack="lvm", round=9)
SITES = {
    "one LUN": lambda: Site(served("a"), {"a": "a"}),
    "a copy": lambda: Site(served("a"), {"x": "a"}),
    "format 1": lambda: Site(replace(label_for("a", epoch=EPOCH)), {"x": "a"}, given=SETTINGS),
    "LVM": lambda: Site(LVM, {"a": "a", "b": "b"}),
    "a copy of LVM": lambda: Site(LVM, {"y": "a", "x": "b"}),
    "LVM with one label": lambda: Site(LVM, {"y": "a", "x": "b"}, damaged=("x",)),
    "LVM without labels": lambda: Site(LVM, {"a": "a", "b": "b"}, damaged=("a", "b"), given=SETTINGS),
    "no label": lambda: Site(served("a"), {"a": "a"}, damaged=("a",), given=SETTINGS),
    "a mirror": lambda: Site(mirror(), {"a": "a", "b": "b", "w": "w"}),
    "two legs": lambda: Site(mirror(a=STALE), {"a": "a", "b": "b", "0": None}, options={"witness": "0"}),
    "a leg and empty disks": lambda: Site(mirror(), {"1": None, "b": "b", "0": None}, options={"witness": "0"}),
    "an unlabelled leg": lambda: Site(mirror(), {"1": None, "b": "b", "0": None}, ("b",), SETTINGS, {"witness": "0"}),
    "a leg and the witness": lambda: Site(mirror(), {"b": "b", "w": "w"}),
}  # fmt: skip


@pytest.mark.parametrize(("name", "fault"), [*((name, Fault.CRASH_AFTER) for name in SITES), ("LVM", Fault.UNANSWERED)])
def test_an_import_that_is_interrupted_anywhere_can_be_repeated_and_locks_the_old_cluster_out(name, fault):
    expected = SITES[name]().take()
    for last in count():
        site, commands = SITES[name](), count()
        data = set(site.has_data)
        with suppress(Crash, FencingError):
            site.take(lambda operation, changes: fault if changes and next(commands) == last else Fault.NONE)  # noqa: B023
        if not finished_import(site.read(), NEW):
            site.take()
        label = finished_import(site.read(), NEW)
        assert replace(label, epoch=0, seq=0, member=0) == replace(expected, epoch=0, seq=0, member=0)
        assert (label.wanted, label.exports, label.server_name, label.nodes) == ("started", EXPORTS, "v1", ())
        assert label.epoch > EPOCH and site.has_data == data
        assert not any(site.units[wwid].may_write(b"old") for wwid in label.wwids)
        if next(commands) <= last:
            break
    assert last > 3


@pytest.mark.parametrize("name", ["one LUN", "LVM", "a copy of LVM", "LVM without labels"])
def test_only_the_new_cluster_can_acquire_the_volume_even_if_the_reservations_are_lost(name):
    site = SITES[name]()
    label = site.take()

    def take(identity):
        luns = [fake_lun(unit, identity.node_name.encode()) for unit in site.units.values()]
        return acquire(luns, identity, floor=0, intent=print, clock=counting_clock(), settle=at_once)

    for unit in site.units.values():
        unit.registrations, unit.holder, unit.type = {}, None, None
    with pytest.raises(LabelError, match='belongs to cluster "new"'):
        take(OLD)
    assert take(NEW).epoch == label.epoch + 1


def test_an_old_node_that_remembers_the_mirror_does_not_accept_the_imported_labels():
    site = SITES["a mirror"]()
    site.take()
    with pytest.raises(LabelError):
        read_label(fake_lun(site.units["a"], b"old"), mirror())


def test_a_change_that_the_old_primary_made_until_it_was_fenced_is_kept():
    site = SITES["a mirror"]()

    def choose(operation, changes):
        if operation == "register" and site.units["a"].may_write(b"old"):
            seed_label(site.units["a"], replace(mirror(b=STALE), seq=41))
        return Fault.NONE

    assert site.take(choose).states == (COMPLETE, STALE, WITNESS)


@pytest.mark.parametrize(
    ("label", "was", "states", "loss"),
    [
        (mirror(a=STALE), {"a": "a", "b": "b", "w": "w"}, (STALE, COMPLETE, WITNESS), ""),
        (mirror(a=STALE), {"x": "a", "y": "b", "z": "w"}, (BLANK, COMPLETE, WITNESS), ""),
        (mirror(), {"x": "a", "y": "b", "z": "w"}, (COMPLETE, BLANK, WITNESS), ""),
        (mirror(), {"a": "a", "w": "w"}, (), ""),
        (mirror(), {"a": "a"}, (), "if the volume was served without this leg"),
        (mirror(a=STALE), {"a": "a", "w": "w"}, (), "ALL WRITES SINCE IT FAILED ARE LOST"),
    ],
)
def test_a_leg_counts_as_complete_only_by_a_majority_or_with_a_warning(label, was, states, loss):
    plan = Site(label, was).plan()
    assert plan.label.states == states and bool(plan.loss) == bool(loss) and loss in (plan.loss or "")


def test_a_leg_that_failed_unaware_is_not_trusted_against_the_other_one():
    site = Site(mirror(a=STALE), {"a": "a", "b": "b", "0": None}, options={"witness": "0"})
    site.put("a", replace(mirror(), seq=39).on("a"))
    assert members.having(site.plan().label, COMPLETE) == {"b"}


@pytest.mark.parametrize(
    ("label", "was", "address", "doubt"),
    [
        (served("a"), {"a": "a"}, None, "old1 was serving"),
        (served("a"), {"a": "a"}, "10.77.1.51/24", "old1 was serving"),
        (served("a", wanted="stopped"), {"a": "a"}, None, None),
        (served("a", wanted="stopped"), {"x": "a"}, None, "other LUNs"),
        (served("a"), {"x": "a"}, "10.77.1.50/24", "other LUNs"),
        (served("a"), {"x": "a"}, "10.77.1.51/24", None),
        (mirror(wanted="stopped"), {"a": "a", "b": "b", "w": "w"}, None, None),
        (mirror(wanted="stopped"), {"a": "a", "w": "w"}, None, "other LUNs"),
    ],
)
def test_the_old_cluster_is_presumed_to_serve_unless_the_disks_show_otherwise(label, was, address, doubt):
    found = Site(label, was, given={"address": address}).plan().doubt
    assert found is None if doubt is None else doubt in found


def test_the_key_of_another_tool_is_a_doubt_and_does_not_use_up_the_epochs():
    site = Site(served("a", wanted="stopped"), {"a": "a"})
    site.units["a"].registrations[b"other"] = 0x12345678FFFFFFFF
    assert "another cluster or tool" in site.plan().doubt and site.take().epoch == EPOCH + 1


def test_the_nfs_server_keeps_its_identity_only_with_its_address():
    assert Site(served("a"), {"a": "a"}, given={"volume": "w"}).plan().label.server_name == "v1"
    plan = Site(served("a"), {"x": "a"}, given={"address": "10.77.1.51/24"}).plan()
    assert plan.label.server_name != "v1" and not plan.keeps_clients


def test_a_change_of_luns_continues_on_the_copies_and_never_touches_other_luns():
    label = served("a", "b", stack="lvm", joining=("a",), leaving=("b",), loose=("c",))
    new = Site(label, {"y": "a", "x": "b"}).plan().label
    assert (new.joining, new.leaving, new.loose) == (("y",), ("x",), ())


def test_the_copy_of_an_adopted_volume_never_takes_the_original_data():
    label = served("a", stack=ADOPTED, data_wwids=("d", "e"), data_map=("8 0 0 0", "8 0 1 0"), fs_uuid=CLUSTER)
    assert Site(label, {"a": "a"}).plan().label.data_wwids == ("d", "e")
    with pytest.raises(HaError, match="--data-lun e=DISK"):
        Site(label, {"x": "a"}, options={"data": {"d": "q"}}).plan()
    assert Site(label, {"x": "a"}, options={"data": {"d": "q", "e": "p"}}).plan().label.data_wwids == ("q", "p")


def test_luns_from_different_moments_are_refused():
    site = Site(LVM, {"x": "a", "y": "b"})
    site.put("y", replace(LVM, round=5).on("b"))
    with pytest.raises(HaError, match="/dev/y has older data"):
        site.plan()


@pytest.mark.parametrize(
    ("site", "why"),
    [
        (Site(LVM, {"a": "a"}), "also name b"),
        (Site(LVM, {"x": "a", "y": "a"}), "copies of the same LUN"),
        (Site(LVM, {"a": "a", "x": None}), "cannot be recognized"),
        (Site(LVM, {"a": "a"}, ("a",), SETTINGS), "has 2 LUNs"),
        (Site(LVM, {"a": "a", "b": "b", "0": None}, options={"witness": "0"}), "only to a mirror"),
        (Site(served("a"), {"a": "a"}, ("a",)), "give the settings"),
        (Site(served("a"), {"x": None}), "neither a label nor"),
        (Site(served("a", sizes=(2 * SIZE,)), {"x": "a"}), "but the LUN of volume v1 had"),
        (Site(served("a", fstype="witness"), {"a": "a"}), "quorum witness"),
        (Site(mirror(), {"a": "a", "b": "b"}), "needs two legs and a --witness"),
        (Site(served("a", volume_uuid='x" devices/dir="/'), {"a": "a"}), "malformed UUID"),
        (Site(served("a", fstype="vfat"), {"a": "a"}), "not a supported file system"),
        (Site(served("a", mount_options=("nobarrier",)), {"a": "a"}), "nobarrier"),
        (Site(mirror(), {"w": "w"}), "name one or two legs"),
        (Site(mirror(), {"a": "a", "b": "b", "w": "w"}, ("b",)), "no label and is not empty"),
        (Site(mirror(), {"a": "a", "b": "b"}, ("a", "b"), SETTINGS), "name only the one to use"),
    ],
)
def test_disks_that_are_no_volume_are_refused(site, why):
    with pytest.raises(HaError, match=why):
        site.plan()
