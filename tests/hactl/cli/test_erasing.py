"""No command erases a disk that the cluster needs. Files stand in for devices, and a directory for sysfs."""

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from fencing.devices import _device_mapper
from fencing.devices._disk import LABEL_OFFSETS, MIB
from fencing.label import MAGIC, Disk, encode
from fencing.mirror import members
from hactl.cli import witness
from hactl.cli.disks import orders, overwrite
from hactl.cli.volume import create, luns
from hactl.config.local_disks import DISK_SUBJECT, WWID_PREFIX, SharedDisk
from hactl.config.settings import load
from hactl.local_disks import _backing
from hactl.local_disks.commands import local, replacement
from hactl.local_disks.feature import LocalDiskFeature
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk, GetDisks
from hactl.protocol.changes import LunLayout
from hactl.protocol.luns import ChangeProgress, CheckedLuns, CheckLuns, GetChange
from hactl.volume.offline import disks
from hactl.volume.storage.erasure import _overlap
from tests.fencing.conftest import label_for
from tests.hactl.cli.examples import run
from tests.hactl.cli.test_disk import ANSWERS, WORDS
from tests.hactl.cluster.examples import ordered, volume
from tests.hactl.cluster.test_copies import DIRECTIVES, A, B, W, cluster, status
from tests.hactl.storage_checks.fake_cluster import CONFIG

A2, B2, W2 = (WWID_PREFIX + digit * 20 for digit in "123")
V1 = {A: "complete", B: "complete", W: "witness"}
V2 = {A2: "stale", B2: "complete", W2: "witness"}


class Host:
    def __init__(self, root):
        self.root, self.wwids = root, {}
        (root / "hactl.toml").write_text(CONFIG)
        self.config = load(root / "hactl.toml")

    def label(self, name, *wwids, **fields):
        usual = {"cluster_uuid": self.config.cluster.uuid, "epoch": 3, "member": 0, "sizes": (8 * MIB,) * len(wwids)}
        return replace(label_for(wwids[0]), volume=name, volume_uuid=name, wwids=wwids, **usual | fields)

    def leg(self, name, wwid, states, **fields):
        parts = {member: members.MirrorMember(8 * MIB, state) for member, state in states.items()}
        return members.with_members(self.label(name, wwid, **fields), parts, data_bytes=MIB).on(wwid)

    def disk(self, name, label=b"", wwid=""):
        self.wwids[name] = wwid
        with open(self.root / name, "wb") as device:
            device.truncate(8 * MIB)
            for offset in LABEL_OFFSETS:
                os.pwrite(device.fileno(), label if isinstance(label, bytes) else encode(label), offset)

    def sysfs(self, path, text="1"):
        (self.root / "sys" / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / "sys" / path).write_text(text)

    def partition(self, disk, name, label=b""):
        self.disk(name, label)
        self.sysfs(f"{disk}/{name}/partition")
        (self.root / "sys" / name).symlink_to(f"{disk}/{name}")

    def refuses(self, why, command, *words):
        before = [(self.root / name).read_bytes() for name in self.wwids]
        result = command(*words)
        assert result.exit_code == 1 and why in result.output and "--force" not in result.output, result.output
        assert before == [(self.root / name).read_bytes() for name in self.wwids]


@pytest.fixture
def host(daemon, tmp_path, monkeypatch):
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="n1"))
    host = Host(tmp_path)
    monkeypatch.setattr(_device_mapper, "SYS_BLOCK", tmp_path / "sys")
    for module, name in ((_overlap, "wwid"), (disks, "wwid_of")):
        monkeypatch.setattr(module, name, lambda path: host.wwids.get(os.path.basename(path), ""))
    return host


def two_volumes(seen, *, reported=True, shared=True):
    if reported:
        seen.nodes["n1"].report.volumes["v2"] = volume(members=V2)
    return ordered(seen, DIRECTIVES | {DISK_SUBJECT + B2: SharedDisk(host=2, leg=True).stored(on=shared)})


