"""`hactl volume add` refuses wrong local disks before it asks any node, and `hactl disk` protects used ones."""

from types import SimpleNamespace

import pytest

from hactl.cli.volume import create
from hactl.config.local_disks import WWID_PREFIX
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
        ("n2:/dev/sdb n3:/dev/sdb --witness n1", "run this command on n2 or n3"),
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
