"""`hactl volume add` refuses wrong local disks before it asks any node, and `hactl disk` protects used ones."""

from types import SimpleNamespace

import click
import pytest

from hactl.cli.client import Exit
from hactl.cli.volume import create
from hactl.config.local_disks import WWID_PREFIX
from hactl.errors import CommandFailed, HaError, NoAnswer, RequestRefused
from hactl.local_disks.commands import local
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk, DiskRow, GetDisks
from hactl.volume.offline import disks
from tests.hactl.cli.examples import STATE, run

SETTINGS = ("--address", "192.0.2.50/24", "--clients", "192.0.2.0/24", "--format")
ROW = {"wwid": WWID_PREFIX + "a" * 20, "node": "n1", "kind": "leg", "address": "192.0.2.11", "network": None}


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("n1:/dev/sdb n2:sdb", "two legs and a third node"),
        ("n1:/dev/sdb --witness n3", "two legs and a third node"),
        ("n1:/dev/sdb /dev/sdc --witness n3", "two legs and a third node"),
        ("n1:/dev/sdb n2:/dev/sdb --witness n3:/dev/sdb", "two legs and a third node"),
        ("n1:/dev/sdb n2:/dev/sdb --witness n3 --stack lvm", "always mirrored"),
        ("n1:/dev/sdb n2:/dev/sdb --witness n3 --storage-network eth1", "is not a network"),
        ("/dev/sdb --storage-network 192.0.2.0/24", "applies only to"),
    ],
)
def test_wrong_local_disks_are_a_usage_error(daemon, monkeypatch, words, why):
    daemon["status"] = {"ok": True, "result": STATE}
    monkeypatch.setattr(create, "load", lambda path: SimpleNamespace(me="n1"))
    result = run("volume", "add", "v2", *words.split(), *SETTINGS)
    assert result.exit_code == 2 and why in result.output, result.output


@pytest.mark.parametrize(("volume", "code"), [("v1", 1), (None, 0)])
def test_only_an_unused_disk_is_removed(daemon, volume, code):
    daemon["disks"] = {"ok": True, "result": [{**ROW, "volume": volume, "problems": []}]}
    daemon["share-disk"] = {"ok": True, "result": {"changed": True, "subject": "", "term": 1, "number": 1}}
    assert run("disk", "remove", ROW["wwid"], "--yes").exit_code == code


class SharingNodes:
    """The nodes share what they are asked to, and their reports have not caught up with any label yet."""

    def __init__(self, monkeypatch, geometry=None):
        self.shared, self.geometry = set(), geometry or {}
        monkeypatch.setattr(local, "call", self.call)
        monkeypatch.setattr(local, "require_paths", lambda addresses, servers: None)
        monkeypatch.setattr(disks, "visible_disks", lambda: [(f"/dev/{wwid}", wwid) for wwid in self.shared])

    def call(self, request, timeout_s=0):
        if isinstance(request, GetDisks):
            return [DiskRow(**ROW | {"wwid": wwid}, volume=None, problems=()) for wwid in self.shared]
        if isinstance(request, ClaimDisk):
            size, sector = self.geometry.get(request.node, (0, 0))
            return ClaimedDisk(wwid=request.node, address="", size_bytes=size, sector_bytes=sector)
        return (self.shared.add if request.on else self.shared.remove)(request.wwid)


DISKS = [local.NodeDisk("n1", "/dev/sdb"), local.NodeDisk("n2", "/dev/sdb"), local.NodeDisk("n3")]
CLAIM = ClaimDisk(node="", volume="v1")


@pytest.mark.parametrize(
    ("error", "labelled", "kept"),
    [
        (RequestRefused("refused"), (), False),
        (RequestRefused("refused after the first label"), ("/dev/n1",), True),
        (NoAnswer("the primary may still write the labels"), (), True),
        (CommandFailed("timed out", Exit.UNKNOWN), (), True),
    ],
)
def test_new_disks_are_withdrawn_only_if_no_volume_can_have_them(monkeypatch, error, labelled, kept):
    nodes = SharingNodes(monkeypatch)
    monkeypatch.setattr(disks, "has_no_label", lambda device: device not in labelled)
    with pytest.raises(HaError), click.Context(create.volume_add), local.shared(DISKS, CLAIM):
        raise error
    assert nodes.shared == ({"n1", "n2", "n3"} if kept else set())


@pytest.mark.parametrize(
    ("second", "why"), [((2**30, 4096), "sectors of 4096 bytes"), ((2**20, 512), "use a device of 21 MiB")]
)
def test_a_device_that_does_not_fit_is_refused_before_any_is_erased(monkeypatch, second, why):
    SharingNodes(monkeypatch, {"n1": (2**30, 512), "n2": second})
    with pytest.raises(CommandFailed, match=f"n2:/dev/sdb .*{why}"):
        local.check(DISKS, CLAIM, least_bytes=20 * 2**20 + 1)


def test_a_name_of_udev_with_a_colon_is_not_a_local_disk(tmp_path, monkeypatch):
    (tmp_path / (name := "scsi-1LIO-ORG_lun0:afa1c0de-1")).touch()
    monkeypatch.setattr(local, "BY_ID", tmp_path)
    monkeypatch.setattr(disks, "device_named", lambda name: "/dev/sdb")
    assert [local.ANY_DISK.convert(text, None, None) for text in (name, "n2:sdb")] == ["/dev/sdb", DISKS[1]]


def test_messages_name_the_disks_as_the_administrator_did():
    text = local.with_given_names("on /dev/sda, /dev/sdb", ["/dev/sda", "/dev/sdb"], ["n1:/dev/sdb", "n2:/dev/sdb"])
    assert text == "on n1:/dev/sdb, n2:/dev/sdb"


@pytest.mark.parametrize(("usual_s", "shown"), [(3600, False), (0, True)])
def test_a_failed_login_is_shown_only_if_it_lasts(monkeypatch, usual_s, shown):
    nodes, failing = SharingNodes(monkeypatch), [DiskRow(**ROW | {"wwid": "n1"}, volume=None, problems=("no login",))]
    monkeypatch.setattr(local, "call", lambda sent, timeout_s=0: failing if sent == GetDisks() else nodes.call(sent))
    monkeypatch.setattr(disks, "visible_disks", list)
    monkeypatch.setattr(local, "APPEAR_S", 0)
    monkeypatch.setattr(local, "USUAL_LOGIN_S", usual_s)
    with click.Context(click.Command("add")), pytest.raises(CommandFailed) as raised, local.shared(DISKS, CLAIM):
        pass
    assert ("no login" in str(raised.value)) is shown