@pytest.fixture
def replace_leg(host, monkeypatch):
    """Runs `replace-lun v1 n2` after n2 was reinstalled. sdc has the stale leg of v1, and sdb the only leg of v2."""
    host.disk("sdb", host.leg("v2", B2, V2))
    host.disk("sdc", host.leg("v1", B, V1))
    host.facts, host.view = two_volumes(cluster(b="stale", silent=B)), SimpleNamespace(quorum=True)
    backing = _backing.Backing(directory=host.root / "disks", boot="second")
    n2 = SimpleNamespace(
        facts=lambda: host.facts,
        view=host.view,
        config=host.config,
        freshness=SimpleNamespace(view_is_current=lambda now_ms: True),
        volumes=SimpleNamespace(seen={}),
        expected=SimpleNamespace(uuids={}),
    )
    feature = SimpleNamespace(node=n2, disks=SimpleNamespace(known=dict, is_own=None))

    def call(request, timeout_s=0):
        if isinstance(request, ClaimDisk):
            claim = replace(request, device=str(host.root / os.path.basename(request.device)))
            wwid, erased = backing.claim(claim, LocalDiskFeature._needed_disks(feature, claim))
            return ClaimedDisk(wwid=wwid, address="", erased=erased)
        replies = {GetDisks: [], GetChange: ChangeProgress(), CheckLuns: CheckedLuns(layout=LunLayout(wwids=(A, B, W)))}
        return replies.get(type(request))

    state = SimpleNamespace(me="n1", nodes=[SimpleNamespace(name="n2", votes_only=False, state="alive")])
    v1 = replace(status(host.facts), devices={"n1": "x"})
    monkeypatch.setattr(_backing, "_block_device", str)
    for module in (local, luns, orders, replacement):
        monkeypatch.setattr(module, "call", call)
    monkeypatch.setattr(luns, "look", lambda name: (state, v1))
    monkeypatch.setattr(orders, "follow", lambda *_: None)
    return lambda device, *options: run("volume", "replace-lun", "v1", "n2", f"n2:/dev/{device}", *options)


@pytest.mark.parametrize("options", [(), ("--force",), ("--force", "--plan")])
def test_the_leg_of_another_volume_is_kept_after_two_disks_swapped_names(host, replace_leg, options):
    host.refuses("is the only complete leg of volume v2", replace_leg, "sdb", *options)


def test_the_stale_leg_that_is_replaced_is_named_and_then_erased(host, replace_leg):
    assert "erases n2:/dev/sdc, which contains: volume v1 of" in replace_leg("sdc", "--force", "--plan").output
    assert _backing.label_wwid(str(host.root / "sdc")) == B
    done = replace_leg("sdc", "--force")
    assert done.exit_code == 0 and "erased n2:/dev/sdc, which contained: volume v1 of" in done.output
    assert (host.root / "sdc").read_bytes() == bytes(8 * MIB)


@pytest.mark.parametrize(
    "seen", [cluster(a="stale", silent=B), cluster(b="stale", silent=A), cluster(b="stale", served=False), cluster()]
)
def test_a_leg_is_kept_unless_a_primary_is_serving_without_it(host, replace_leg, seen):
    host.facts = seen
    host.refuses("of volume v1", replace_leg, "sdc", "--force")


def test_a_leg_with_a_newer_label_than_the_served_one_is_kept(host, replace_leg):
    host.disk("sdc", host.leg("v1", B, V1, epoch=9))
    host.refuses("newer label", replace_leg, "sdc", "--force")


def test_a_leg_that_no_node_reports_is_kept_until_it_is_withdrawn(host, replace_leg):
    host.facts = two_volumes(cluster(b="stale"), reported=False)
    host.refuses("volume v2, which may still need it", replace_leg, "sdb", "--force")
    host.facts = two_volumes(cluster(b="stale"), reported=False, shared=False)
    assert "contained: volume v2" in replace_leg("sdb", "--force").output


@pytest.mark.parametrize("device", ["sdb2", "dm-0", "loop0", "sdd", "link"])
def test_a_device_that_overlaps_a_needed_leg_is_kept(host, replace_leg, device):
    for name in ("dm-0", "loop0", "sdd"):
        host.disk(name)
    host.partition("sdb", "sdb2")
    host.partition("sdd", "sdd1", host.leg("v2", B2, V2))
    host.sysfs("dm-0/slaves/sdb2")
    host.sysfs("loop0/loop/backing_file", "/dev/sdb")
    (host.root / "link").symlink_to("sdb")
    host.refuses("is the only complete leg of volume v2", replace_leg, device, "--force")


