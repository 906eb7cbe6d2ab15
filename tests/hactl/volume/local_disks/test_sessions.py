"""A session that works is kept, and its disk is rescanned if the kernel has lost it or its size."""

from types import SimpleNamespace

import pytest

from hactl.config.local_disks import WWID_PREFIX
from hactl.volume.storage.local_disks import _initiator, plan, service

WWID = WWID_PREFIX + "a" * 20


@pytest.mark.parametrize(
    ("state", "size", "rescanned"),
    [("LOGGED_IN", "2097152", False), ("LOGGED_IN", "0", True), ("LOGGED_IN", None, True), ("FREE", "0", False)],
)
def test_a_disk_without_capacity_is_rescanned_when_its_session_works(tmp_path, monkeypatch, state, size, rescanned):
    files = {"targetname": plan.target_of(WWID), "state": state, "password": "secret"}
    files |= {"device/target1:0:0/1:0:0:0/block/sdb/size": size} if size else {}
    for name, text in files.items():
        (path := tmp_path / "session7" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
    commands = []
    monkeypatch.setattr(_initiator, "SESSIONS", tmp_path)
    monkeypatch.setattr(_initiator, "run_tool", commands.append)
    service._connect(SimpleNamespace(credentials=SimpleNamespace(secret="secret")), _initiator.sessions()[WWID])
    assert commands == [["iscsiadm", "--mode", "session", "--sid", "7", "--rescan"]] * rescanned