def test_a_partition_beside_a_needed_leg_can_be_used(host, replace_leg):
    host.disk("sdd")
    host.partition("sdd", "sdd1", host.leg("v2", B2, V2))
    host.partition("sdd", "sdd2")
    assert replace_leg("sdd2").exit_code == 0


@pytest.mark.parametrize("words", [("sdd",), ("sdd", "--force"), ("sdd2", "--force")])
def test_an_iscsi_disk_of_hactl_is_not_a_local_disk(host, replace_leg, words):
    host.disk("sdd", wwid=A)
    host.partition("sdd", "sdd2")
    host.refuses(f"hactl's iSCSI disk {A}", replace_leg, *words)


def test_unidentified_data_is_kept_while_the_node_misses_a_needed_leg(host, replace_leg):
    host.disk("sdb", b"a damaged label")
    host.refuses(f"may be the local disk {B2}", replace_leg, "sdb", "--force")
    host.facts = cluster(b="stale")
    assert "contained: unknown data" in replace_leg("sdb", "--force").output


def test_a_node_that_cannot_tell_erases_nothing(host, replace_leg):
    host.disk("sdd", MAGIC + b"\x7f" * 100)
    host.refuses("its label is unusable", replace_leg, "sdd", "--force")
    host.view.quorum = False
    host.refuses("no current view", replace_leg, "sdc", "--force")


@pytest.fixture(params=[("volume", "add", "v3", *WORDS), ("witness", "add")], ids=["volume", "witness"])
def force_lun(request, host, daemon, monkeypatch):
    """Runs a command with --force on sdb, and ends it before it would reserve the disk."""

    def read_disks():
        return [
            Disk(device=name, wwid=wwid, size_bytes=8 * MIB, label=_overlap.read_label(str(host.root / name)))
            for name, wwid in host.wwids.items()
        ]

    def end(*_, **__):
        raise SystemExit(0)

    daemon.update({verb: {"ok": True, "result": dict(result) or []} for verb, result in ANSWERS.items()})
    monkeypatch.setattr(overwrite, "read_disks", read_disks)
    monkeypatch.setattr(create, "require_stack", lambda *_: None)
    monkeypatch.setattr(create, "accepted_risk", end)
    monkeypatch.setattr(witness, "refuse_unfit", end)
    monkeypatch.setattr(witness, "SOCKET", str(host.root))
    return lambda: run(*request.param, str(host.root / "sdb"), "--force", "--config", str(host.root / "hactl.toml"))


def test_a_lun_of_a_stopped_volume_is_kept_even_without_its_label(host, force_lun):
    host.disk("sdb", host.label("v1", "naa.2", wanted="stopped"), "naa.2")
    host.refuses("is a disk of volume v1", force_lun)
    host.disk("sda", host.label("v2", "naa.1", "naa.2", stack="lvm"), "naa.1")
    host.disk("sdb", b"a damaged label", "naa.2")
    host.refuses("is a disk of volume v2", force_lun)


def test_the_device_behind_a_local_disk_is_not_a_free_lun(host, force_lun):
    host.disk("sdb", host.leg("v2", B2, V2), "naa.2")
    host.refuses("volume v2, which may still need it", force_lun)


def test_a_copy_of_a_lun_is_erased_only_while_the_original_is_there(host, force_lun):
    host.disk("sdb", host.label("v1", "naa.1"), "naa.2")
    host.refuses("volume v1, which may still need it", force_lun)
    host.disk("sda", host.label("v1", "naa.1"), "naa.1")
    assert "which contains: volume v1" in force_lun().output


def test_while_a_volume_is_missing_only_identified_data_is_erased(host, force_lun, daemon):
    daemon["status"]["result"]["missing_volumes"] = [{"name": "v1", "uuid": "v1"}]
    host.disk("sdb", b"a damaged label", "naa.2")
    host.refuses("may be a disk of volume v1", force_lun)
    host.disk("sdb", host.label("old\x1b", "naa.2", cluster_uuid="other", cluster_name="other"), "naa.2")
    assert r"which contains: volume old\x1b of cluster other" in force_lun().output
